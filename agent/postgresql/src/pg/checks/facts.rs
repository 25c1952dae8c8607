//! The checks that only read facts, for the coordinators to judge.

use std::sync::Arc;

use baton_model::{
    database::{AsynchronousOverride, PgCrashHistory, PgServerRole, PgServerState},
    outcome::Fault,
    time::Moment,
};

use super::{CheckResult, CheckedServer, Effect};
use crate::pg::{
    listeners::{find_unbound_addresses, read_bound_addresses},
    server::{
        conflict::lasting_conflict,
        databases::{DatabaseSurvey, SurveyDepth},
        recovery_limits::describe_low_limit,
        settings::{read_client_rules, read_settings},
        state::{ASYNCHRONOUS_OVERRIDES_QUERY, read_config_error},
        subscriptions::AsynchronousSubscriptions,
        tablespaces::find_lost_tablespaces,
    },
};

/// Reads the `hot_standby` value for the next start, which may differ from the current one.
const HOT_STANDBY_QUERY: &str = "SELECT CASE WHEN source = 'command line' THEN setting ELSE coalesce(
    (SELECT setting FROM pg_file_settings WHERE lower(name) = 'hot_standby' ORDER BY seqno DESC LIMIT 1), boot_val)
    END !~* '^(off?|f|fa|fal|fals|false|no?|0)$' FROM pg_settings WHERE name = 'hot_standby'";

const START_TIMES_QUERY: &str = "SELECT floor(extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8,
    (SELECT floor(extract(epoch FROM max(backend_start)) * 1000)::int8 FROM pg_stat_get_activity(NULL)
        WHERE backend_type = 'checkpointer')";

/// The result says nothing about a subscription that is created later.
pub(super) async fn read_subscriptions(on: CheckedServer<'_>, vitals: &PgServerState) -> Result<CheckResult, Fault> {
    let found = AsynchronousSubscriptions::read(on.server, on.session).await?;
    let checked = vitals.newest_subscription;

    Ok(Arc::new(move |state| {
        state.checked_subscription = checked;
        state.asynchronous_subscription.clone_from(&found.enabled);
        state.subscriptions_need_update = found.need_update;
    }))
}

pub(super) async fn read_reload_error(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let error = read_config_error(on.session).await?;
    Ok(Arc::new(move |state| state.config_error.clone_from(&error)))
}

pub(super) async fn read_replay_conflict(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let conflict = lasting_conflict(on.session).await?.map(|conflict| conflict.to_string());
    Ok(Arc::new(move |state| state.replay_blocked_by.clone_from(&conflict)))
}

pub(super) async fn read_low_setting(on: CheckedServer<'_>, vitals: &PgServerState) -> Result<CheckResult, Fault> {
    let setting = if vitals.paused { describe_low_limit(on.server, on.session, on.context).await } else { None };
    Ok(Arc::new(move |state| state.low_setting.clone_from(&setting)))
}

/// There is no history while the checkpointer has not started.
pub(super) async fn read_crash_history(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let row = on.session.row(START_TIMES_QUERY, &[]).await?;
    let started = |column: usize| u64::try_from(row.get::<_, Option<i64>>(column)?).ok().map(Moment);
    let times = started(0).zip(started(1));
    let history = times.map(|(postmaster, checkpointer)| PgCrashHistory::new(postmaster, checkpointer));
    Ok(Arc::new(move |state| state.crash_history = history))
}

pub(super) async fn read_asynchronous_override(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let rows = on.session.rows(ASYNCHRONOUS_OVERRIDES_QUERY, &[]).await?;
    let first = rows.first().map(|row| AsynchronousOverride { scope: row.get(0), is_off: row.get(1) });
    Ok(Arc::new(move |state| state.asynchronous_override.clone_from(&first)))
}

pub(super) async fn read_compared_settings(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    // This reads the files, so that the next query sees their changes.
    let hot_standby: bool = on.session.row(HOT_STANDBY_QUERY, &[]).await?.get(0);
    let settings = read_settings(on.session).await?;
    let runs_deleted_binary = on.status.postmaster().is_some_and(|postmaster| postmaster.is_executable_deleted());

    Ok(Arc::new(move |state| {
        state.hot_standby = Some(hot_standby);
        state.pending_restart = Some(settings.pending_restart.clone());
        state.settings = Some(settings.compared.clone());
        state.runs_deleted_binary = runs_deleted_binary;
    }))
}

pub(super) async fn read_compared_rules(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let rules = read_client_rules(on.session).await?;
    Ok(Arc::new(move |state| state.client_rules = Some(rules.clone())))
}

pub(super) async fn read_listeners(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let bound = read_bound_addresses(on.server, on.status, on.context).await;
    let unbound = find_unbound_addresses(&bound, on.session).await?;
    Ok(Arc::new(move |state| {
        state.listens_at.extend(&bound);
        state.unbound_addresses.clone_from(&unbound);
    }))
}

pub(super) async fn read_database_problems(on: CheckedServer<'_>) -> Result<CheckResult, Fault> {
    let databases = DatabaseSurvey::take(SurveyDepth::Background, on.server, on.status, on.session, on.context).await?;
    let (mut problems, closed) = (databases.problems(), databases.describe_closed());
    if let Some(loss) = find_lost_tablespaces(on.server, true, None, on.context).await?.temporary {
        let problem = format!("cannot have temporary tables: {loss}, or create its directory again");
        problems.insert(problem, "postgres".to_owned());
    }

    Ok(Arc::new(move |state| {
        state.database_problems.clone_from(&problems);
        if let Some(closed) = closed.clone().filter(|_| state.role == PgServerRole::Primary) {
            Effect::PartialOutage.record(closed, state);
        }
    }))
}
