//! Fetches the forecasts that `baton apply` prints.

use std::{collections::BTreeMap, time::Duration};

use baton_model::ids::GroupName;
use baton_status::{
    forecast::LossForecast,
    view::{ApplyResultView, GroupView},
};
use tokio::time::{Instant, sleep};

use crate::{client::CoordinatorClient, command::CliSession, failure::CliError};

/// With more changed groups, the forecasts are left to `baton status`.
const GROUPS_MAX: usize = 10;
/// How long to wait for the first repair of a new group, which turns on synchronous replication.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the forecast of each group that was created or changed.
pub(super) async fn fetch(
    session: &CliSession,
    client: &mut CoordinatorClient,
    applied: &ApplyResultView,
) -> Result<BTreeMap<GroupName, Vec<LossForecast>>, CliError> {
    let changed: Vec<_> = applied.changes.iter().filter(|change| change.change != "unchanged").collect();
    let (mut forecasts, deadline) = (BTreeMap::new(), Instant::now() + SETTLE_TIMEOUT);
    for change in changed.iter().filter(|_| changed.len() <= GROUPS_MAX) {
        match fetch_settled(client, &change.group, deadline).await {
            Ok(view) if view.forecast.is_empty() => {}
            Ok(view) => drop(forecasts.insert(view.name, view.forecast)),
            // The files were applied, so the command has succeeded.
            Err(error) => session.print_message(format!("{}: no forecast: {}", change.group, error.fault))?,
        }
    }
    Ok(forecasts)
}

async fn fetch_settled(
    client: &mut CoordinatorClient,
    name: &GroupName,
    deadline: Instant,
) -> Result<GroupView, CliError> {
    loop {
        let view: GroupView = client.get("group", name.as_str()).await?;
        let is_weaker =
            view.replication.as_ref().is_some_and(|own| own.required_acks < own.configured_acks && !own.disabled);
        if !is_weaker || view.repairs.is_empty() || Instant::now() >= deadline {
            return Ok(view);
        }
        sleep(POLL_INTERVAL).await;
    }
}
