//! `baton remove`: stops managing a group.

use baton_model::ids::GroupName;
use baton_proto::act::ActCommand;
use baton_status::view::{GroupView, MemberStanding};
use clap::Args;
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, terminal, values::parse_reason};

/// Remove a group from Baton
///
/// Its services keep running, but Baton no longer supervises them or fails them over.
#[derive(Debug, Args)]
pub struct RemoveGroupArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl RemoveGroupArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let view: GroupView = client.get("group", self.group.as_str()).await?;
        if !self.yes {
            session.print_message(format!(
                "{} remains the primary of {}. Agents will no longer start or stop anything for this group, \
                 and no lease will be renewed. The group's run history will be deleted.",
                view.primary, self.group
            ))?;
            terminal::confirm("Type yes to remove it: ")?;
        }
        let command = ActCommand::RemoveGroup { group: self.group.as_str() };
        let request = command.into_request(client.request_id(), &self.reason);
        let done: Value = client.act(request).await?;
        session.print_result(&done, || format!("{} is removed\n", self.group))?;
        for line in describe_remains(&view) {
            session.print_message(line)?;
        }
        Ok(CliExitStatus::Done)
    }
}

fn describe_remains(view: &GroupView) -> Vec<String> {
    let hosts = view.members.iter().flat_map(|member| &member.hosts).filter(|host| !host.needs_no_agent);
    let mut lines = Vec::from_iter(hosts.filter(|host| host.reached_by.is_empty()).map(|host| {
        format!("{} is unreachable. It keeps its fencing and start conditions until its agent reconnects.", host.name)
    }));

    let detached = view.members.iter().filter(|member| !member.primary && member.standing != MemberStanding::Standby);
    // A member under emergency control may be the only one that serves.
    let detached = detached.filter(|member| view.emergency.values().all(|own| own.member != member.name));
    lines.extend(detached.map(|member| {
        format!(
            "{} is not a standby, and could start as a second primary. Keep it stopped until you have rebuilt it.",
            member.name
        )
    }));

    lines.push(format!(
        "The /primary and /writable checks now fail. Routes stay on {}, and no virtual IP returns after a reboot.",
        view.primary
    ));
    if view.replication.is_some() {
        lines.push(
            "These remain in each PostgreSQL data directory:\n  \
             synchronous_standby_names in postgresql.auto.conf: commits block while the listed standbys are missing\n  \
             primary_conninfo, wal_retrieve_retry_interval and the passfile: standbys replicate with them\n  \
             replication slots: they retain WAL for missing standbys\n  \
             standby.signal on stopped standbys: they start read-only\n  \
             other baton.* files: no longer used"
                .to_owned(),
        );
    }
    lines
}
