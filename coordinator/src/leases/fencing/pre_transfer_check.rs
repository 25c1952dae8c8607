//! The last check before the primary role moves. It looks for a host that a later step needs, but that has disconnected
//! since the run started.
//!
//! The run would halt when it reaches that step. It is better to halt now, because the role transfer cannot be rolled
//! back. A host that was already unreachable at the start is ignored, because the operator was warned and started the
//! run anyway.

use std::time::Duration;

use baton_engine::{due::PendingLeaseExpiryWait, progress::is_unattended, state::Run};
use baton_model::{
    ids::HostName,
    plan::{RunbookKind, UnreachableHostPolicy},
};

use super::{FencingContext, FencingTracker};
use crate::agents::silence;

/// An agent that was only restarted reconnects within this time.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);

/// Whether a role transfer may proceed, once all of the old primary's leases have ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RoleTransferClearance {
    Clear,
    /// A host that a later step needs may reconnect shortly.
    Wait,
    /// A host that a later step needs has not reconnected, and the run can still be rolled back.
    Halt(String),
}

impl FencingTracker {
    pub(super) fn check_before_transfer(
        &mut self,
        context: &FencingContext<'_>,
        due: &PendingLeaseExpiryWait,
    ) -> RoleTransferClearance {
        if let Some(clearance) = check_unattended_target(context, due) {
            return clearance;
        }
        // Do not halt the run a second time: it already halted for a lost host, and an operator has retried it.
        if self.halted.get(&due.run).is_some_and(|index| *index != due.index) {
            return RoleTransferClearance::Clear;
        }
        // Do not halt if a host of the old primary is disconnected, because the run could not be rolled back anyway.
        if due.hosts.iter().chain(&due.ended).any(|host| context.sessions.session_of(host).is_none()) {
            return RoleTransferClearance::Clear;
        }
        let lost_for =
            |host: &HostName| context.sessions.disconnected_for(host).filter(|gone| *gone <= due.run_for.to_std());
        let check =
            context.log.with(|replica| replica.state.runs.get(&due.run).map(|run| check_required_hosts(run, lost_for)));
        if let Some(RoleTransferClearance::Halt(_)) = &check {
            self.halted.insert(due.run.clone(), due.index);
        }
        check.unwrap_or(RoleTransferClearance::Clear)
    }
}

/// Keeps the role from moving to a lost host in a group that repairs itself. That host could never acknowledge its
/// lease, so no later failover could fence it. Returns `None` if there is no such risk.
fn check_unattended_target(
    context: &FencingContext<'_>,
    due: &PendingLeaseExpiryWait,
) -> Option<RoleTransferClearance> {
    context.log.with(|replica| {
        let run = replica.state.runs.get(&due.run).filter(|run| is_unattended(&replica.state, run))?;
        let group = replica.state.groups.get(&due.run.group)?;
        let host = group.definition.replication.as_ref()?.hosts.get(run.plan.new.as_ref()?)?;
        if silence::is_responsive(group, context.sessions, host) {
            return None;
        }
        Some(match context.sessions.silent_for(host) < RECONNECT_GRACE {
            true => RoleTransferClearance::Wait,
            false => RoleTransferClearance::Halt(format!("the role was not transferred: {host} is unreachable")),
        })
    })
}

/// Checks that the hosts needed after the role transfer are still connected. `lost_for` returns how long ago a host
/// disconnected, or `None` if it has not disconnected since the run started.
fn check_required_hosts(run: &Run, lost_for: impl Fn(&HostName) -> Option<Duration>) -> RoleTransferClearance {
    // Never halt a forced failover here, because a partial failover is better than none.
    if run.plan.kind == RunbookKind::Forced {
        return RoleTransferClearance::Clear;
    }
    let steps = run.plan.halting_after_transfer().filter(|step| step.unreachable == UnreachableHostPolicy::Fail);
    let mut needed = steps.flat_map(|step| step.tasks().iter().map(move |task| (step, &task.host)));
    let lost = needed.find_map(|(step, host)| Some((step, host, lost_for(host)?)));
    match lost {
        None => RoleTransferClearance::Clear,
        Some((_, _, lost_for)) if lost_for < RECONNECT_GRACE => RoleTransferClearance::Wait,
        Some((step, host, _)) => RoleTransferClearance::Halt(format!(
            "the role was not transferred: the later step {} \"{}\" needs {host}, whose agent disconnected \
             after the run started. Retry when it has reconnected; a retry transfers the role even without \
             it",
            step.id,
            run.name_of(step)
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{RunFixture, group_file};

    const STEPS: &str = "steps:
  - role.transfer: {}
  - { name: Sweep, on: old.database, service.start: { name: broom }, on_failure: continue }
  - { name: Start, on: new.database, service.start: { name: db } }
";

    #[test]
    fn planned_run_halts_before_role_transfer_if_required_host_is_lost() {
        let leased = group_file().replace("name: db } } }", "name: db } }, exclusive: true }\nlease: 10s");
        let lost = |kind: &str, host: &str, seconds: u64| {
            let fixture = RunFixture::start(&leased, &format!("{kind}{STEPS}"));
            check_required_hosts(fixture.run(), |queried| {
                (queried.as_str() == host).then_some(Duration::from_secs(seconds))
            })
        };
        assert_eq!(lost("", "db2", 1), RoleTransferClearance::Wait);
        let RoleTransferClearance::Halt(reason) = lost("", "db2", 11) else {
            panic!("the run should halt before the transfer")
        };
        assert!(reason.contains("step 3 \"Start\"") && reason.contains("db2"), "{reason}");
        assert_eq!(lost("", "db1", 11), RoleTransferClearance::Clear, "that step continues on failure");
        assert_eq!(lost("kind: forced\n", "db2", 11), RoleTransferClearance::Clear);
    }
}
