//! Weighs a failure condition that holds against the evidence that the primary works. Every automatic failover needs
//! [`PrimaryVerdict::Failed`], and a target that does not share the failure.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    ids::{ComponentName, GroupName, HostName},
    time::Moment,
};

use super::{CoordinatorHealthReport, FailureDetectionInput, detect_failure};

/// The facts that do not come from the primary's agents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CounterEvidence {
    /// The hosts that may be serving, each with the reason, such as a standby's login.
    pub serving: BTreeMap<HostName, String>,
    /// The hosts that should have been checked, but whose witnesses did not respond.
    pub unchecked: BTreeSet<HostName>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrimaryVerdict {
    Failed,
    /// The primary keeps its role for this reason, and an operator is alerted.
    Contradicted(String),
    /// The evidence is incomplete, and may be complete soon.
    Undecided,
}

pub fn judge_primary(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    evidence: &CounterEvidence,
) -> PrimaryVerdict {
    if detect_failure(input, reports).is_none() {
        return PrimaryVerdict::Undecided;
    }

    let reports = assume_serving(reports, evidence.serving.keys());
    if detect_failure(input, &reports).is_none() {
        let reasons: Vec<&str> = evidence.serving.values().map(String::as_str).collect();
        return PrimaryVerdict::Contradicted(reasons.join("; "));
    }

    match detect_failure(input, &assume_serving(&reports, &evidence.unchecked)) {
        Some(_) => PrimaryVerdict::Failed,
        None => PrimaryVerdict::Undecided,
    }
}

/// Removes the silence of these hosts from the reports, and the probe failures that a commit contradicts.
fn assume_serving<'h>(
    reports: &[CoordinatorHealthReport],
    hosts: impl IntoIterator<Item = &'h HostName>,
) -> Vec<CoordinatorHealthReport> {
    let mut reports = reports.to_vec();
    for host in hosts {
        for report in &mut reports {
            let was_silent = report.connected.insert(host.clone());
            report
                .observations
                .entry(host.clone())
                .or_default()
                .retain(|seen| !was_silent && !seen.evidence.server_commits);
        }
    }
    reports
}

fn observations_of<'r>(
    reports: &'r [CoordinatorHealthReport],
    group: &'r GroupName,
    hosts: &'r [HostName],
) -> impl Iterator<Item = &'r ComponentProbeResult> {
    let observed = reports.iter().flat_map(move |report| {
        hosts.iter().filter(|host| report.connected.contains(*host)).filter_map(|host| report.observations.get(host))
    });
    observed.flatten().filter(move |seen| seen.group == *group)
}

/// Returns the watched components that should pass on the target, but fail there.
pub fn failing_on_target<'t>(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    target: &'t BTreeMap<ComponentName, Vec<HostName>>,
) -> Vec<&'t ComponentName> {
    let fails_there = |(name, hosts): &(&ComponentName, &Vec<HostName>)| {
        let mut own = observations_of(reports, input.group, hosts).filter(|seen| seen.component == **name);
        own.any(|seen| seen.evidence.is_failing && seen.evidence.history.passed_as_standby)
    };
    let watched = target.iter().filter(|(name, _)| input.condition.components().any(|watched| watched == *name));
    watched.filter(fails_there).map(|(name, _)| name).collect()
}

/// Returns a component that should pass on the target and fails there too, if the condition holds only because of such
/// components. A failover would then repair nothing. `target` has the hosts of the target's components.
pub fn failure_shared_with<'t>(
    input: &FailureDetectionInput<'_>,
    reports: &[CoordinatorHealthReport],
    target: &'t BTreeMap<ComponentName, Vec<HostName>>,
) -> Option<&'t ComponentName> {
    detect_failure(input, reports)?;
    let shared = failing_on_target(input, reports, target);
    let first = *shared.first()?;

    let mut rest = reports.to_vec();
    for observed in rest.iter_mut().flat_map(|report| report.observations.values_mut()) {
        observed.retain(|seen| !shared.contains(&&seen.component));
    }
    detect_failure(input, &rest).is_none().then_some(first)
}

