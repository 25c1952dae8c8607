//! Maintains the status file for `baton-agent --may-restart` and `--may-reboot`. The file lists the groups in which this
//! host is a primary, and says whether a task is running.
//!
//! Restarting the agent stops the services of those groups, and kills the commands of running tasks. Package upgrades
//! restart the agent automatically, so they call `--may-restart` first. That command needs this file because it is a
//! separate process, which cannot read the journal while the agent has it open.
//!
//! If an agent is running but the file is missing or stale, a restart is considered unsafe.

use std::{
    fs,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use baton_model::{
    assignment::{HostRole, RoleAssignment},
    ids::GroupName,
    outcome::Fault,
    time::TimeSpan,
};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::emergency::ControlStatus;
use crate::{
    lease::is_leased,
    policy::Policy,
    probe::HealthProbe,
    state::{journal, shared_state::SharedHostState},
    system::processes,
};

const STATUS_FILE: &str = "serving.json";

/// The contents of the restart status file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct RestartSafetyStatus {
    pid: i32,
    /// The process start time. Together with the pid, it identifies the process.
    started_ticks: u64,
    groups: Vec<GroupName>,
    /// Whether a task is running on this host.
    #[serde(default)]
    works: bool,
    /// The groups in which this host is a primary, with or without a lease. Older agents omit them.
    primary_of: Option<Vec<GroupName>>,
    /// The groups in which this host is a primary that its agent fences. Older agents omit them.
    #[serde(default)]
    fences: Vec<GroupName>,
    /// Whether the agent applies its policy to probes whatever the file says. Agents before 0.6.0 do not.
    #[serde(default)]
    restricts_probes: bool,
    /// Older agents omit this.
    pub control: Option<ControlStatus>,
}

impl RestartSafetyStatus {
    /// Builds the status for the current process.
    fn for_current_process(
        assigned: &[RoleAssignment],
        survives: impl Fn(&RoleAssignment) -> bool,
        task_running: bool,
    ) -> Self {
        static STARTED_TICKS: OnceLock<u64> = OnceLock::new();
        let pid = std::process::id().cast_signed();
        let groups_where = |is_listed: &dyn Fn(&RoleAssignment) -> bool| {
            assigned.iter().filter(|own| is_listed(own)).map(|own| own.group.clone()).collect()
        };
        Self {
            pid,
            started_ticks: *STARTED_TICKS.get_or_init(|| processes::start_ticks(pid).unwrap_or_default()),
            groups: groups_where(&|own| is_leased(own) && !survives(own)),
            fences: groups_where(&|own| {
                is_leased(own) || (own.part == HostRole::Primary && own.supervision.standby_fence.is_some())
            }),
            works: task_running,
            restricts_probes: true,
            control: None,
            primary_of: Some(groups_where(&|own| own.part == HostRole::Primary && own.member.is_some())),
        }
    }

    /// Overwrites the file in place and without fsync, because this happens twice in every task. The contents do not
    /// outlive this process, and a reader that cannot parse them refuses the restart.
    fn write(&self, state: &Path) -> io::Result<()> {
        let mut file = fs::OpenOptions::new().write(true).create(true).truncate(false).open(state.join(STATUS_FILE))?;
        let mut text = serde_json::to_vec(self)?;
        text.resize(text.len().max(file.metadata()?.len() as usize), b' ');
        file.write_all(&text)
    }

    /// Reads the restart status file. Returns `None` if no running agent has written it.
    pub(super) fn read(state: &Path) -> Option<Self> {
        let text = fs::read(state.join(STATUS_FILE)).ok()?;
        let serving: Self = serde_json::from_slice(&text).ok()?;
        (processes::start_ticks(serving.pid) == Some(serving.started_ticks)).then_some(serving)
    }
}

