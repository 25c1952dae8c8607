//! `baton report`: reports on a run, a site move, a calendar quarter, or the tests of each site.

use std::{fmt::Display, path::PathBuf};

use baton_console::page;
use baton_model::ids::{GroupName, RunId};
use baton_status::{
    quarter::CalendarQuarter,
    view::{GroupView, QuarterlyReportView, RunSummary, RunView, SiteEvidence, SiteMoveView, SystemStatusView},
};
use clap::Args;

use super::CliSession;
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::{quarter, rehearsals},
    terminal::StdOutputStream,
    values::RunOrSiteMove,
};

/// Report on a run, a quarter, or the failover tests of each site
#[derive(Debug, Args)]
pub struct ReportCommandArgs {
    /// The run ID, such as pom-17, or a site move, such as site/east-3. With --quarter or --evidence: group names, or
    /// none for all groups
    #[arg(value_name = "RUN", required_unless_present_any = ["quarter", "evidence"])]
    named: Vec<String>,
    /// Write the HTML report to this file instead of stdout
    #[arg(long, value_name = "FILE", conflicts_with = "quarter")]
    to: Option<PathBuf>,
    /// Summarize the switchovers and failovers in a quarter, such as 2026-Q4, and their impact
    #[arg(long, value_name = "QUARTER")]
    quarter: Option<CalendarQuarter>,
    /// Show, per site and group, the last rehearsal and drill, and what was not tested
    #[arg(long, conflicts_with = "quarter")]
    evidence: bool,
}

impl ReportCommandArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        if let Some(quarter) = self.quarter {
            return self.report_quarter(session, quarter).await;
        }
        if self.evidence {
            return self.report_evidence(session).await;
        }
        let [named] = self.named.as_slice() else {
            return Err(usage_error(
                "a report covers exactly one run",
                "Specify one run, or use --quarter to report on groups.",
            ));
        };
        let id: RunOrSiteMove =
            named.parse().map_err(|error| usage_error(error, "List the runs with \"baton runs\"."))?;
        let (mut client, zone) = (session.client()?, &session.style.zone);
        let report = match id {
            RunOrSiteMove::Run(id) => {
                let (run, group) = fetch_run(&mut client, &id).await?;
                let runs: Vec<RunSummary> = client.list("runs", id.group.as_str()).await?;
                page::report::render_document(&run, &group, &runs, zone)
            }
            RunOrSiteMove::SiteMove(id) => {
                let (site_move, mut runs): (SiteMoveView, _) =
                    (client.get("site-move", &id.to_string()).await?, Vec::new());
                for group in site_move.groups.iter().filter(|group| group.summary.is_some()) {
                    runs.push(fetch_run(&mut client, &group.run).await?);
                }
                page::report::render_site_document(&site_move, &runs, zone)
            }
        };
        self.write(&report)
    }

    async fn report_evidence(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let mut status: SystemStatusView = client.get("status", "").await?;
        if !self.named.is_empty() {
            status.groups.clear();
        }
        for name in &self.named {
            status.groups.push(client.get("group", name).await?);
        }
        let sites = SiteEvidence::list(&status.groups);
        if self.to.is_some() {
            return self.write(&page::report::render_evidence_document(
                &sites,
                status.cluster.now,
                &session.style.zone,
            ));
        }
        session.print_result(&sites, || rehearsals::render_evidence(&sites, &session.style))?;
        Ok(CliExitStatus::Done)
    }

    fn write(&self, report: &str) -> Result<CliExitStatus, CliError> {
        match &self.to {
            None => StdOutputStream::Stdout.write(report.as_bytes())?,
            Some(path) => std::fs::write(path, report).map_err(|error| {
                let message = format!("cannot write {}: {error}.", path.display());
                CliError::new(CliExitStatus::Usage, btn::LOCAL_FILE_UNUSABLE, message, "Specify a writable path.")
            })?,
        }
        Ok(CliExitStatus::Done)
    }

    async fn report_quarter(&self, session: &CliSession, quarter: CalendarQuarter) -> Result<CliExitStatus, CliError> {
        let mut query = quarter.to_string();
        for name in &self.named {
            let group: GroupName =
                name.parse().map_err(|error| usage_error(error, "With --quarter, specify group names."))?;
            query.push_str(&format!(" {group}"));
        }
        let view: QuarterlyReportView = session.client()?.get("quarter", &query).await?;
        session.print_result(&view, || quarter::lines(&view, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}

async fn fetch_run(client: &mut CoordinatorClient, id: &RunId) -> Result<(RunView, GroupView), CliError> {
    Ok((client.get("run", &id.to_string()).await?, client.get("group", id.group.as_str()).await?))
}

fn usage_error(message: impl Display, remedy: &str) -> CliError {
    CliError::new(CliExitStatus::Usage, btn::INVALID_ARGUMENT, format!("{message}."), remedy)
}
