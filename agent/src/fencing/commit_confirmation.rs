//! Writes the commits that confirm the role of a primary that standbys fence, while no coordinator confirms it. Closes
//! the server to clients while those fail too.
//!
//! The session stays open, because clients may have taken every connection slot by the time it is needed. Samples and
//! repairs then borrow it, so a primary with a lease has one too.

mod standby_hosts;

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use baton_agent_postgresql::pg::{ClientGate, CommitTester};
use baton_model::{
    action::pg::PgServer,
    assignment::{HostRole, RoleAssignment},
    ids::GroupName,
    outcome::Fault,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use self::standby_hosts::StandbyHosts;
use crate::{
    assignments::server_of,
    host_state::{CommitCheck, GateDecision},
    runner::ActionRunner,
    state::shared_state::SharedHostState,
};

const TICK_MAX: Duration = Duration::from_millis(100);
/// How often the assignments, and the state of a server and its standbys, are read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Longer than a commit may stay blocked.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// A commit is written after this time even if no standby's host responds, so that only a real one stops the server.
const WRITE_DELAY_MAX: Duration = Duration::from_secs(8);

/// Runs until `stop` is cancelled. Each group has at most one session.
pub async fn maintain(host_state: SharedHostState, runner: ActionRunner, stop: CancellationToken) {
    let mut sessions = JoinSet::new();
    let mut open: BTreeSet<GroupName> = BTreeSet::new();
    loop {
        let primaries: Vec<(GroupName, PgServer)> = host_state.read(|state, _| {
            state.assigned().list.iter().filter_map(|of| Some((of.group.clone(), primary_server(of)?))).collect()
        });
        for (group, server) in primaries {
            if open.insert(group.clone()) {
                let (host_state, runner) = (host_state.clone(), runner.clone());
                sessions.spawn(RoleConfirmer { host_state, runner, group, server }.run());
            }
        }

        if stop.run_until_cancelled(sleep(REFRESH_INTERVAL / 2)).await.is_none() {
            return;
        }
        while let Some(ended) = sessions.try_join_next() {
            // The task supervisor reports the early return.
            let Ok(group) = ended else { return };
            open.remove(&group);
        }
    }
}

fn primary_server(assignment: &RoleAssignment) -> Option<PgServer> {
    assignment.components.iter().find_map(server_of).filter(|_| assignment.part == HostRole::Primary)
}

struct RoleConfirmer {
    host_state: SharedHostState,
    runner: ActionRunner,
    group: GroupName,
    server: PgServer,
}

impl RoleConfirmer {
    async fn run(self) -> GroupName {
        // A refused login confirms nothing, and stops nothing.
        if let Err(fault) = self.hold_session().await {
            tracing::debug!(group = %self.group, %fault, "cannot confirm the role with a commit");
        }
        self.group
    }

    fn is_assigned(&self) -> bool {
        self.host_state.read(|state, _| state.assigned().of(&self.group).and_then(primary_server)).as_ref()
            == Some(&self.server)
    }

    fn is_fenced_by_standbys(&self) -> bool {
        self.host_state.read(|state, _| {
            state.assigned().of(&self.group).is_some_and(|own| own.supervision.standby_fence.is_some())
        })
    }

    fn tick(&self) -> Duration {
        let interval = self.host_state.read(|state, _| state.gate_check_interval(&self.group));
        interval.map_or(TICK_MAX, |interval| interval.to_std().min(TICK_MAX))
    }

    async fn hold_session(&self) -> Result<(), Fault> {
        let tester = CommitTester::connect(&self.server, &self.runner, SESSION_TIMEOUT).await?;
        let _reservation = tester.reserve(&self.runner);
        let standbys = watch::Sender::new(StandbyHosts::default());

        // Side by side, because neither a confirmation nor the gate may wait for the others.
        tokio::select! {
            result = self.refresh(&tester, &standbys) => result,
            result = self.confirm_when_due(&tester, &standbys) => result,
            never = self.operate_gate(&tester) => match never {},
        }
    }

    /// Returns when the session must end.
    async fn refresh(&self, tester: &CommitTester, standbys: &watch::Sender<StandbyHosts>) -> Result<(), Fault> {
        while self.is_assigned() && tester.may_stay_open(&self.runner, SESSION_TIMEOUT).await? {
            // The policy may have changed since the login.
            self.runner.policy.load().check_postgres(self.server.name())?;
            sleep(REFRESH_INTERVAL).await;

            // The query also ends a session that the server has closed.
            let addresses = tester.renewed(&self.runner, SESSION_TIMEOUT).standby_addresses().await?;
            let is_outdated = standbys.borrow().is_outdated(&addresses);
            if is_outdated && self.is_fenced_by_standbys() {
                standbys.send_replace(StandbyHosts::check(addresses).await);
            }
        }
        Ok(())
    }

    async fn confirm_when_due(
        &self,
        tester: &CommitTester,
        standbys: &watch::Sender<StandbyHosts>,
    ) -> Result<(), Fault> {
        loop {
            if let Some(check) = self.host_state.read(|state, now_ms| state.due_commit_check(&self.group, now_ms)) {
                self.confirm(&tester.renewed(&self.runner, SESSION_TIMEOUT), standbys, &check).await?;
            }
            sleep(self.tick()).await;
        }
    }

    async fn confirm(
        &self,
        tester: &CommitTester,
        standbys: &watch::Sender<StandbyHosts>,
        check: &CommitCheck,
    ) -> Result<(), Fault> {
        // WAL that is sent into a broken network starts TCP's backoff, which blocks commits after the network returns.
        // Once clients have written some, there is nothing to gain.
        let hosts = standbys.borrow().clone();
        let wait_for_hosts = async {
            while hosts.are_unreachable().await {
                sleep(self.tick()).await;
            }
        };
        tokio::select! {
            biased;
            waited = timeout(WRITE_DELAY_MAX, wait_for_hosts) => if waited.is_err() {
                standbys.send_replace(StandbyHosts::default());
            },
            is_due = self.wait_for_other_wal(tester, check) => if !is_due? {
                return Ok(());
            },
        }

        let commit = tester.commit().await?;
        while self.host_state.record_commit_check(check, tester.is_flushed(&commit, &check.quorum).await?) {
            sleep(self.tick()).await;
        }
        Ok(())
    }

    /// Returns `false` if the check is no longer needed.
    async fn wait_for_other_wal(&self, tester: &CommitTester, check: &CommitCheck) -> Result<bool, Fault> {
        let position = tester.flush_position().await?;
        while self.host_state.record_commit_check(check, false) {
            sleep(self.tick()).await;
            if tester.flush_position().await? != position {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn operate_gate(&self, tester: &CommitTester) -> Infallible {
        let mut gate = ClientGate::new(tester, self.runner.clone());
        let (mut previous, mut last_error) = (GateDecision::Open, None);
        loop {
            // A demoted server is being stopped, and must not reopen meanwhile.
            let decision =
                if self.is_assigned() { self.host_state.check_gate(&self.group) } else { GateDecision::Undecided };
            if decision == GateDecision::Close && previous != GateDecision::Close {
                tracing::warn!(group = %self.group, "closing the primary to clients: nothing confirms its role");
            }
            previous = decision;

            let result = match decision {
                GateDecision::Open => gate.open().await,
                GateDecision::Close => self.close(&mut gate).await,
                GateDecision::Undecided => Ok(()),
            };
            let error = result.err().map(|fault| fault.message);
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                tracing::warn!(group = %self.group, error, "cannot close or reopen the primary");
            }
            last_error = error;
            sleep(self.tick()).await;
        }
    }

    async fn close(&self, gate: &mut ClientGate) -> Result<(), Fault> {
        if gate.close(self.tick()).await? {
            self.host_state.record_gate_bypass(&self.group);
        }
        Ok(())
    }
}
