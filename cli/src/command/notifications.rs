//! `baton notifications`: lists and tests notification channels.

use baton_model::ids::ChannelName;
use baton_proto::act::ActCommand;
use baton_status::view::{NotificationTestResultView, NotificationsView};
use clap::{Args, Subcommand};

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::notifications};

/// List notification channels and their last delivery
#[derive(Debug, Args)]
pub struct NotificationsArgs {
    #[command(subcommand)]
    verb: Option<NotificationsCommand>,
}

#[derive(Debug, Subcommand)]
enum NotificationsCommand {
    /// Send a test notification to a channel
    ///
    /// Every coordinator sends one, because any of them may become the leader.
    Test { channel: ChannelName },
}

impl NotificationsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if let Some(NotificationsCommand::Test { channel }) = &self.verb {
            return test_channel(session, channel).await;
        }
        let view: NotificationsView = session.client()?.get("notices", "").await?;
        session.print_result(&view, || notifications::channels(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}

async fn test_channel(session: &CliSession, channel: &ChannelName) -> Result<CliExitStatus, CliError> {
    let mut client = session.client()?;
    let command = ActCommand::TestChannel { channel: channel.as_str() };
    let request = command.into_request(client.request_id(), "");
    let results: Vec<NotificationTestResultView> = client.act(request).await?;
    session.print_result(&results, || notifications::test_results(&results, &session.style))?;
    Ok(if results.iter().all(|result| result.fault.is_none()) { CliExitStatus::Done } else { CliExitStatus::Failed })
}
