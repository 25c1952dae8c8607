//! Decides whether an automatic failover starts, and to which member.
//!
//! It needs a failure that a majority of the coordinators has confirmed, no evidence that the primary still serves, and
//! a target that admission accepts and that does not share the failure.

use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

use baton_engine::{
    failure_detection::{
        CoordinatorHealthReport, CounterEvidence, PrimaryVerdict, StandbyLogins, detect_failure, detect_host_loss,
        failing_on_target, failure_shared_with, is_reported, judge_primary,
    },
    level::FeatureLevel,
    state::Arbitration,
    supersession,
};
use baton_model::{
    data_loss::{DataLossAcceptance, DataLossEstimate},
    group::{FailoverPolicy, FailoverPolicyMode},
    ids::{HostName, MemberName},
    outcome::Fault,
    plan::ExecutionPlan,
    readiness::RunbookReadiness,
    replication::StandbyProblem,
    time::TimeSpan,
};
use baton_planner::{PlanRequest, assign::hosts_of_components};

use crate::{
    Candidate, Failure, GroupSnapshot, Obstacle, RunRequest,
    decide::DecisionContext,
    evidence::{CheckedPlan, Evidence, EvidenceRequest},
    health::{PrimaryHealth, detect_unusable_primary},
    rejection::EVIDENCE_RETRY,
    repairs::auto_start,
};

pub mod policy;
pub mod targets;

/// The pause between two checks of a silent host.
const HOST_CHECK_PAUSE: TimeSpan = TimeSpan(50);
/// That pause while no standby can try a login, as when the whole group is down.
const NO_WITNESS_PAUSE: TimeSpan = TimeSpan(250);

/// Returns the time after which an agent has missed two of the three heartbeats that fit into `unreachable_after`.
pub fn suspect_after(unreachable_after: TimeSpan) -> TimeSpan {
    TimeSpan(unreachable_after.0 * 2 / 3)
}

/// A failure, with the reports that show it.
struct ConfirmedFailure<'a> {
    policy: &'a FailoverPolicy,
    failure: Failure,
    reports: Cow<'a, [CoordinatorHealthReport]>,
    /// Set if the standbys have just been asked.
    logins: Option<&'a StandbyLogins>,
}

pub(crate) fn consider(context: &mut DecisionContext<'_>) -> Option<RunRequest> {
    let snapshot = context.snapshot;
    let policy = policy::watched_policy(snapshot).filter(|_| !policy::is_suspended(snapshot))?;
    if !context.may_retry(&Candidate::Failover) {
        return None;
    }
    let confirmed = find_lost_host(context, policy).or_else(|| find_lasting_failure(context, policy))?;
    context.decision.failure = Some(confirmed.failure.clone());

    let doubt = weigh_evidence(context, &confirmed)?.err();
    let choice = match doubt {
        Some(contradiction @ Obstacle::Contradicted(_)) => Err(contradiction),
        // An operator must learn that no target is ready, even if the evidence is still incomplete.
        doubt => match choose_target(context, &confirmed)? {
            choice if policy.mode != FailoverPolicyMode::On => {
                Err(Obstacle::ObserveOnly(choice.err().and_then(|obstacle| obstacle.fault().cloned())))
            }
            choice => choice.and_then(|request| doubt.map_or(Ok(request), Err)),
        },
    };
    choice.map_err(|obstacle| context.reject(Candidate::Failover, confirmed.failure.to_string(), obstacle)).ok()
}

