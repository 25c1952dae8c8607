//! Helpers for tests: a primary-only component, a leased group, a dummy server process, and waiting for a condition.

use std::{
    process::{Child, Command},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use baton_model::{
    action::process::ProcessSelector,
    assignment::{AssignedComponent, HostRole, RoleAssignment},
    fence::LeaderTerm,
    group::Lease,
    ids::Epoch,
    outcome::Fault,
    time::TimeSpan,
};
use baton_test_kit::poll::wait_for;

use crate::{
    ledger::{AcceptedLeader, JournalContents, StoredRoleAssignments},
    system::processes,
};

/// Returns a primary-only (exclusive) component. Lease tests need one, because a host without any does not hold a
/// lease.
pub fn exclusive_component() -> AssignedComponent {
    AssignedComponent {
        component: "worker".parse().expect("a name"),
        probe: Err(Fault::new("BTN-0174", "no", "")),
        every: TimeSpan(1_000),
        timeout: TimeSpan(1_000),
        checks: 3,
        exclusive: true,
        stop: None,
    }
}

/// Returns an assignment in group `g`, which has a lease of 5 s.
pub fn leased_assignment(role: HostRole) -> RoleAssignment {
    RoleAssignment {
        group: "g".parse().expect("a name"),
        epoch: Epoch(3),
        index: 10,
        member: None,
        part: role,
        lease: Some(Lease { lasts: TimeSpan(5_000), stop_within: TimeSpan(1_000) }),
        components: vec![exclusive_component()],
        forced: false,
        fast_detection: None,
        failsafe_standbys: Default::default(),
        supervision: Default::default(),
    }
}

/// Returns the journal of a host with these assignments. The leader is `c1`, in term 2.
pub fn journal_with(list: Vec<RoleAssignment>) -> JournalContents {
    let leader = AcceptedLeader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
    let assigned = Arc::new(StoredRoleAssignments { generation: 1, index: 10, list });
    JournalContents { leader, assigned, ..JournalContents::default() }
}

pub fn leased_journal(role: HostRole) -> JournalContents {
    journal_with(vec![leased_assignment(role)])
}

/// A dummy server process for probes to find. Killed on drop.
pub struct DummyServerProcess {
    pub selector: ProcessSelector,
    child: Child,
}

/// The program that acts as the dummy server. It is an absolute path, because a bare program name would need its own
/// entry in the host policy.
const PROGRAM: &str = "/bin/sleep";

impl DummyServerProcess {
    pub async fn start() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        // Pad the argument to a fixed length, so that one dummy process's argument is never a substring of another's.
        let seconds = format!("{:010}.{:06}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let child = Command::new(PROGRAM).arg(&seconds).spawn().expect("started");
        let pid = child.id().cast_signed();
        // A newly spawned process does not show its arguments immediately.
        wait_for(|| processes::read_process(pid).is_some_and(|seen| seen.arguments.contains(&seconds))).await;
        let selector =
            ProcessSelector { program: Some(PROGRAM.to_owned()), arguments_contain: Some(seconds), user: None };
        Self { selector, child }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn is_running(&mut self) -> bool {
        self.child.try_wait().expect("a child").is_none()
    }
}

impl Drop for DummyServerProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
