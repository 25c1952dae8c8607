//! `baton rejoin`: runs the `rejoin` runbook for one member, or for each detached member of a site.

use baton_model::ids::{GroupName, MemberName, SiteName};
use baton_status::view::{GroupView, MemberStanding, MemberView, SystemStatusView};
use clap::Args;

use super::{
    CliSession,
    start::{InPlaceRunArgs, RunStartSubcommand},
};
use crate::{exit::CliExitStatus, failure::CliError, values::KeyValueArg};

/// Make a member a standby of the primary again
///
/// Runs the group's `rejoin` runbook. The plan shows whether the member's data is replaced.
#[derive(Debug, Args)]
pub struct RejoinArgs {
    #[arg(required_unless_present = "site", requires = "member")]
    group: Option<GroupName>,
    member: Option<MemberName>,
    /// Rejoin each detached member at this site in turn, except those in maintenance
    #[arg(long, value_name = "SITE", conflicts_with_all = ["group", "detach", "inputs", "overrides"])]
    site: Option<SiteName>,
    #[command(flatten)]
    run: InPlaceRunArgs,
}

impl RejoinArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        match (&self.site, self.group.as_ref().zip(self.member.as_ref())) {
            (Some(site), _) => self.rejoin_site(session, site).await,
            (None, Some((group, member))) => self.rejoin(session, group, member).await,
            (None, None) => unreachable!("clap requires a site, or a group and a member"),
        }
    }

    async fn rejoin(
        &self,
        session: &CliSession,
        group: &GroupName,
        member: &MemberName,
    ) -> Result<CliExitStatus, CliError> {
        // The run would wait for the member's hosts, and then halt.
        let view: GroupView = session.client()?.get("group", group.as_str()).await?;
        let hosts = view.members.iter().filter(|own| own.name == *member).flat_map(|own| &own.hosts);
        let hosts = Vec::from_iter(hosts.filter(|host| !host.needs_no_agent));
        if !hosts.is_empty() && hosts.iter().all(|host| host.is_unreachable()) {
            let message = format!("cannot rejoin {member} of {group}: no coordinator can reach it.");
            let remedy = "Start its host and baton-agent, and repeat the command.";
            return Err(CliError::new(CliExitStatus::Refused, btn::HOST_UNREACHABLE, message, remedy));
        }

        let mut start = self.run.to_start_args();
        start.arguments.inputs.push(KeyValueArg { name: "member".to_owned(), value: member.to_string() });
        start.perform(session, RunStartSubcommand::Run, group, "rejoin").await
    }

    /// A member that cannot rejoin does not leave the other groups unprotected.
    async fn rejoin_site(&self, session: &CliSession, site: &SiteName) -> Result<CliExitStatus, CliError> {
        let status: SystemStatusView = session.client()?.get("status", "").await?;
        let members = status.groups.iter().flat_map(|group| group.members.iter().map(move |own| (&group.name, own)));
        let mut members: Vec<(&GroupName, &MemberView)> =
            members.filter(|(_, member)| member.site.as_deref() == Some(site.as_str())).collect();
        if members.is_empty() {
            let (message, remedy) =
                (format!("no member is at site {site}."), "\"baton status GROUP\" shows the sites.");
            return Err(CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, message, remedy));
        }
        members.retain(|(_, member)| member.standing == MemberStanding::Detached && !member.drained);

        let mut failed = Vec::new();
        for (group, member) in &members {
            match self.rejoin(session, group, &member.name).await {
                Ok(CliExitStatus::Done) => continue,
                Ok(CliExitStatus::Detached) => return Ok(CliExitStatus::Detached),
                Ok(_) => {}
                Err(error) => session.print_message(error.fault.to_string())?,
            }
            failed.push(format!("{} of {group}", member.name));
        }

        let (count, total) = (members.len() - failed.len(), members.len());
        let rest = if failed.is_empty() { String::new() } else { format!(" Not rejoined: {}.", failed.join(", ")) };
        session.print_message(format!("{count} of {total} detached members at site {site} have rejoined.{rest}"))?;
        Ok(if failed.is_empty() { CliExitStatus::Done } else { CliExitStatus::Failed })
    }
}