/// After two missed heartbeats, the standbys try to log in to the primary. If none can, and a majority of the
/// coordinators has missed three heartbeats, the host is lost. This does not wait for the regular poll, which waits for
/// every coordinator although one may have died with the host.
fn find_lost_host<'a>(context: &mut DecisionContext<'a>, policy: &'a FailoverPolicy) -> Option<ConfirmedFailure<'a>> {
    let DecisionContext { snapshot, health, .. } = *context;
    let unreachable_after = snapshot.group().definition.replication.as_ref()?.unreachable_after?;
    let host = snapshot.group().primary_database_host()?;
    let last_heartbeat = snapshot.agents.get(host)?.last_heartbeat?;
    if !context.has_reached(last_heartbeat.plus(suspect_after(unreachable_after)))
        || !context.may_retry(&Candidate::FastFailover)
    {
        return None;
    }

    let request = EvidenceRequest::HostCheck { host: host.clone(), unreachable_after };
    let Evidence::HostCheck { began, logins, reports } = context.require(request)? else { return None };
    let reports = health.without_planned_downtime(snapshot, reports);
    let loss = detect_host_loss(&snapshot.detection_input(&policy.condition), &reports, host, logins);
    let Some(description) = loss.filter(|_| last_heartbeat < *began) else {
        let retry = match (logins.succeeded.is_empty(), logins.failed.is_empty()) {
            // If only the agent is silent, which may last, one login per heartbeat is enough.
            (false, _) => TimeSpan(unreachable_after.0 / 3),
            (true, true) => NO_WITNESS_PAUSE,
            (true, false) => HOST_CHECK_PAUSE,
        };
        context.reject(Candidate::FastFailover, format!("{host} is silent"), Obstacle::Undecided { retry });
        return None;
    };

    let failure = Failure { description, held_for: snapshot.clock.since(last_heartbeat), is_crash_loop: false };
    Some(ConfirmedFailure { policy, failure, reports, logins: Some(logins) })
}

fn find_lasting_failure<'a>(
    context: &mut DecisionContext<'a>,
    policy: &'a FailoverPolicy,
) -> Option<ConfirmedFailure<'a>> {
    let DecisionContext { snapshot, health, .. } = *context;
    match &health.primary {
        PrimaryHealth::Failed(failure) if health.assessed.is_some_and(|own| own.epoch == snapshot.group().epoch) => {
            let reports = health.without_planned_downtime(snapshot, &snapshot.reports);
            Some(ConfirmedFailure { policy, failure: failure.clone(), reports, logins: None })
        }
        PrimaryHealth::Failing(due) => {
            context.has_held_until(*due);
            None
        }
        _ => None,
    }
}

/// Weighs the failure against the signs that the primary serves. Returns `None` until these are gathered.
fn weigh_evidence(context: &mut DecisionContext<'_>, confirmed: &ConfirmedFailure<'_>) -> Option<Result<(), Obstacle>> {
    let snapshot = context.snapshot;
    if detect_unusable_primary(snapshot).is_some() {
        return Some(Ok(()));
    }

    // Nothing contradicts an agent's own report, and clients are waiting.
    let input = snapshot.detection_input(&confirmed.policy.condition);
    let overdue = TimeSpan(confirmed.failure.held_for.0.saturating_sub(confirmed.policy.holds_for.0));
    let evidence = match is_reported(&input, &confirmed.reports) {
        true if let Some(left) = auto_start::time_left(snapshot, overdue) => {
            return Some(Err(Obstacle::Restarting { left }));
        }
        true => CounterEvidence::default(),
        false => check_from_outside(context, confirmed)?,
    };

    Some(match judge_primary(&input, &confirmed.reports, &evidence) {
        PrimaryVerdict::Failed => Ok(()),
        PrimaryVerdict::Contradicted(reason) => Err(Obstacle::Contradicted(reason)),
        PrimaryVerdict::Undecided => Err(Obstacle::Undecided { retry: EVIDENCE_RETRY }),
    })
}

fn check_from_outside(context: &mut DecisionContext<'_>, confirmed: &ConfirmedFailure<'_>) -> Option<CounterEvidence> {
    let snapshot = context.snapshot;
    let (group, database_host) = (snapshot.group(), snapshot.group().primary_database_host());
    let is_silent = |host: &&HostName| confirmed.reports.iter().any(|report| !report.connected.contains(*host));
    let silent = BTreeSet::from_iter(snapshot.primary_hosts.values().flatten().filter(is_silent));
    let mut evidence = CounterEvidence::default();

    if let Some(host) = database_host {
        let logins = confirmed.logins.or_else(|| match context.require(EvidenceRequest::StandbyLogins)? {
            Evidence::StandbyLogins(logins) => Some(logins),
            _ => None,
        })?;
        let reason = logins.succeeded.first().map(|standby| format!("{standby} can still log in to the primary"));
        evidence.serving.extend(reason.map(|reason| (host.clone(), reason)));
        evidence.unchecked.extend(logins.is_unanswered.then(|| host.clone()));
    }

    let others = BTreeSet::from_iter(silent.iter().copied().filter(|host| Some(*host) != database_host).cloned());
    if !others.is_empty()
        && let Evidence::SilentHosts(serving) = context.require(EvidenceRequest::SilentHosts(others))?
    {
        evidence.serving.extend(serving.clone());
    }
    for (host, reason) in evidence.serving.iter_mut().filter(|(host, _)| silent.contains(host)) {
        reason.push_str(&format!(", so check baton-agent on {host} first"));
    }

    // Such a failover would take the standbys away from the primary, and then wait for an operator.
    for host in group.suspension.hosts.iter().filter(|host| silent.contains(host) && !group.has_quorum_fencing()) {
        let reason = || {
            format!(
                "the agent on {host} was stopped, and left the service running; if the host is off, fail over with \
                 --override lease=REASON"
            )
        };
        evidence.serving.entry(host.clone()).or_insert_with(reason);
    }
    Some(evidence)
}

