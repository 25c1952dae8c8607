//! `baton drill`: shows when each runbook last moved the primary role successfully, and starts or postpones failover
//! drills.

use baton_model::{
    group::DrillSchedule,
    ids::{GroupName, MemberName, SiteName},
    time::TimeSpan,
};
use baton_platform::os;
use baton_proto::{
    act::{ActCommand, DrillAction},
    v1::{PlanRequest, SiteGroupOptions, SitePlanRequest, StartRequest},
};
use baton_status::view::{GroupView, PlanView, SystemStatusView};
use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde_json::Value;

use super::{
    CliSession,
    schedule::ScheduledStartTime,
    site_move,
    start::{StartRunArgs, confirm, start_request},
};
use crate::{
    client::CoordinatorClient,
    exit::CliExitStatus,
    failure::CliError,
    output::{drills, plan, site},
    terminal,
    values::{KeyValueArg, parse_reason},
};

const SITE_HEADING: &str = "Drill of a site";

/// Show, start or postpone failover drills
///
/// Without a subcommand, shows the last success of each runbook that moves the primary role, and the next drill.
#[derive(Debug, Args)]
pub struct FailoverDrillArgs {
    #[command(subcommand)]
    verb: Option<FailoverDrillCommand>,
}

#[derive(Debug, Subcommand)]
enum FailoverDrillCommand {
    /// Start a drill of a group or a site
    ///
    /// Moves the primary role, and later moves it back. At a shell prompt, shows the plan and asks first.
    Start(StartDrillArgs),
    /// Postpone automatic drills for a week
    #[command(name = "postpone")]
    PutOff(PostponeDrillArgs),
}

#[derive(Debug, Args)]
struct PostponeDrillArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
}

#[derive(Debug, Args)]
struct StartDrillArgs {
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "to", "except", "members", "stay", "at"])]
    group: Option<GroupName>,
    /// The reason, for the audit trail
    #[arg(short, long, value_parser = parse_reason)]
    reason: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// Drill every group whose primary is at this site
    #[arg(long, value_name = "SITE", requires = "to", help_heading = SITE_HEADING)]
    from: Option<SiteName>,
    /// The site that the groups move to
    #[arg(long, value_name = "SITE", help_heading = SITE_HEADING)]
    to: Option<SiteName>,
    /// Do not move these groups, separated by commas
    #[arg(long, value_name = "GROUPS", value_delimiter = ',', help_heading = SITE_HEADING)]
    except: Vec<String>,
    /// Choose the member to promote, if a group has several at the target site; can be repeated
    #[arg(long = "member", value_name = "GROUP=MEMBER", help_heading = SITE_HEADING)]
    members: Vec<KeyValueArg>,
    /// The time until the groups move back. Default: 30m
    #[arg(long, value_name = "DURATION", help_heading = SITE_HEADING)]
    stay: Option<TimeSpan>,
    /// Schedule the drill for this local time: 02:00, "sat 02:00" or "2026-12-05 02:00"
    #[arg(long, value_name = "TIME", help_heading = SITE_HEADING)]
    at: Option<ScheduledStartTime>,
}

impl FailoverDrillArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        match &self.verb {
            Some(FailoverDrillCommand::Start(args)) => args.perform(session, &mut client).await,
            Some(FailoverDrillCommand::PutOff(PostponeDrillArgs { group, reason })) => {
                let command = ActCommand::Drill { group: group.as_str(), action: DrillAction::Postpone };
                let request = command.into_request(client.request_id(), reason);
                let response: Value = client.act(request).await?;
                session.print_result(&response, || format!("{group}: automatic drills are postponed for a week\n"))?;
                Ok(CliExitStatus::Done)
            }
            None => {
                let status: SystemStatusView = client.get("status", "").await?;
                let rows = drills::rows(&status.groups);
                session.print_result(&rows, || drills::table(&rows, status.cluster.now, &session.style))?;
                Ok(CliExitStatus::Done)
            }
        }
    }
}

