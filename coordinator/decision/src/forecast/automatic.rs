//! Finds what Baton would start by itself after a loss. It does what the leader does, on a clock that jumps to the next
//! timer, and assumes the evidence that the leader would gather.

use std::collections::BTreeMap;

use baton_engine::{
    failure_detection::{CoordinatorHealthReport, StandbyLogins},
    state::RepairTarget,
    supersession::PlannedDowntime,
};
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    group::FailoverPolicy,
    ids::MemberName,
    outcome::Fault,
    runbook::START,
    time::{Moment, TimeSpan},
};
use baton_status::forecast::{ForecastOutcome, Recovery};

use super::{Loss, describe, restart};
use crate::{
    Candidate, GroupHealth, GroupSnapshot, NextStep, Obstacle, Rejection, RunRequest,
    admission::{RunAdmissionDecision, RunTrigger},
    assess, decide,
    evidence::{CheckedPlan, Evidence, EvidenceRequest, GatheredEvidence},
    failover::{self, policy},
    repairs,
};

const NEVER: Moment = Moment(u64::MAX);
/// Each decision uses up a timer, a candidate or a request, and a group has far fewer.
const DECISIONS_MAX: usize = 500;

/// The runs that would start, each with the time since the loss.
#[derive(Default)]
struct Reaction {
    /// Set only if it comes before any failover.
    restart: Option<TimeSpan>,
    /// `None` if no failover becomes due.
    failover: Option<Result<(RunRequest, TimeSpan), String>>,
}

/// Returns why an operator is needed, if one is.
pub(super) fn outcome(loss: &Loss<'_>) -> Result<ForecastOutcome, String> {
    let policy =
        policy::active_policy(&loss.after).map_err(|reason| format!("automatic failover is inactive: {reason}"));
    let policy = policy.and_then(|policy| loss.input.failed.automatic_failover.clone().map_or(Ok(policy), Err));
    let restart = restart::outcome(loss).filter(|_| loss.failed_start.is_none());

    let reaction = simulate(loss, policy.is_ok(), restart.is_some());
    let failover = policy.and_then(|policy| {
        let (request, delay) = reaction.failover.unwrap_or_else(|| Err(explain_inaction(loss)))?;
        Ok(loss.try_target(&policy.runbook, &request.plan, Some(delay))?.0)
    });
    let Some((restart, delay)) = restart.zip(reaction.restart) else { return failover };

    Ok(ForecastOutcome {
        recovery: Recovery::Automatic,
        command: None,
        downtime: restart.downtime.map(|steps| TimeSpan(delay.0 + steps.0)),
        reason: Some(failover.err().unwrap_or_else(|| "an automatic failover would start later".to_owned())),
        ..restart
    })
}

fn simulate(loss: &Loss<'_>, may_fail_over: bool, may_restart: bool) -> Reaction {
    let mut reaction = Reaction::default();
    let may_restart = may_restart && loss.group.has_active_repairs();
    let Some(policy) = loss.after.policy().filter(|_| may_fail_over || may_restart) else { return reaction };

    let mut snapshot = with_failed_probes(&loss.after, policy);
    // A new leader begins with the grace period.
    let watched_since = if loss.quorum.loses_leader() { loss.now } else { loss.group.primary_since };
    let mut health = assess(&snapshot, GroupHealth::watched_since(watched_since));
    let mut evidence = GatheredEvidence::new();
    if !may_fail_over {
        health.postpone(Candidate::Failover, NEVER);
    }

    for _ in 0..DECISIONS_MAX {
        let decision = decide(&snapshot, &health, &evidence);
        let elapsed = snapshot.clock.since(loss.now);
        let is_waiting = decision.requests.is_empty() && decision.rejected.is_empty();

        evidence.retain(|request, _| decision.needs(request));

        for Rejection { candidate, obstacle, .. } in decision.rejected {
            let retry_at = match (&candidate, &obstacle) {
                (_, Obstacle::Cooldown { left, .. } | Obstacle::Restarting { left }) => snapshot.clock.plus(*left),
                _ => NEVER,
            };
            if candidate == Candidate::Failover && retry_at == NEVER {
                reaction.failover = Some(Err(explain(&obstacle)));
            }
            health.postpone(candidate, retry_at);
        }
        for request in decision.requests {
            let response = assume(loss, &mut snapshot, &request, may_restart && reaction.restart.is_none());
            evidence.insert(request, response);
        }

        match (decision.step, decision.wake) {
            (Some(NextStep::Start(request)), _) if request.candidate == Candidate::Failover => {
                reaction.failover = Some(Ok((request, elapsed)));
                break;
            }
            (Some(NextStep::Start(request)), _) => {
                reaction.restart = Some(elapsed);
                health.postpone(request.candidate, NEVER);
            }
            _ if reaction.failover.is_some() && (!may_restart || reaction.restart.is_some()) => break,
            _ if !is_waiting => {}
            (_, Some(wake)) if wake != NEVER => {
                (snapshot.now, snapshot.clock) = (wake, wake);
                health = assess(&snapshot, health);
            }
            _ => break,
        }
    }
    reaction
}

