//! Decides whether the old primary's hosts are guaranteed to have stopped serving. The primary role moves only once
//! this is guaranteed. A step may also rely on the guarantee to skip an unreachable host.
//!
//! The leader compares the agents' reports with the leases that it granted. An unreachable host counts as fenced once
//! its lease has expired, but only under two conditions. The host's agent must have acknowledged the lease. The agent's
//! last report must not show a component that should have stopped but is still running.
//!
//! The Raft log records which hosts meet these conditions ([`LogCommand::RecordHolding`],
//! [`LogCommand::DoubtHolding`]), so that the result survives a retry, another run or a leader change.

use std::{collections::HashMap, time::Duration};

use baton_engine::{command::LogCommand, due::PendingLeaseExpiryWait, lease, state::Group};
use baton_log::RaftLog;
use baton_model::ids::{Epoch, GroupName, HostName, RunId};
use tokio::time::Instant;

use super::renewal::LeaseRenewalManager;
use crate::{
    agents::sessions::{AgentSessionRegistry, LastGroupReport},
    state::replica::StateReplica,
};

mod failsafe;
mod pre_transfer_check;
mod suspension;
mod unreachable_host;

use pre_transfer_check::RoleTransferClearance;
pub use unreachable_host::{NO_STANDBY_FENCE, format_stop_failure, has_task_stopped, recorded_fencing_risk};

/// Retry delay for a proposal that has not been committed.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_secs(2);

/// Identifies a host that holds or held a group's primary lease in one epoch.
type LeaseHolderKey = (GroupName, Epoch, HostName);

/// Tracks the fencing of old primaries during one leader term.
pub struct FencingTracker {
    term_started: Instant,
    /// The time of the last proposal to record that a host's lease has ended. There is one entry for each host that a
    /// role transfer is waiting for.
    end_proposed: HashMap<(RunId, u64, HostName), Instant>,
    /// For each host, when this leader last proposed that a role transfer resume waiting for that host. This happens
    /// when the host may be serving again after its lease was recorded as ended.
    reopen_proposed: HashMap<(RunId, u64, HostName), Instant>,
    /// For each host, when this leader last proposed to record whether lease expiry is enough to fence the host. The
    /// `bool` in the key is the proposed value.
    record_proposed: HashMap<(LeaseHolderKey, bool), Instant>,
    forget_proposed: HashMap<GroupName, Instant>,
    /// When this leader last proposed to change a suspension that has this log index.
    suspension_proposed: HashMap<(LeaseHolderKey, u64), Instant>,
    /// Lease-holding hosts that report running a component that should be stopped, and since when. A host is removed
    /// when it reports that the component has stopped, or that its lease is valid.
    still_running: HashMap<LeaseHolderKey, Instant>,
    /// Runs that were halted just before the role transfer, each with the log index at which the transfer began
    /// waiting.
    halted: HashMap<RunId, u64>,
    replication_stops: failsafe::ReplicationStops,
}

impl Default for FencingTracker {
    fn default() -> Self {
        Self {
            term_started: Instant::now(),
            end_proposed: HashMap::new(),
            reopen_proposed: HashMap::new(),
            record_proposed: HashMap::new(),
            forget_proposed: HashMap::new(),
            suspension_proposed: HashMap::new(),
            still_running: HashMap::new(),
            halted: HashMap::new(),
            replication_stops: failsafe::ReplicationStops::default(),
        }
    }
}

/// The Raft log, agent sessions and lease records that the leader consults for fencing decisions.
pub struct FencingContext<'a> {
    pub log: &'a RaftLog<StateReplica>,
    pub sessions: &'a AgentSessionRegistry,
    pub lease_renewal: &'a LeaseRenewalManager,
    pub term: u64,
}

/// Why a role transfer must wait again for a host whose lease had already ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaseWaitRestartReason {
    /// The host has reconnected, and has not yet reported that everything is stopped.
    AwaitingReport,
    Running,
}

impl LeaseWaitRestartReason {
    fn as_str(self) -> &'static str {
        match self {
            LeaseWaitRestartReason::AwaitingReport => {
                "the host has reconnected and has not yet confirmed that all exclusive components are stopped"
            }
            LeaseWaitRestartReason::Running => "a stopped component is running on the host again",
        }
    }
}