/// Returns the run for the best target that may be promoted, or else the obstacle of the best target. Returns `None`
/// until the targets have been checked.
fn choose_target(
    context: &mut DecisionContext<'_>,
    confirmed: &ConfirmedFailure<'_>,
) -> Option<Result<RunRequest, Obstacle>> {
    let snapshot = context.snapshot;
    if let Some(cooldown) = find_cooldown(snapshot, confirmed.policy) {
        return Some(Err(cooldown));
    }

    // The findings are lost with the leader, which may have run on the primary's host. The log says if there were any.
    let mut readiness = snapshot.group().readiness.values();
    let mut findings = &snapshot.findings;
    if readiness.any(|own| matches!(own.readiness, RunbookReadiness::NotReady { .. }))
        && let Evidence::ReplicationLogins(fresh) = context.require(EvidenceRequest::ReplicationLogins)?
    {
        findings = fresh;
    }

    let group = snapshot.group();
    let is_superseded = snapshot.state.arbitrate_failover(snapshot.name()) == Some(Arbitration::Supersede);
    let supersedes = group.open_run.as_ref().filter(|_| is_superseded);
    let (mut refusals, mut may_become_ready) = (Vec::<Fault>::new(), false);
    for to in targets::rank(snapshot, &confirmed.policy.to, findings) {
        let request = EvidenceRequest::FailoverPlan { to, revision: group.revision, supersedes: supersedes.cloned() };
        let Evidence::Plan(checked) = context.require(request)? else { return None };
        let CheckedPlan { plan, admission } = match checked {
            Ok(checked) => checked,
            Err(fault) => {
                refusals.push(fault.clone());
                continue;
            }
        };

        let shared = plan.new.as_ref().and_then(|target| find_shared_failure(context, confirmed, target));
        let Some(refusal) = admission.blockers.first().or(shared.as_ref()) else {
            return Some(Ok(RunRequest {
                candidate: Candidate::Failover,
                cause: confirmed.failure.to_string(),
                plan: plan.clone(),
                acceptance: accept_loss(snapshot, plan).filter(|_| !admission.data_at_risk.is_empty()),
                passed_over: refusals.into_iter().map(|fault| fault.message).collect(),
            }));
        };
        // The replication lag may become known, or shrink.
        let is_over_limit = confirmed.policy.max_data_loss.is_some() && !admission.data_at_risk.is_empty();
        may_become_ready |=
            admission.unready_target.is_some() || shared.is_some() || is_over_limit || refusal.code == btn::GROUP_BUSY;
        refusals.push(refusal.clone());
    }

    let refusal = refusals.into_iter().next()?;
    Some(Err(if may_become_ready { Obstacle::NotReady(refusal) } else { Obstacle::Refused(refusal) }))
}

/// The cooldown applies only while Baton could still restart the primary. Below feature level 10, the engine applies it
/// to a lost host too.
fn find_cooldown(snapshot: &GroupSnapshot, policy: &FailoverPolicy) -> Option<Obstacle> {
    let group = snapshot.group();
    let is_lifted =
        snapshot.state.level >= FeatureLevel(10) && snapshot.observed.is_primary_host_lost(group, &snapshot.definition);
    let fault = group.cooldown_refusal(snapshot.name(), snapshot.now).filter(|_| !is_lifted)?;
    Some(Obstacle::Cooldown { fault, left: group.automatic.remaining_cooldown(policy.cooldown, snapshot.now)? })
}

