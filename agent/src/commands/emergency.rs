//! `baton-agent take-control` and `hand-back`. A running agent learns of them from [`emergency_files`], and responds
//! in its status file.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _},
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_model::{
    assignment::{EmergencyControl, HostRole, LocalStep, RoleAssignment},
    ids::GroupName,
    outcome::Fault,
    time::Moment,
};
use baton_platform::clock::{Clock as _, SystemClock};
use clap::{Args, builder::NonEmptyStringValueParser};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::restart_check::RestartSafetyStatus;
use crate::{
    assignments::is_former,
    fencing::start_permits,
    host_state::HostState,
    runner::ActionRunner,
    state::{
        emergency_files,
        journal::{self, Journal},
    },
};

mod start;

const AGENT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Args)]
pub struct TakeControlArgs {
    group: GroupName,
    /// The reason, for the audit trail.
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    reason: String,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
    /// Skip the prechecks of the start runbook.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct HandBackArgs {
    group: GroupName,
    /// Let the agent stop the service if this host may not serve. Its data stays until you rejoin it.
    #[arg(long)]
    stop: bool,
}

/// What the running agent tells these commands.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ControlStatus {
    roles: BTreeMap<GroupName, MemberRole>,
    emergency: BTreeMap<GroupName, ControlledGroup>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct MemberRole {
    role: HostRole,
    start_steps: Vec<LocalStep>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct ControlledGroup {
    assignment: RoleAssignment,
    /// Why the agent would stop the service after a hand-back.
    stop_reason: Option<String>,
}

impl ControlStatus {
    pub fn of(state: &HostState, now_ms: u64) -> Self {
        let emergency = state.emergency().keys().filter_map(|group| {
            let assignment = state.assigned().of(group)?.clone();
            Some((
                group.clone(),
                ControlledGroup { stop_reason: state.stop_after_hand_back(&assignment, now_ms), assignment },
            ))
        });
        Self { roles: roles(&state.assigned().list), emergency: emergency.collect() }
    }
}

fn roles(assignments: &[RoleAssignment]) -> BTreeMap<GroupName, MemberRole> {
    let role_of =
        |own: &RoleAssignment| MemberRole { role: own.part, start_steps: own.supervision.start_steps.clone() };
    assignments.iter().filter(|own| own.part != HostRole::Shared).map(|own| (own.group.clone(), role_of(own))).collect()
}

fn refusal(message: impl Into<String>, remedy: impl Into<String>) -> anyhow::Error {
    Fault::new(btn::CONTROL_NOT_CHANGED, message.into(), remedy.into()).into()
}

/// Polls the running agent's status until `find` returns a value.
async fn wait_for_agent<T>(state: &Path, find: impl Fn(ControlStatus) -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + AGENT_TIMEOUT;
    loop {
        let found = RestartSafetyStatus::read(state).and_then(|status| find(status.control?));
        if found.is_some() || Instant::now() >= deadline {
            return found;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns `None` while an agent has the journal open.
fn read_stored_assignments(state: &Path) -> Result<Option<Vec<RoleAssignment>>> {
    let path = state.join(journal::FILE);
    let context = || format!("cannot open the journal {}", path.display());
    std::fs::metadata(&path).with_context(context)?;
    if journal::is_open(&path) {
        return Ok(None);
    }
    Ok(Some(Journal::open(&path).with_context(context)?.ledger().assigned.list.clone()))
}

impl TakeControlArgs {
    /// `root` is the directory at which this process sees the host's /.
    pub async fn run(&self, state: &Path, root: &Path, runner: &ActionRunner) -> Result<()> {
        let group = &self.group;
        let is_silent = || refusal("the running agent does not respond.", "Stop or kill it, and repeat the command.");
        let stored = read_stored_assignments(state)?;
        let roles = match &stored {
            Some(assignments) => roles(assignments),
            None => wait_for_agent(state, |status| Some(status.roles)).await.ok_or_else(is_silent)?,
        };
        self.confirm(&roles)?;
        // The coordinators stop the primary once a standby is under emergency control.
        if let Some(standby) = roles.get(group).filter(|own| own.role == HostRole::Standby && !self.force) {
            start::run_prechecks(&standby.start_steps, runner).await?;
        }

        let user = ["SUDO_USER", "USER", "USERNAME"].into_iter().find_map(|name| std::env::var(name).ok());
        let cause =
            format!("{}: {}", user.as_deref().unwrap_or("local user"), self.reason.replace(char::is_control, " "));
        let since =
            emergency_files::read(state)?.get(group).map_or(Moment(SystemClock::new().now_unix_ms()), |own| own.since);
        emergency_files::write(state, group, Some(&EmergencyControl { since, cause, promoted_in: None }))
            .with_context(|| format!("cannot write to {}", state.display()))?;
        println!("This host is under emergency control for {group}. To end it: baton-agent hand-back {group}");

        let assignment = match stored {
            Some(assignments) => {
                println!("Start the agent when you can. Until then, the coordinators do not know, and may fail over.");
                assignments.into_iter().find(|own| own.group == *group)
            }
            None => wait_for_agent(state, |mut status| Some(status.emergency.remove(group)?.assignment)).await,
        };
        let mut assignment = assignment.ok_or_else(is_silent)?;
        if self.force {
            assignment.supervision.start_steps.retain(|step| step.remedy.is_none());
        }
        start_permits::grant_all(root, &assignment).context("cannot create the start permits")?;
        start::start_components(&assignment, runner).await
    }

    fn confirm(&self, roles: &BTreeMap<GroupName, MemberRole>) -> Result<()> {
        let group = &self.group;
        let Some(MemberRole { role, .. }) = roles.get(group) else {
            let known = Vec::from_iter(roles.keys().map(GroupName::as_str)).join(", ");
            return Err(refusal(
                format!("this host belongs to no member of {group}."),
                format!("Its groups: [{known}]."),
            ));
        };

        eprintln!("This host will take writes for {group}, without fencing or synchronous standbys. Make sure that:");
        eprintln!(
            "- no other member serves {group}, and their agents are stopped until status shows this host's alert;"
        );
        eprintln!("- no other member has newer data.");
        if *role != HostRole::Primary {
            eprintln!("This host is not the last known primary, so it may lack acknowledged commits.");
        }

        let mut answer = String::new();
        if !self.yes && io::stdin().is_terminal() {
            eprint!("Type yes to take control: ");
            io::stdin().read_line(&mut answer)?;
        }
        match self.yes || answer.trim() == "yes" {
            true => Ok(()),
            false => Err(refusal("not confirmed, so nothing was changed.", "Type yes, or pass --yes.")),
        }
    }
}

impl HandBackArgs {
    pub async fn run(&self, state: &Path) -> Result<()> {
        let group = &self.group;
        if !emergency_files::read(state)?.contains_key(group) {
            return Err(refusal(
                format!("this host is not under emergency control for {group}."),
                "An adoption may have ended it. Otherwise check the group's name.",
            ));
        }

        // Without their record, the coordinators might rewind this host's writes, or rely on outdated standbys.
        let is_recorded =
            |own: &ControlledGroup| own.assignment.supervision.is_emergency_recorded || is_former(&own.assignment);
        let recorded = wait_for_agent(state, |mut status| status.emergency.remove(group).filter(is_recorded)).await;
        let Some(ControlledGroup { stop_reason, .. }) = recorded else {
            let remedy = "Start the agent, and let it reach a quorum. Every coordinator needs version 0.5.0 or later.";
            return Err(refusal("the coordinators have not recorded the emergency control yet.", remedy));
        };

        // The role of an adoption that has just ended, or its lease, may still be on the way.
        let may_serve = |status: ControlStatus| status.emergency.get(group)?.stop_reason.is_none().then_some(());
        if let Some(reason) = stop_reason.filter(|_| !self.stop)
            && wait_for_agent(state, may_serve).await.is_none()
        {
            let remedy = format!("To keep it running, first follow \"baton status {group}\". Otherwise pass --stop.");
            return Err(refusal(format!("the agent would stop the service, because {reason}."), remedy));
        }

        emergency_files::write(state, group, None).with_context(|| format!("cannot write to {}", state.display()))?;
        let ended = wait_for_agent(state, |status| (!status.emergency.contains_key(group)).then_some(())).await;
        ended.ok_or_else(|| refusal("the agent has not taken control yet.", "Restart it."))?;
        println!("Baton controls this host again. Check \"baton status {group}\".");
        Ok(())
    }
}