impl FencingTracker {
    /// Returns the fencing commands to propose to the Raft log now. Some advance the role transfers that are waiting
    /// for leases. Others record, for future transfers, which hosts can be fenced by lease expiry.
    ///
    /// `settled` is true if no earlier command of the second kind is still in flight. New ones are returned only then,
    /// so that they are committed in order.
    pub fn evaluate(
        &mut self,
        context: &FencingContext<'_>,
        leases: &[PendingLeaseExpiryWait],
        settled: bool,
    ) -> Vec<LogCommand> {
        // Process new reports first, because the other decisions depend on them.
        let mut commands = self.holder_records(context, leases, settled);
        failsafe::record_confirmations(context, &commands);
        self.replication_stops.observe(context);
        commands.extend(self.forget_removed_leases(context));
        commands.extend(self.transfer_commands(context, leases));
        commands
    }

    /// Returns the commands that record which lease holders can be fenced by lease expiry.
    fn holder_records(
        &mut self,
        context: &FencingContext<'_>,
        leases: &[PendingLeaseExpiryWait],
        settled: bool,
    ) -> Vec<LogCommand> {
        context.log.with(|replica| {
            let mut commands = Vec::new();
            let is_leased = |group: &Group| group.definition.lease.is_some() || !group.replication.failsafe.is_empty();
            for (name, group) in replica.state.groups.iter().filter(|(_, group)| is_leased(group)) {
                let awaited = leases.iter().find(|due| due.run.group == *name);
                for host in lease::lease_candidates(&replica.state, name) {
                    let report = context
                        .sessions
                        .last_report(host, name)
                        .filter(|report| report.lease_report.epoch == group.epoch);
                    let Some(report) = report else { continue };
                    self.track_running_components(group, host, &report, awaited);
                    if settled {
                        commands.extend(self.suspension_change(context, &replica.state, name, host));
                        commands.extend(self.holder_record(context, group, host, &report));
                    }
                }
            }
            commands
        })
    }

    /// Tracks whether the host has reported running a component that it must not run.
    fn track_running_components(
        &mut self,
        group: &Group,
        host: &HostName,
        report: &LastGroupReport,
        awaited: Option<&PendingLeaseExpiryWait>,
    ) {
        let within = stop_within(group);
        // The host may report a running component that should be stopped. If a role transfer is waiting for this host,
        // record that at once. Otherwise first give the host its normal stop timeout.
        let too_long = report.misplaced_since.filter(|since| report.received_at.duration_since(*since) >= within);
        let since = match awaited {
            Some(due) if self.is_still_running(due, host, report) => Some(report.received_at),
            _ => too_long,
        };
        let holder = (report.lease_report.group.clone(), group.epoch, host.clone());
        if let Some(since) = since {
            self.still_running.entry(holder).or_insert(since);
        } else if report.is_safe() || has_no_exclusive_components(group, host, report) {
            self.still_running.remove(&holder);
        }
    }

    /// Whether the host has acknowledged its demotion but is still running a component that may run only on the
    /// primary.
    fn is_still_running(&self, due: &PendingLeaseExpiryWait, host: &HostName, report: &LastGroupReport) -> bool {
        // If the host's lease was already recorded as ended, require positive evidence that it is running again: a
        // report from this leader term must show a running component. An agent that has just been given a new role may
        // simply not have checked its components yet.
        let again =
            !due.ended.contains(host) || report.misplaced_since.is_some() && report.received_at >= self.term_started;
        report.lease_report.index >= due.index && !report.lease_report.quiet && again
    }

    /// Returns the command, if one is needed, that records in the Raft log whether this lease holder can be fenced by
    /// lease expiry.
    fn holder_record(
        &mut self,
        context: &FencingContext<'_>,
        group: &Group,
        host: &HostName,
        report: &LastGroupReport,
    ) -> Option<LogCommand> {
        let (name, epoch) = (report.lease_report.group.clone(), group.epoch);
        let holder = (name.clone(), epoch, host.clone());
        let holds = group.holding.contains(host);
        let Some(reason) = self.reported_fencing_risk(&holder, report) else {
            // Use only a report from the host's current session, because an earlier report may predate the current
            // group file.
            let reported =
                context.sessions.lease_report(host, &name).is_some() && !context.sessions.has_duplicate_agent(host);
            let is_safe = report.is_safe() || has_no_exclusive_components(group, host, report);
            let honors_lease = reported
                && is_safe
                && !report.lease_report.untried
                && !report.lease_report.wants_suspension
                && !report.lease_report.is_suspended
                && !group.suspension.hosts.contains(host)
                && report.lease_report.index >= group.defined.max(group.suspension.index);
            let failsafe = group.replication.failsafe.get(host).filter(|standbys| standbys.earlier.is_some());
            let confirms_standbys = failsafe.is_some_and(|standbys| report.lease_report.index >= standbys.index);
            let is_news = !holds || confirms_standbys;
            let due = honors_lease && is_news && should_propose(&mut self.record_proposed, (holder, true));
            let index = Some(report.lease_report.index);
            return due.then(|| LogCommand::RecordHolding { group: name, host: host.clone(), epoch, index });
        };
        let within = stop_within(group);
        // Record nothing yet for a connected host that is still stopping its components. It will report when it is
        // done.
        let is_stopping = report.lease_report.unable.is_none()
            && context.sessions.session_of(host).is_some()
            && self.still_running.get(&holder).is_some_and(|since| since.elapsed() < within);
        let reported = !holds && group.doubted.contains_key(host);
        let due = !is_stopping && !reported && should_propose(&mut self.record_proposed, (holder, false));
        due.then(|| LogCommand::DoubtHolding { group: name, host: host.clone(), epoch, why: reason })
    }