/// Refuses a target that would be no better than the primary.
fn find_shared_failure(
    context: &DecisionContext<'_>,
    confirmed: &ConfirmedFailure<'_>,
    target: &MemberName,
) -> Option<Fault> {
    let DecisionContext { snapshot, health, .. } = *context;
    let input = snapshot.detection_input(&confirmed.policy.condition);
    let hosts = hosts_of_components(&snapshot.definition, target);

    // A failover accepts a standby that is merely better than an outage. That is not enough while the primary commits.
    if confirmed.failure.is_crash_loop {
        let standby_problem = snapshot.observed.replication.get(target).and_then(|own| {
            let is_worse = own.problem == Some(StandbyProblem::Lagging) || own.would_serve_worse();
            own.status.database_problems.first().or(is_worse.then_some(&own.status.reason)).cloned()
        });
        let failing = failing_on_target(&input, &confirmed.reports, &hosts);
        let reason = failing.first().map(|component| format!("the probe of {component} fails")).or(standby_problem)?;
        let remedy = "Nothing was stopped, because the primary still commits between its crashes.";
        return Some(Fault::new(btn::STANDBY_NOT_READY, format!("{target} is not ready: {reason}."), remedy));
    }

    let component = failure_shared_with(&input, &confirmed.reports, &hosts).or_else(|| {
        health.shared_until.get(target).filter(|until| snapshot.clock < **until)?;
        let mut reports = confirmed.reports.to_vec();
        for seen in reports.iter_mut().flat_map(|report| report.observations.values_mut()).flatten() {
            seen.evidence.is_failing = true;
        }
        failure_shared_with(&input, &reports, &hosts)
    })?;
    let message = format!("the probe of {component} fails on {target} too.");
    Some(Fault::new(btn::STANDBY_NOT_READY, message, "Nothing was stopped. Look for a common cause."))
}

/// Builds the record of a loss that admission has found to be within `automatic.max_data_loss`.
fn accept_loss(snapshot: &GroupSnapshot, plan: &ExecutionPlan) -> Option<DataLossAcceptance> {
    let replication = &snapshot.observed.replication;
    let target = replication.get(plan.new.as_ref()?)?;
    let estimate = DataLossEstimate::from_lag(replication.get(&plan.old), target, snapshot.now);
    Some(DataLossAcceptance { typed: plan.group.to_string(), bill: estimate })
}

/// Plans the automatic failover. It promotes without a proof only if there is none, and the policy accepts some loss.
pub fn plan(
    snapshot: &GroupSnapshot,
    to: Option<MemberName>,
    failure: Option<&Failure>,
) -> Result<Arc<ExecutionPlan>, Fault> {
    let no_policy =
        || Fault::new(btn::RUNBOOK_NOT_AUTOMATIC, format!("{} has no automatic failover.", snapshot.name()), "");
    let policy = snapshot.policy().ok_or_else(no_policy)?;
    let reason = failure.map(|failure| format!("automatic: {failure}")).unwrap_or_default();
    let request = PlanRequest { reason, ..snapshot.request(&policy.runbook, to) };
    let mut plan = snapshot.plan(&request)?;

    let lacks_proof = || plan.loses_data || snapshot.observed.missing_proof(snapshot.group(), &plan).is_some();
    if policy.max_data_loss.is_some() && lacks_proof() {
        let lossy = snapshot.plan(&PlanRequest { to: plan.new.clone(), accepted_data_loss: true, ..request });
        // Only an operator may pass a detached member, which adds an override.
        plan = lossy.ok().filter(|own| own.loses_data && own.overrides.is_empty()).unwrap_or(plan);
    }
    Ok(snapshot.supersede(plan, supersession::for_automatic_failover))
}

/// Describes the failure that a started failover finds before its first step, if the primary has not recovered.
pub fn recheck(snapshot: &GroupSnapshot) -> Option<String> {
    let input = snapshot.detection_input(&policy::watched_policy(snapshot)?.condition);
    detect_failure(&input, &snapshot.reports).or_else(|| detect_unusable_primary(snapshot))
}