/// Returns the snapshot with the report that all coordinators would agree on: the lost hosts are silent from now on, and
/// the primary's probes fail on the others.
fn with_failed_probes(after: &GroupSnapshot, policy: &FailoverPolicy) -> GroupSnapshot {
    let mut snapshot = after.clone();
    snapshot.clock = after.now;
    for host in &after.group().definition.hosts {
        let (agent, is_connected) =
            (snapshot.agents.entry(host.clone()).or_default(), after.observed.is_connected(host));
        agent.connected_for = is_connected.then_some(TimeSpan(u64::MAX));
        agent.last_heartbeat = (!is_connected).then_some(after.now);
        // The forecast is about a failure, and not about a stop by an agent.
        agent.lease = None;
    }

    let probes = after.observed.connected.iter().map(|host| (host.clone(), after.probes_of(host).to_vec()));
    let mut observations = BTreeMap::from_iter(probes);
    for component in policy.condition.components() {
        let failed = ComponentProbeResult {
            group: after.name().clone(),
            component: component.clone(),
            health: ComponentHealth::Failed,
            since: after.now,
            at: after.now,
            what: String::new(),
            repairable: false,
            evidence: Default::default(),
        };
        for host in after.primary_hosts.get(component).into_iter().flatten() {
            let Some(probes) = observations.get_mut(host) else { continue };
            probes.retain(|probe| probe.component != *component);
            probes.push(failed.clone());
        }
    }

    let connected = after.observed.connected.clone();
    let report = CoordinatorHealthReport { coordinator: String::new(), is_warmed_up: true, connected, observations };
    (snapshot.reports, snapshot.voters) = (vec![report], 1);
    snapshot
}

/// Returns what the hosts would respond. Only a check of a lost host takes time.
fn assume(loss: &Loss<'_>, snapshot: &mut GroupSnapshot, request: &EvidenceRequest, may_restart: bool) -> Evidence {
    match request {
        EvidenceRequest::HostCheck { unreachable_after, .. } => {
            snapshot.clock = snapshot.clock.max(loss.now.plus(*unreachable_after));
            let servers = loss.after.observed.replication.values().map(|own| &own.host);
            let failed = servers.filter(|host| loss.after.observed.is_connected(host)).cloned().collect();
            let logins = StandbyLogins { failed, ..StandbyLogins::default() };
            Evidence::HostCheck { began: snapshot.clock, logins, reports: snapshot.reports.clone() }
        }
        EvidenceRequest::StandbyLogins => Evidence::StandbyLogins(StandbyLogins::default()),
        EvidenceRequest::SilentHosts(_) => Evidence::SilentHosts(BTreeMap::new()),
        EvidenceRequest::ReplicationLogins => Evidence::ReplicationLogins(snapshot.findings.clone()),
        EvidenceRequest::FailoverPlan { to, .. } => Evidence::Plan(check_failover(loss, to).map_err(refusal)),
        EvidenceRequest::RepairPlan { repair, .. } => {
            Evidence::Plan(check_restart(loss, snapshot, repair, may_restart))
        }
    }
}

/// A run that would halt counts as refused, because the next failover would then try another target.
fn check_failover(loss: &Loss<'_>, to: &Option<MemberName>) -> Result<CheckedPlan, String> {
    let policy = policy::active_policy(&loss.after)?;
    let plan = failover::plan(&loss.after, to.clone(), None).map_err(|fault| describe(&fault))?;
    loss.check_target_known(&plan)?;
    loss.try_target(&policy.runbook, &plan, Some(TimeSpan(0)))?;
    Ok(CheckedPlan { plan, admission: RunAdmissionDecision::default() })
}

/// The other repairs do not restore the service, and a failover would preempt them.
fn check_restart(
    loss: &Loss<'_>,
    snapshot: &GroupSnapshot,
    repair: &RepairTarget,
    may_restart: bool,
) -> Result<CheckedPlan, Fault> {
    let rule = loss.group.repair_rule(&repair.name).filter(|rule| may_restart && rule.runbook.as_str() == START);
    rule.ok_or_else(|| refusal(String::new()))?;

    let plan = repairs::plan(snapshot, repair)?;
    let admission = snapshot.observed.decide(&snapshot.state, &plan, RunTrigger::Automatic);
    Ok(CheckedPlan { plan, admission })
}

fn refusal(reason: String) -> Fault {
    Fault::new(btn::STANDBY_NOT_READY, reason, "")
}

fn explain(obstacle: &Obstacle) -> String {
    match obstacle {
        Obstacle::Contradicted(reason) => reason.clone(),
        _ => obstacle.fault().map_or_else(|| "the failure could not be confirmed".to_owned(), describe),
    }
}

/// Says why the loss would not count as a failure.
fn explain_inaction(loss: &Loss<'_>) -> String {
    let Loss { state, group, definition, .. } = loss;
    let PlannedDowntime { stopped, rebooting } = PlannedDowntime::of(state, &definition.name, loss.now);
    let mut hosts = if loss.is_host_lost { rebooting } else { stopped }.into_iter();

    match (&group.open_run, hosts.find(|host| definition.member_of(host) == Some(&group.primary))) {
        (Some(run), Some(host)) => format!("{run} may have changed {host}, so the outage would look planned"),
        (Some(run), None) => format!("{run} is unfinished"),
        (None, _) => "the condition of automatic failover would not hold".to_owned(),
    }
}
