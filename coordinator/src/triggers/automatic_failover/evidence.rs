//! Gathers the evidence against a suspected failure, which [`judge_primary`] weighs.

use std::collections::BTreeSet;

use baton_engine::{
    failure_detection::{
        CoordinatorHealthReport, CounterEvidence, FailureDetectionInput, PrimaryVerdict, StandbyLogins,
        failing_on_target, failure_shared_with, is_reported, judge_primary,
    },
    lease::lease_holders,
    state,
};
use baton_model::{
    group::Group,
    ids::{HostName, MemberName},
    outcome::Fault,
    replication::{MemberReplicationStatus, StandbyProblem},
    time::TimeSpan,
};
use baton_planner::assign::hosts_of_components;

use super::{AutomaticFailoverMonitor, MonitoredFailoverPolicy, TARGET_RETRY, host_loss::SLOW_LOGIN_TIMEOUT};
use crate::triggers::repairs::auto_start;

/// A failure condition that has held long enough.
pub(super) struct SuspectedFailure {
    pub description: String,
    pub held_for: TimeSpan,
    pub reports: Vec<CoordinatorHealthReport>,
    pub coordinators: usize,
    /// Set if the standbys have just been asked.
    pub logins: Option<StandbyLogins>,
    /// Whether the failure was found in the primary's samples instead.
    pub passes_probes: bool,
}

impl SuspectedFailure {
    /// A failover accepts a standby that is merely better than an outage. That is not enough while the primary commits.
    pub(super) fn worse_than_crash_loop(
        &self,
        monitored: &MonitoredFailoverPolicy,
        target: &MemberName,
        standby: Option<&MemberReplicationStatus>,
    ) -> Option<Fault> {
        let hosts = hosts_of_components(&monitored.group, target);
        let failing = failing_on_target(&self.input(monitored), &self.reports, &hosts);
        let standby_problem = standby.and_then(|own| {
            let is_worse = own.problem == Some(StandbyProblem::Lagging) || own.would_serve_worse();
            own.status.database_problems.first().or(is_worse.then_some(&own.status.reason)).cloned()
        });

        let reason = failing.first().map(|component| format!("the probe of {component} fails")).or(standby_problem)?;
        let remedy = "Nothing was stopped, because the primary still commits between its crashes.";
        Some(Fault::new(btn::STANDBY_NOT_READY, format!("{target} is not ready: {reason}."), remedy))
    }

    fn input<'a>(&self, monitored: &'a MonitoredFailoverPolicy) -> FailureDetectionInput<'a> {
        FailureDetectionInput {
            group: &monitored.group.name,
            condition: &monitored.policy.condition,
            hosts: &monitored.hosts,
            coordinators: self.coordinators,
        }
    }
}

impl AutomaticFailoverMonitor {
    /// Returns the refusal of a target that has the same failure. When a common cause ends, the target's probe may pass
    /// first, so the refusal lasts until the primary has been probed again.
    pub(super) fn shared_failure(
        &self,
        monitored: &MonitoredFailoverPolicy,
        failure: &SuspectedFailure,
        target: &MemberName,
    ) -> Option<Fault> {
        let (input, hosts) = (failure.input(monitored), hosts_of_components(&monitored.group, target));
        let now = self.now();
        let mut term_state = self.lock();
        let shared_until = &mut term_state.watched.get_mut(input.group)?.shared_until;

        let component = if let Some(component) = failure_shared_with(&input, &failure.reports, &hosts) {
            let probe = monitored.group.components.get(component)?;
            shared_until.insert(target.clone(), now.plus(TARGET_RETRY).plus(probe.every).plus(probe.timeout));
            component
        } else {
            shared_until.get(target).filter(|until| now < **until)?;
            let mut reports = failure.reports.clone();
            for seen in reports.iter_mut().flat_map(|report| report.observations.values_mut()).flatten() {
                seen.evidence.is_failing = true;
            }
            failure_shared_with(&input, &reports, &hosts)?
        };

        let message = format!("the probe of {component} fails on {target} too.");
        Some(Fault::new(btn::STANDBY_NOT_READY, message, "Nothing was stopped. Look for a common cause."))
    }

    /// Whether a primary whose agent is silent may still serve.
    pub async fn may_primary_serve(&self, group: &state::Group, definition: &Group) -> bool {
        if group.primary_database_host().is_some() {
            return !self.check_logins(&definition.name, SLOW_LOGIN_TIMEOUT).await.succeeded.is_empty();
        }

        let components = Vec::from_iter(definition.components.keys());
        let hosts = BTreeSet::from_iter(lease_holders(group));
        !group.suspension.hosts.is_empty()
            || !self.check_silent_hosts(group, definition, &components, &hosts).await.is_empty()
    }

    pub(super) async fn judge(
        &self,
        monitored: &MonitoredFailoverPolicy,
        failure: &SuspectedFailure,
    ) -> PrimaryVerdict {
        if self.detect_unusable_primary(monitored).is_some() {
            return PrimaryVerdict::Failed;
        }

        let input = failure.input(monitored);
        let overdue = TimeSpan(failure.held_for.0.saturating_sub(monitored.policy.holds_for.0));
        let now = self.proposer.now();
        let is_restarting = self
            .log
            .with(|replica| auto_start::is_under_way(&replica.state, &self.sessions, input.group, overdue, now));

        // Nothing contradicts an agent's own report, and clients are waiting.
        let evidence = match is_reported(&input, &failure.reports) {
            true => CounterEvidence { is_restarting, ..CounterEvidence::default() },
            false => self.check_from_outside(monitored, failure).await,
        };
        judge_primary(&input, &failure.reports, &evidence)
    }

    async fn check_from_outside(
        &self,
        monitored: &MonitoredFailoverPolicy,
        failure: &SuspectedFailure,
    ) -> CounterEvidence {
        let name = &monitored.group.name;
        let mut evidence = CounterEvidence::default();
        let Some(group) = self.log.with(|replica| replica.state.groups.get(name).cloned()) else { return evidence };

        if let Some(host) = group.primary_database_host() {
            let logins = match &failure.logins {
                Some(logins) => logins.clone(),
                None => self.check_logins(name, SLOW_LOGIN_TIMEOUT).await,
            };
            let reason = logins.succeeded.first().map(|standby| format!("{standby} can still log in to the primary"));
            evidence.serving.extend(reason.map(|reason| (host.clone(), reason)));
            evidence.unchecked.extend(logins.is_unanswered.then(|| host.clone()));
        }

        let is_silent = |host: &&HostName| failure.reports.iter().any(|report| !report.connected.contains(*host));
        let silent: BTreeSet<&HostName> = monitored.hosts.values().flatten().filter(is_silent).collect();
        let watched = Vec::from_iter(monitored.policy.condition.components());
        evidence.serving.extend(self.check_silent_hosts(&group, &monitored.group, &watched, &silent).await);
        for (host, reason) in evidence.serving.iter_mut().filter(|(host, _)| silent.contains(host)) {
            reason.push_str(&format!(", so check baton-agent on {host} first"));
        }

        // Such a failover would take the standbys away from the primary, and then wait for an operator.
        for host in group.suspension.hosts.iter().filter(|host| silent.contains(host) && !group.has_quorum_fencing()) {
            let reason = || {
                format!(
                    "the agent on {host} was stopped, and left the service running; if the host is off, fail over \
                     with --override lease=REASON"
                )
            };
            evidence.serving.entry(host.clone()).or_insert_with(reason);
        }
        evidence
    }
}
