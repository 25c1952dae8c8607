//! `baton rehearse`: tests the failover of groups, or of a whole site, without an outage.

use std::time::Duration;

use baton_model::{
    ids::{GroupName, MemberName, RunId, SiteName},
    outcome::Fault,
    readiness::RunbookReadiness,
};
use baton_proto::v1::PlanRequest;
use baton_status::view::{GroupView, MemberStanding, MemberView, RehearsalView, RunView, SystemStatusView};
use clap::Args;

use super::{CliSession, site_arguments::usage_error, start, watch};
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::rehearsals::{self, RehearsalMethod, RehearsalReport},
    values::OutputFormat,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Test a failover on a copy, without an outage
///
/// Promotes, checks and discards a copy of a standby. A group that cannot start a copy gets only a dry run of its
/// failover.
#[derive(Debug, Args)]
pub struct RehearseArgs {
    /// The groups. Default: all that have a standby at --site
    #[arg(value_name = "GROUP", required_unless_present = "site")]
    groups: Vec<GroupName>,
    /// Use the standbys at this site. Default: one at another site than the primary
    #[arg(long, value_name = "SITE")]
    site: Option<SiteName>,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
}

impl RehearseArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let mut reports = Vec::new();
        for (group, member) in self.choose_targets(&mut client).await? {
            let mut report = RehearsalReport::new(&group, member);
            match self.begin(&mut client, &group, &mut report).await {
                Err(error) if error.exit == CliExitStatus::Unreachable => return Err(error),
                Err(error) => report.problems.push(error.fault.to_string()),
                Ok(()) => {}
            }
            reports.push(report);
        }
        for report in &mut reports {
            let Some(run) = report.run.clone() else { continue };
            if session.format == OutputFormat::Table {
                if watch::follow(session, &mut client, &run).await? == CliExitStatus::Detached {
                    return Ok(CliExitStatus::Detached);
                }
                session.print_message("")?;
            }
            match wait_for_result(&mut client, &run).await? {
                Ok(rehearsal) => (report.passed, report.rehearsal) = (rehearsal.failure.is_none(), Some(rehearsal)),
                Err(reason) => report.problems.push(reason),
            }
        }
        session.print_result(&reports, || rehearsals::render_reports(&reports, &session.style))?;
        Ok(if reports.iter().all(|report| report.passed) { CliExitStatus::Done } else { CliExitStatus::Failed })
    }

    async fn choose_targets(&self, client: &mut CoordinatorClient) -> Result<Vec<(GroupView, MemberName)>, CliError> {
        let mut groups: Vec<GroupView> = Vec::new();
        for name in &self.groups {
            groups.push(client.get("group", name.as_str()).await?);
        }
        if self.groups.is_empty() {
            groups = client.get::<SystemStatusView>("status", "").await?.groups;
        }
        let site = self.site.as_ref().map(SiteName::as_str);
        let missing = |subject: String| {
            let place = site.map(|site| format!(" at site {site}")).unwrap_or_default();
            usage_error(
                format!("{subject} standby{place}."),
                "\"baton status GROUP\" lists the members and their sites.",
            )
        };
        let mut targets = Vec::new();
        for group in groups {
            match choose_standby(&group, site).map(|member| member.name.clone()) {
                Some(member) => targets.push((group, member)),
                None if self.groups.is_empty() => {}
                None => return Err(missing(format!("{} has no", group.name))),
            }
        }
        if targets.is_empty() { Err(missing("no group has a".to_owned())) } else { Ok(targets) }
    }

    /// Starts the group's rehearsal, or else completes the dry run of its failover.
    async fn begin(
        &self,
        client: &mut CoordinatorClient,
        group: &GroupView,
        report: &mut RehearsalReport,
    ) -> Result<(), CliError> {
        let request = |runbook: &str| PlanRequest {
            group: group.name.to_string(),
            runbook: runbook.to_owned(),
            to: report.member.to_string(),
            reason: self.reason.clone(),
            ..PlanRequest::default()
        };
        let runbooks = group.tests.rehearsal_runbooks.iter();
        if let Some(runbook) = runbooks.min_by_key(|runbook| runbook.as_str() != "rehearse") {
            let request = request(runbook.as_str());
            report.method = RehearsalMethod::Copy;
            let plan = client.plan(request.clone()).await?;
            report.run = Some(start::start(client, request, &plan, "").await?.run);
            return Ok(());
        }
        let Some(runbook) = group.failover_runbook() else {
            report.problems.push("the group has no failover runbook".to_owned());
            return Ok(());
        };
        let plan = client.plan(PlanRequest { observe: true, ..request(runbook.name.as_str()) }).await?;
        // Some prechecks pass only during an outage. The periodic check knows which.
        if let Some(RunbookReadiness::NotReady { because }) = runbook.ready.as_ref().map(|ready| &ready.readiness) {
            report.problems.push(because.to_string());
        }
        let is_busy = |fault: &&Fault| fault.code == btn::GROUP_BUSY;
        report.problems.extend(plan.blockers.iter().filter(is_busy).map(Fault::to_string));
        let text = plan.text();
        report.problems.extend(text.halts);
        (report.passed, report.warnings) = (report.problems.is_empty(), text.warnings);
        Ok(())
    }
}

/// Prefers a standby that can take over, and then one at another site than the primary.
fn choose_standby<'a>(group: &'a GroupView, site: Option<&str>) -> Option<&'a MemberView> {
    let home = &group.members.iter().find(|member| member.primary)?.site;
    let is_candidate =
        |member: &&MemberView| !member.primary && site.is_none_or(|site| member.site.as_deref() == Some(site));
    group
        .members
        .iter()
        .filter(is_candidate)
        .min_by_key(|member| (member.standing != MemberStanding::Standby, member.site == *home))
}

/// The inner error says why the run has ended without a result.
async fn wait_for_result(
    client: &mut CoordinatorClient,
    run: &RunId,
) -> Result<Result<RehearsalView, String>, CliError> {
    loop {
        let summary = client.get::<RunView>("run", &run.to_string()).await?.summary;
        if summary.over {
            let group: GroupView = client.get("group", run.group.as_str()).await?;
            let rehearsal = group.tests.rehearsals.into_iter().find(|rehearsal| rehearsal.run == *run);
            return Ok(rehearsal.ok_or_else(|| format!("{run} has no result: {}", summary.why)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