/// Updates the status file until the token is cancelled. `state` is the agent's state directory.
pub async fn maintain_status_file(
    host_state: SharedHostState,
    suspends_leases: bool,
    state: PathBuf,
    stop: CancellationToken,
) {
    let (mut changes, mut task_running) = (host_state.watch_changes(), host_state.watch_task_running());
    let mut last_written: Option<RestartSafetyStatus> = None;
    loop {
        let is_busy = *task_running.borrow_and_update();
        let now = host_state.read(|state, now_ms| {
            let survives = |own: &RoleAssignment| {
                own.is_lease_suspended()
                    || state.emergency().contains_key(&own.group)
                    || (suspends_leases
                        && state.has_leader_contact(
                            own.lease.map_or(TimeSpan(0), |lease| TimeSpan(lease.lasts.0 / 2)),
                            now_ms,
                        )
                        && state.can_suspend(own, now_ms))
            };
            RestartSafetyStatus {
                control: Some(ControlStatus::of(state, now_ms)),
                ..RestartSafetyStatus::for_current_process(&state.assigned().list, survives, is_busy)
            }
        });
        if last_written.as_ref() != Some(&now) {
            let (status, directory) = (now.clone(), state.clone());
            // A stalled disk must not block the thread that sends heartbeats.
            let written = tokio::task::spawn_blocking(move || status.write(&directory)).await;
            if let Err(error) = written.map_err(io::Error::other).flatten() {
                tracing::warn!(%error, "cannot write the restart status file; package upgrades will not restart this agent");
                // Remove the status file, because a stale file could wrongly report that a restart is safe. If the
                // removal fails too, journal writes will also fail and the agent will exit.
                let _ = fs::remove_file(state.join(STATUS_FILE));
            }
            last_written = Some(now);
        }
        tokio::select! {
            () = stop.cancelled() => return,
            // No event announces that the leader has stopped responding.
            () = tokio::time::sleep(std::time::Duration::from_secs(1)) => {}
            changed = changes.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            changed = task_running.changed() => {
                if changed.is_err() {
                    return;
                }
            }
        }
    }
}

/// Checks whether the host can be rebooted safely. Unlike a restart of the agent, that also stops a primary that has
/// no lease.
pub fn may_reboot(state: &Path) -> Result<(), Fault> {
    let Some(groups) = RestartSafetyStatus::read(state).and_then(|status| status.primary_of) else {
        let message = "cannot determine whether a reboot is safe: the agent is not running, has just started, or is too old to report this";
        return Err(Fault::new(
            btn::RESTART_SAFETY_UNKNOWN,
            message,
            "Look up this host's role with \"baton status\".",
        ));
    };
    if groups.is_empty() {
        return may_restart(state);
    }
    let groups = groups.iter().map(GroupName::as_str).collect::<Vec<_>>().join(", ");
    let message = format!("this host is primary of {groups}: a reboot would stop the service");
    Err(Fault::new(btn::RESTART_INTERRUPTS_SERVICE, message, "Move the primary role to another member, then reboot."))
}

/// Checks whether the agent can be removed. A primary needs it to return, for fencing and for its synchronous standbys.
pub fn may_remove(state: &Path) -> Result<(), Fault> {
    let Some(group) = RestartSafetyStatus::read(state).and_then(|status| status.fences.into_iter().next()) else {
        return may_restart(state);
    };
    let message = format!("this host is primary of {group}, which needs its agent");
    Err(Fault::new(btn::RESTART_INTERRUPTS_SERVICE, message, "Move the primary role, or remove the group."))
}