/// Returns when an agent last stopped one of these components although its host is the primary, if it is still down.
pub fn stopped_by_agent<'r>(observed: impl IntoIterator<Item = &'r ComponentProbeResult>) -> Option<Moment> {
    let down = observed.into_iter().filter(|seen| seen.health != ComponentHealth::Healthy);
    down.filter_map(|seen| seen.evidence.history.stopped_by_agent).max()
}

#[cfg(test)]
mod tests {
    use baton_model::{
        assignment::{ProbeEvidence, ProbeHistory},
        group::FailoverCondition,
    };

    use super::*;

    fn hosts(host: &str) -> BTreeMap<ComponentName, Vec<HostName>> {
        [("web".parse().unwrap(), vec![host.parse().unwrap()])].into()
    }

    /// The probe has failed on the listed hosts, and the others are silent. Host `a` is primary.
    fn with_failures<T>(
        failed: &[(&str, ProbeEvidence)],
        ask: impl Fn(&FailureDetectionInput<'_>, &[CoordinatorHealthReport]) -> T,
    ) -> T {
        let group: GroupName = "g".parse().unwrap();
        let mut report = CoordinatorHealthReport { is_warmed_up: true, ..Default::default() };
        for (host, evidence) in failed {
            let seen = ComponentProbeResult {
                group: group.clone(),
                component: "web".parse().unwrap(),
                health: ComponentHealth::Failed,
                since: Moment(0),
                at: Moment(0),
                what: String::new(),
                repairable: false,
                evidence: *evidence,
            };
            report.connected.insert(host.parse().unwrap());
            report.observations.insert(host.parse().unwrap(), vec![seen]);
        }

        let condition = FailoverCondition { any: vec!["web".parse().unwrap()], all: Vec::new() };
        ask(
            &FailureDetectionInput { group: &group, condition: &condition, hosts: &hosts("a"), coordinators: 1 },
            &[report],
        )
    }

    #[test]
    fn primary_has_failed_only_without_evidence_against_it() {
        let plain = ProbeEvidence::default();
        let commits = ProbeEvidence { server_commits: true, ..plain };
        let new = ProbeEvidence { history: ProbeHistory { never_passed: true, ..plain.history }, ..plain };
        let none = CounterEvidence::default();
        let login = CounterEvidence { serving: [("a".parse().unwrap(), "login".to_owned())].into(), ..none.clone() };
        let unchecked = CounterEvidence { unchecked: ["a".parse().unwrap()].into(), ..none.clone() };
        let contradicted = PrimaryVerdict::Contradicted("login".to_owned());

        for (probe, counter, expected) in [
            (None, &none, &PrimaryVerdict::Failed),
            (None, &login, &contradicted),
            (None, &unchecked, &PrimaryVerdict::Undecided),
            (Some(plain), &login, &PrimaryVerdict::Failed),
            (Some(commits), &login, &contradicted),
            (Some(commits), &none, &PrimaryVerdict::Failed),
            (Some(new), &none, &PrimaryVerdict::Undecided),
        ] {
            let verdict = with_failures(probe.map(|own| ("a", own)).as_slice(), |input, reports| {
                judge_primary(input, reports, counter)
            });
            assert_eq!(verdict, *expected, "{probe:?} {counter:?}");
        }
    }

    #[test]
    fn target_shares_failure_only_if_its_probe_should_pass() {
        let failing = ProbeEvidence { is_failing: true, ..Default::default() };
        let expected =
            ProbeEvidence { history: ProbeHistory { passed_as_standby: true, ..failing.history }, ..failing };
        let is_shared = |failed: &[(&str, ProbeEvidence)]| {
            with_failures(failed, |input, reports| failure_shared_with(input, reports, &hosts("b")).is_some())
        };

        assert!(is_shared(&[("a", failing), ("b", expected)]));
        assert!(!is_shared(&[("a", failing), ("b", failing)]), "it never passes on a standby");
        assert!(!is_shared(&[("b", expected)]), "the primary's host is lost");
    }
}
