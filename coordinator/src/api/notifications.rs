//! Applies notification files, and shows each channel with its last delivery.
//!
//! A notification file does not change any group.

use baton_engine::{
    command::{DefinitionSource, LogCommand, ProposalResult},
    state::ReplicatedState,
};
use baton_model::{
    author::ChangeActor,
    ids::GroupName,
    lint::{ConfigFileKind, check_values, detect_file_kind},
    notifications::{NotificationConfig, NotificationSeverity},
    parse::parse_notices,
};
use baton_status::view::AppliedNotificationConfig;
use baton_wire::fault::to_status;
use bytes::Bytes;
use tonic::Status;

use super::{
    errors::{error_status, invalid_files, status_of},
    operator::OperatorApi,
    views::document,
};
use crate::{notifications::delivery::unknown_channel_error, views};

pub(super) struct NotificationsUpdate {
    source: DefinitionSource,
    notices: NotificationConfig,
}

/// Finds the notification file among these files. They were validated earlier, so there is at most one.
pub(super) fn find_notifications_file(files: &[DefinitionSource]) -> Result<Option<NotificationsUpdate>, Status> {
    let is_notifications =
        |file: &&DefinitionSource| matches!(detect_file_kind(&file.path, &file.text), Ok(ConfigFileKind::Notices));
    let Some(source) = files.iter().find(is_notifications) else { return Ok(None) };
    let notices = parse_notices(&source.path, &source.text).map_err(|found| invalid_files(&found))?;
    Ok(Some(NotificationsUpdate { source: source.clone(), notices }))
}

impl OperatorApi {
    /// Applies a notification file. `id` is the request id that makes this idempotent, or `None` for a dry run.
    pub(super) async fn apply_notices(
        &self,
        actor: &ChangeActor,
        reason: &str,
        id: Option<&str>,
        update: NotificationsUpdate,
    ) -> Result<AppliedNotificationConfig, Status> {
        let NotificationsUpdate { source, notices } = update;
        let events = notices.channels.values().any(|channel| channel.from == NotificationSeverity::Info);
        let (known, mut warnings) = self.log.with(|replica| {
            let known = replica.state.notices.as_ref();
            (
                known.map(|known| (known.revision, known.source.text == source.text)),
                unknown_group_warnings(&notices, &replica.state),
            )
        });
        let values = check_values(&[(source.path.clone(), source.text.clone())]);
        warnings.extend(values.iter().map(ToString::to_string));
        let (mut revision, is_same) = known.unwrap_or((0, false));
        let change = match known {
            None => "created",
            Some(_) if is_same => "unchanged",
            Some(_) => "changed",
        };
        let Some(id) = id else {
            return Ok(AppliedNotificationConfig {
                change: change.to_owned(),
                revision: revision + u64::from(!is_same),
                warnings,
            });
        };
        let (id, define) =
            ((!id.is_empty()).then(|| format!("{id}/notices")), LogCommand::DefineNotices { source, events });
        let answer = self.proposer.propose(actor.clone(), reason, id, define).await.map_err(status_of)?;
        if let ProposalResult::Defined { revision: defined } = answer {
            revision = defined;
        }
        Ok(AppliedNotificationConfig { change: change.to_owned(), revision, warnings })
    }

    /// Makes every coordinator send a test notification to a channel.
    pub(super) async fn test_channel(&self, channel: &str) -> Result<Bytes, Status> {
        let (source, file) = self.stored_notifications()?;
        let Some((name, _)) = file.channels.get_key_value(channel) else {
            return Err(to_status(&unknown_channel_error(&file, channel)));
        };
        let results = self.notifier.test_channel(&source.text, channel).await;

        let passed = results.iter().all(|result| result.fault.is_none());
        let command = LogCommand::RecordChannelTest { channel: name.clone(), passed };
        self.proposer.propose_own("", command).await.map_err(status_of)?;
        document(&results)
    }

    /// The notification channels with their last deliveries.
    pub(super) fn notices(&self) -> Result<Bytes, Status> {
        let (_, file) = self.stored_notifications()?;
        let (failing, alive, now) = (self.notifier.failing_channels(), self.notifier.alive(), self.proposer.now());
        let view = self.log.with(|replica| {
            let notices = replica.state.notices.as_ref()?;
            Some(views::notifications::view(&replica.state, notices, &file, &failing, alive, now))
        });
        document(&view.ok_or_else(not_configured)?)
    }

    /// The most recently applied notification file, with its parsed contents.
    fn stored_notifications(&self) -> Result<(DefinitionSource, NotificationConfig), Status> {
        let source = self.log.with(|replica| replica.state.notices.as_ref().map(|notices| notices.source.clone()));
        let source = source.ok_or_else(not_configured)?;
        let file = parse_notices(&source.path, &source.text).map_err(|found| invalid_files(&found))?;
        Ok((source, file))
    }
}

fn not_configured() -> Status {
    let remedy = "Apply a notification file. See docs/how-to/notifications.md for an example.";
    error_status(btn::NO_NOTIFICATIONS, "no notification channels are configured.", remedy)
}

/// Warnings for channels that name a nonexistent group. That is probably a typo, and no notification would be sent.
fn unknown_group_warnings(notices: &NotificationConfig, state: &ReplicatedState) -> Vec<String> {
    let is_unknown = |group: &&GroupName| !state.groups.contains_key(*group);
    let channels = notices.channels.iter();
    let unknown = channels
        .flat_map(|(name, channel)| channel.groups.iter().filter(is_unknown).map(move |group_name| (name, group_name)));
    unknown
        .map(|(name, group_name)| {
            format!("channel {name} refers to group {group_name}, but there is no such group yet")
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::views::tests::api, fixtures::UNFENCED};

    #[tokio::test]
    async fn applying_notification_file_warns_about_likely_mistakes() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let channel = "{ webhook: https://a/, groups: [bank, shop], body: { text: \"${notice.text}\" } }";
        let text = format!("notices: n\nchannels: {{ c: {channel} }}\n");
        let update = find_notifications_file(&[DefinitionSource { path: "n.yaml".to_owned(), text }])
            .expect("the file is valid")
            .expect("a notification file");
        let applied =
            api.apply_notices(&ChangeActor::Operator("ana".to_owned()), "", None, update).await.expect("an answer");
        let [group, field] = applied.warnings.as_slice() else { panic!("{:?}", applied.warnings) };
        assert!(group.contains("no such group yet") && field.starts_with("n.yaml:2:"), "{group}, {field}");
    }
}
