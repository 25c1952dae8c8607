//! Forecasts the restart of the primary's own server.

use baton_model::{
    action::Capability,
    forecast::{DataLoss, ForecastOutcome, Recovery},
    runbook::START,
};

use super::{
    ForecastInput, Loss,
    downtime::{self, Downtime},
};

pub(super) fn outcome(loss: &Loss<'_>) -> Option<ForecastOutcome> {
    let ForecastInput { state, group, definition, .. } = loss.input;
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
        ..ForecastOutcome::default()
    })
}