/// Checks that `policy` allows the probes of the running agent. After a restart, a component whose probe it refuses
/// would be unknown, which can prevent an automatic failover.
pub fn check_stored_probes(state: &Path, policy: &Policy) -> Result<(), Fault> {
    let path = state.join(journal::FILE);
    if !journal::is_open(&path) {
        return Ok(());
    }
    let restricts_probes = || RestartSafetyStatus::read(state).is_some_and(|status| status.restricts_probes);
    let stored = match journal::read_copy(&path) {
        Ok(stored) => stored,
        // On Windows, the lock also prevents reading. The restart changes nothing if the policy applies already.
        Err(_) if policy.sets_probes() || restricts_probes() => return Ok(()),
        Err(error) => {
            let message = format!("cannot determine whether the policy allows this host's probes: {error}");
            let remedy = "Add the entries that BTN-0412 names in the agent's log to the policy, and \"probes = true\".";
            return Err(Fault::new(btn::RESTART_SAFETY_UNKNOWN, message, remedy));
        }
    };

    for assignment in &stored.assigned.list {
        for component in &assignment.components {
            let Ok(probe) = &component.probe else { continue };
            policy.check(&HealthProbe::policy_requirements(probe)).map_err(|fault| {
                let message = format!(
                    "after a restart, the probe of {} in group {} could not run: {}",
                    component.component, assignment.group, fault.message
                );
                Fault::new(btn::PROBES_DENIED, message, fault.remedy)
            })?;
        }
    }
    Ok(())
}

/// Checks whether the agent with this state directory can be restarted safely. The error says what would be
/// interrupted.
pub fn may_restart(state: &Path) -> Result<(), Fault> {
    if !journal::is_open(&state.join(journal::FILE)) {
        return Ok(());
    }
    let Some(RestartSafetyStatus { groups, works: task_running, .. }) = RestartSafetyStatus::read(state) else {
        let message = "cannot determine whether a restart is safe: the running agent has just started, or its version is \
         too old to report this";
        let remedy = "Restart the agent manually at a time when this host holds no primary lease for any group.";
        return Err(Fault::new(btn::RESTART_SAFETY_UNKNOWN, message, remedy));
    };
    if groups.is_empty() && task_running {
        let message =
            "cannot restart the agent safely: a runbook is running on this host, and a restart would kill its commands";
        return Err(Fault::new(
            btn::RESTART_INTERRUPTS_SERVICE,
            message,
            "Restart the agent after the run has finished.",
        ));
    }
    if groups.is_empty() {
        return Ok(());
    }
    let groups = groups.iter().map(GroupName::as_str).collect::<Vec<_>>().join(", ");
    let message =
        format!("this host is primary of {groups} and holds a lease: restarting the agent would stop the service");
    Err(Fault::new(
        btn::RESTART_INTERRUPTS_SERVICE,
        message,
        "Move the primary role to another member, then restart the agent.",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::journal::Journal;

    #[test]
    fn restart_is_allowed_only_when_running_agent_reports_idle() {
        let directory = tempfile::tempdir().expect("a directory");
        let state = directory.path();
        let code = || may_restart(state).err().map(|fault| fault.code);
        assert_eq!(code(), None, "no agent has ever run");
        let journal = Journal::open(&state.join(journal::FILE)).expect("a journal");
        assert_eq!(code().as_deref(), Some("BTN-0486"), "an older version");
        let idle = RestartSafetyStatus::for_current_process(&[], |_| false, false);
        idle.write(state).expect("written");
        assert_eq!(code(), None);
        RestartSafetyStatus { works: true, ..idle.clone() }.write(state).expect("written");
        assert_eq!(code().as_deref(), Some("BTN-0485"), "a restart would interrupt the running task");
        RestartSafetyStatus { fences: vec!["orders".parse().expect("a name")], ..idle.clone() }
            .write(state)
            .expect("written");
        assert_eq!((code(), may_remove(state).map_err(|fault| fault.code)), (None, Err("BTN-0485".to_owned())));
        let earlier = RestartSafetyStatus { started_ticks: idle.started_ticks + 1, ..idle.clone() };
        earlier.write(state).expect("written");
        assert_eq!(code().as_deref(), Some("BTN-0486"), "the pid was reused");
        let primary = RestartSafetyStatus { groups: vec!["pom".parse().expect("a name")], ..idle };
        primary.write(state).expect("written");
        let fault = may_restart(state).expect_err("it would stop the service");
        assert!(fault.code == "BTN-0485" && fault.message.contains("primary of pom"), "{fault}");
        drop(journal);
        assert_eq!(code(), None, "the agent has exited, so nothing is interrupted");
    }
}