    /// Finds groups whose file no longer configures a lease, and returns the Raft commands that delete the record of
    /// their old lease. A record is deleted only after that lease has expired on every host.
    fn forget_removed_leases(&mut self, context: &FencingContext<'_>) -> Vec<LogCommand> {
        let dropped: Vec<(GroupName, u64, Vec<HostName>)> = context.log.with(|replica| {
            let state = &replica.state;
            let dropped = state.groups.iter().filter(|(_, group)| {
                let is_removed = group.definition.lease.is_none() && group.lease_before.is_some();
                group.open_run.is_none() && is_removed && group.replication.failsafe.is_empty()
            });
            dropped
                .map(|(name, group)| (name.clone(), group.defined, lease::lease_holders(group).cloned().collect()))
                .collect()
        });
        let mut commands = Vec::new();
        for (group, defined, hosts) in dropped {
            let expired =
                hosts.iter().all(|host| context.lease_renewal.expired_for(context.term, &group, host).is_ok());
            if expired && should_propose(&mut self.forget_proposed, group.clone()) {
                commands.push(LogCommand::ForgetLease { group, defined });
            }
        }
        commands
    }

    /// Returns the Raft commands for the role transfers that are waiting for leases. Each command records that a lease
    /// has ended, resumes the wait for a lease, or gives up waiting.
    fn transfer_commands(
        &mut self,
        context: &FencingContext<'_>,
        leases: &[PendingLeaseExpiryWait],
    ) -> Vec<LogCommand> {
        let mut commands = Vec::new();
        for due in leases {
            let (run, step, index) = (&due.run, &due.step, due.index);
            let key = |host: &HostName| (run.clone(), index, host.clone());
            let mut blockers = Vec::new();
            for host in &due.ended {
                let Some(reopen_reason) = self.reopen_reason(context, due, host) else { continue };
                blockers.push(format!("{host}: {}", reopen_reason.as_str()));
                if reopen_reason == LeaseWaitRestartReason::Running
                    && should_propose(&mut self.reopen_proposed, key(host))
                {
                    commands.push(LogCommand::ReopenLease {
                        run: run.clone(),
                        step: step.clone(),
                        index,
                        host: host.clone(),
                        why: reopen_reason.as_str().to_owned(),
                    });
                }
            }
            let outcomes: Vec<(&HostName, Result<String, String>)> =
                due.hosts.iter().map(|host| (host, self.lease_end_evidence(context, due, host))).collect();
            // The primary role moves as soon as the last host's lease is recorded as ended. Before recording that,
            // check that no other host has restarted a component. Also check hosts whose "lease ended" entry is
            // proposed but not yet committed.
            let end_invalidated =
                outcomes.iter().any(|(host, outcome)| outcome.is_err() && self.end_proposed.contains_key(&key(host)));
            let mut blocked = end_invalidated || !blockers.is_empty();
            if !blocked && outcomes.iter().all(|(_, outcome)| outcome.is_ok()) {
                let check = self.check_before_transfer(context, due);
                blocked = check != RoleTransferClearance::Clear;
                if let RoleTransferClearance::Halt(reason) = check {
                    commands.push(LogCommand::GiveUpLease { run: run.clone(), step: step.clone(), index, why: reason });
                }
            }
            for (host, outcome) in outcomes {
                match outcome {
                    Ok(outcome) if !blocked && should_propose(&mut self.end_proposed, key(host)) => {
                        commands.push(LogCommand::EndLease {
                            run: run.clone(),
                            step: step.clone(),
                            index,
                            host: host.clone(),
                            how: outcome,
                        });
                    }
                    Ok(_) => {}
                    Err(blocker) => blockers.push(format!("{host}: {blocker}")),
                }
            }
            if due.give_up && !blockers.is_empty() {
                let reason = format!("the old primary may still be serving: {}", blockers.join("; "));
                commands.push(LogCommand::GiveUpLease { run: run.clone(), step: step.clone(), index, why: reason });
            }
        }
        commands
    }

