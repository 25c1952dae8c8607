//! Forecasts the restart of the primary's own server.

use baton_model::{
    action::Capability,
    replication::{ReplicationMode, StandbyProblem},
    runbook::START,
};
use baton_status::forecast::{DataLoss, ForecastOutcome, Recovery};

use super::{
    Loss,
    downtime::{self, Downtime},
};

pub(super) fn outcome(loss: &Loss<'_>) -> Option<ForecastOutcome> {
    let Loss { state, group, definition, .. } = loss;
    let name = group.definition.runbooks.keys().find(|name| name.as_str() == START && !loss.is_host_lost)?;
    let starts_server = loss.runbook(name)?.all_actions().any(|(_, own)| own.spec().has(Capability::StartsServer));
    let can_start = group.emergency.is_empty()
        && state.blocking_run(&definition.name).is_none()
        && !group.replication.is_primary_outdated;

    let Downtime { span, timed } = downtime::of_restart(group, name);
    (starts_server && can_start).then(|| ForecastOutcome {
        recovery: Recovery::Manual,
        runbook: Some(name.clone()),
        command: Some(format!("baton run {} {name}", definition.name)),
        data_loss: Some(DataLoss::None),
        downtime: Some(span),
        timed,
        assumes: required_resume(loss),
        ..ForecastOutcome::default()
    })
}

/// A standby does not reconnect while its replay is paused. Names those without which the primary could not commit.
fn required_resume(loss: &Loss<'_>) -> Option<String> {
    let group = loss.group;
    let rule = group.definition.replication.as_ref().map(|rule| &rule.synchronous);
    // The restart removes a paused standby from a managed set, and only a repair adds a standby.
    let repaired = rule.filter(|_| group.has_active_repairs());

    let (mut paused, mut reconnecting) = (Vec::new(), 0);
    for (member, own) in loss.after.observed.replication.iter().filter(|(member, _)| **member != group.primary) {
        let is_synchronous = own.status.mode == Some(ReplicationMode::Synchronous);
        let can_confirm = is_synchronous || repaired.is_some_and(|rule| rule.is_candidate(member));
        match own.problem {
            Some(StandbyProblem::Paused) if is_synchronous => paused.push(member.as_str()),
            None | Some(StandbyProblem::Lagging) if can_confirm => reconnecting += 1,
            _ => {}
        }
    }

    let is_blocked = !paused.is_empty() && rule.is_none_or(|rule| reconnecting < rule.min);
    let command = if rule.is_some() && repaired.is_none() { " and you run adjust-synchronous" } else { "" };
    is_blocked.then(|| format!("WAL replay resumes on {}{command}, or commits stay blocked", paused.join(" and ")))
}