impl StartDrillArgs {
    async fn perform(&self, session: &CliSession, client: &mut CoordinatorClient) -> Result<CliExitStatus, CliError> {
        let Some(group) = &self.group else { return self.drill_site(session, client).await };
        // A script needs no --yes, even if it has inherited a terminal.
        let start = match terminal::is_interactive() && os::is_shell_job() && !self.yes {
            true => self.confirm_plan(session, client, group).await?,
            false => None,
        };
        let command = ActCommand::Drill { group: group.as_str(), action: DrillAction::Start { shown: start.as_ref() } };
        let request = command.into_request(client.request_id(), &self.reason);
        let response: Value = client.act(request).await?;
        session.print_result(&response, || format!("{group}: the drill is starting; see \"baton runs\"\n"))?;
        Ok(CliExitStatus::Done)
    }

    /// Returns `None` if the group has no drills, which the coordinator then explains.
    async fn confirm_plan(
        &self,
        session: &CliSession,
        client: &mut CoordinatorClient,
        name: &GroupName,
    ) -> Result<Option<StartRequest>, CliError> {
        let group: GroupView = client.get("group", name.as_str()).await?;
        let Some(schedule) = &group.tests.drill_schedule else { return Ok(None) };
        let request = PlanRequest {
            group: name.to_string(),
            runbook: schedule.there.to_string(),
            reason: self.reason.clone(),
            observe: true,
            ..PlanRequest::default()
        };
        let view = client.plan(request.clone()).await?;
        let site_plan = match self.request_with_dependents(&group, &view, schedule.stay) {
            Some(request) => Some(client.plan_site(request).await?),
            None => None,
        };
        match site_plan.filter(|site| site.groups.len() + site.blocked.len() > 1) {
            Some(site) => {
                site.groups
                    .iter()
                    .try_for_each(|own| session.print_rendered(&plan::render(&own.preview, &session.stderr_style)))?;
                session.print_rendered(&site::render_plan(&site, &session.stderr_style))?;
                site.start_blocker().map_or(Ok(()), |fault| Err(CliError { exit: CliExitStatus::Refused, fault }))?;
            }
            None => {
                session.print_rendered(&plan::render(&view, &session.stderr_style))?;
                session.print_message(format!(
                    "This is a drill: if it succeeds, the role moves back {} later.",
                    schedule.stay
                ))?;
            }
        }
        confirm(&view.consequence, "Type yes to start it: ")?;
        Ok(Some(start_request(request, &view)))
    }

    /// The site move with which the coordinators would also move the group's dependents.
    fn request_with_dependents(&self, group: &GroupView, view: &PlanView, stay: TimeSpan) -> Option<SitePlanRequest> {
        let site_of = |name: &MemberName| group.members.iter().find(|member| member.name == *name)?.site.clone();
        let (new, name) = (view.plan.new.as_ref()?, group.name.to_string());
        let (from, to) = (site_of(&view.plan.old)?, site_of(new)?);
        let options =
            vec![SiteGroupOptions { groups: name.clone(), to: new.to_string(), ..SiteGroupOptions::default() }];
        (from != to).then(|| SitePlanRequest { from, to, only: vec![name], options, ..self.site_request(stay) })
    }

    fn site_request(&self, stay: TimeSpan) -> SitePlanRequest {
        SitePlanRequest {
            reason: self.reason.clone(),
            observe: true,
            drill_stay_ms: Some(stay.0),
            ..SitePlanRequest::default()
        }
    }

    async fn drill_site(
        &self,
        session: &CliSession,
        client: &mut CoordinatorClient,
    ) -> Result<CliExitStatus, CliError> {
        let [from, to] = [&self.from, &self.to].map(|site| site.as_ref().map(ToString::to_string).unwrap_or_default());
        let members = self.members.iter().map(|member| SiteGroupOptions {
            groups: member.name.clone(),
            to: member.value.clone(),
            ..SiteGroupOptions::default()
        });
        let request = SitePlanRequest {
            from,
            to,
            except: self.except.clone(),
            options: members.collect(),
            at_unix_ms: self.at.map_or(0, |at| at.timestamp(Timestamp::now(), &session.style.zone).0),
            ..self.site_request(self.stay.unwrap_or(DrillSchedule::DEFAULT_STAY))
        };
        let plan = client.plan_site(request.clone()).await?;
        let start = StartRunArgs { yes: self.yes, ..StartRunArgs::default() };
        site_move::start_previewed(session, client, request, &plan, &start).await
    }
}