    /// Why the transfer must wait again for a host whose lease had ended.
    fn reopen_reason(
        &self,
        context: &FencingContext<'_>,
        due: &PendingLeaseExpiryWait,
        host: &HostName,
    ) -> Option<LeaseWaitRestartReason> {
        let connected = context.sessions.session_of(host).is_some();
        // If an operator has overridden the lease check, do not wait for an unreachable host. The override does not
        // apply to connected hosts.
        if !connected && due.overridden.is_some() {
            return None;
        }
        match context.sessions.last_report(host, &due.run.group) {
            Some(report) if self.is_still_running(due, host, &report) => Some(LeaseWaitRestartReason::Running),
            Some(report) if report.lease_report.index >= due.index && report.lease_report.quiet => None,
            _ => connected.then_some(LeaseWaitRestartReason::AwaitingReport),
        }
    }

    /// Returns the evidence that a host's lease has ended, or why that is not proven.
    fn lease_end_evidence(
        &self,
        context: &FencingContext<'_>,
        due: &PendingLeaseExpiryWait,
        host: &HostName,
    ) -> Result<String, String> {
        let group = &due.run.group;
        let has_lease =
            context.log.with(|replica| replica.state.groups.get(group).is_none_or(|own| !own.is_fenced_by_standbys()));
        if context.sessions.session_of(host).is_none() {
            if let Some(reason) = due.overridden.as_ref().filter(|_| context.sessions.is_unreachable(host)) {
                return Ok(format!("the host is unreachable, and the lease check is overridden: {reason}"));
            }
            if !has_lease {
                return unreachable_host::reported_stop(context, &due.run, host);
            }
            let ago = self.fenced_for(context, group, host)?;
            return Ok(format!("the host is unreachable from the leader, and its last lease expired {ago} ago"));
        }
        if context.sessions.has_duplicate_agent(host) {
            return Err("two agents are connected under this host name: stop the one on the cloned machine".to_owned());
        }
        match context.sessions.lease_report(host, group) {
            Some((lease_report, _)) if lease_report.index < due.index => {
                Err("the host has not acknowledged its demotion".to_owned())
            }
            Some((lease_report, _)) if lease_report.quiet && !has_lease => {
                Ok("the agent confirmed that all exclusive components are stopped".to_owned())
            }
            Some((lease_report, _)) if lease_report.quiet => {
                Ok("the agent released the lease and confirmed that all exclusive components are stopped".to_owned())
            }
            Some((lease_report, _)) => Err(match lease_report.unable {
                Some(reason) => format_stop_failure(&reason),
                None => "the agent has not confirmed that all exclusive components are stopped".to_owned(),
            }),
            None => Err("the agent has not reported on this group".to_owned()),
        }
    }
}

/// Whether this Raft command records that a lease holder can, or cannot, be fenced by lease expiry.
pub fn is_holder_record(command: &LogCommand) -> bool {
    matches!(
        command,
        LogCommand::RecordHolding { .. } | LogCommand::DoubtHolding { .. } | LogCommand::SuspendLease { .. }
    )
}

/// Whether the host has received the current group file, and that file gives it no primary-only (exclusive) components.
/// Such a host has nothing to stop, so fencing only needs to wait for its earlier leases to expire.
fn has_no_exclusive_components(group: &Group, host: &HostName, report: &LastGroupReport) -> bool {
    let mut held = group.definition.lease.iter().flat_map(|rule| rule.holders.values());
    group.defined > 0 && report.lease_report.index >= group.defined && !held.any(|hosts| hosts.contains(host))
}

/// The time that a lease holder has to stop its components.
fn stop_within(group: &Group) -> Duration {
    group.definition.lease.as_ref().map_or(Duration::ZERO, |rule| rule.lease.stop_within.to_std())
}

/// Rate-limits proposals: returns `true` and records the time unless `key` was proposed recently.
fn should_propose<K: std::hash::Hash + Eq>(proposed: &mut HashMap<K, Instant>, key: K) -> bool {
    if proposed.get(&key).is_some_and(|at| at.elapsed() < PROPOSAL_RETRY_DELAY) {
        return false;
    }
    proposed.insert(key, Instant::now());
    true
}

#[cfg(test)]
mod tests;
