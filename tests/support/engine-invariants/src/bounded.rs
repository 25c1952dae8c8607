//! Invariant: the replicated state stays within its size limits.

use baton_model::group::{SAMPLED_HOSTS_MAX, STORED_SAMPLE_BYTES_MAX};

use baton_engine::{
    level::FeatureLevel,
    state::{
        DETACH_REASON_BYTES_MAX, ENDED_RUNS_MAX, EVIDENCE_RUNS_MAX, FACTS_MAX, GROUP_HISTORY_MAX, MemberUnavailability,
        REMOVED_MAX, REQUESTS_MAX, REVOKED_MAX, RUN_SUMMARIES_MAX, ReplicatedState, STEP_RESULT_BYTES_MAX,
        notifications::OPEN_ALERTS_MAX, run::HISTORY_MAX,
    },
};

pub(super) fn check(state: &ReplicatedState) -> Vec<String> {
    let mut violations = Vec::new();
    if state.requests.len() > REQUESTS_MAX {
        violations.push(format!("too many stored responses: {}", state.requests.len()));
    }
    for name in state.groups.keys() {
        // Finished repairs have their own limit.
        let ended = state.runs_of(name).filter(|run| run.phase.is_finished() && run.repair.is_none()).count();
        let evidence = if state.level >= FeatureLevel(4) { EVIDENCE_RUNS_MAX } else { 0 };
        if ended > ENDED_RUNS_MAX + evidence {
            violations.push(format!("{name}: too many finished runs: {ended}"));
        }
    }
    for run in state.runs.values().filter(|run| run.history.len() > HISTORY_MAX) {
        violations.push(format!("{}: too many history lines: {}", run.id, run.history.len()));
    }
    for (name, group) in &state.groups {
        if group.record.len() > GROUP_HISTORY_MAX {
            violations.push(format!("{name}: too many history lines: {}", group.record.len()));
        }
        if group.ended.len() > RUN_SUMMARIES_MAX {
            violations.push(format!("{name}: too many run summaries: {}", group.ended.len()));
        }
        if group.facts.len() > FACTS_MAX
            || group.facts.values().any(|fact| fact.to_string().len() > STEP_RESULT_BYTES_MAX)
        {
            violations
                .push(format!("{name}: too many facts ({}), or a fact exceeds the size limit", group.facts.len()));
        }
        let long = |condition: &MemberUnavailability| match condition {
            MemberUnavailability::Detached { because, .. } => because.len() > DETACH_REASON_BYTES_MAX,
            MemberUnavailability::Lost { .. } => false,
        };
        if group.standings.values().any(long) {
            violations.push(format!("{name}: the reason for a detached member exceeds the size limit"));
        }
    }
    for run in state.runs.values() {
        if run.registered.values().any(|value| value.to_string().len() > STEP_RESULT_BYTES_MAX) {
            violations.push(format!("{}: a registered value exceeds the size limit", run.id));
        }
    }
    for (name, group) in &state.groups {
        let stored = group.samples.values().flat_map(|hosts| hosts.values());
        let samples = stored.clone().flat_map(|stored| stored.as_primary.iter().chain([&stored.latest]));
        if stored.count() > SAMPLED_HOSTS_MAX
            || samples.into_iter().any(|sample| sample.data.to_string().len() > STORED_SAMPLE_BYTES_MAX)
        {
            violations.push(format!("{name}: too many samples, or a sample exceeds the size limit"));
        }
    }
    if state.revoked.len() > REVOKED_MAX {
        violations.push(format!("too many revoked identities: {}", state.revoked.len()));
    }
    if let Some(notifications) =
        state.notices.as_ref().filter(|notifications| notifications.noted.len() > OPEN_ALERTS_MAX)
    {
        violations.push(format!("too many alerts: {}", notifications.noted.len()));
    }
    if state.removed.len() > REMOVED_MAX {
        violations.push(format!("too many removed groups: {}", state.removed.len()));
    }
    violations
}
