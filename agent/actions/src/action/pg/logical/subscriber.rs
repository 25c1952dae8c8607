//! The status of a subscriber: whether its apply worker runs, how far it is, and which tables it has.
//!
//! PostgreSQL restarts a failed apply worker every few seconds, so "no worker" looks the same for a conflict and for an
//! unreachable publisher. Only a conflict keeps raising `apply_error_count` (PostgreSQL 15 and later), and only a
//! comparison with an earlier reading shows that. Without one, the state is `disconnected`.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use baton_model::{
    action::pg::LogicalState,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus},
};

use super::STREAM;
use crate::{
    action::{Context, sql::limits},
    host::postgres::{Error, Session},
};

/// A worker that is about to fail also looks healthy for a moment, so it counts only from this age on.
const WORKER_AGE_MIN: Duration = Duration::from_secs(1);
/// The same after repeated errors, when the next failure is likely.
const WORKER_AGE_MIN_AFTER_ERRORS: Duration = Duration::from_secs(5);
/// Losing the publisher counts as one error. This many without a healthy worker in between mean that it is reachable.
const REPEATED_ERRORS: i64 = 3;
const HISTORIES_MAX: usize = 1024;

/// By database and subscription. It is process-wide because every sample is a new action, and too short to wait for the
/// worker's next attempts.
static HISTORIES: Mutex<BTreeMap<(String, String), History>> = Mutex::new(BTreeMap::new());

/// `{errors}` is the error count. A worker has no `received_lsn` while it connects, and parallel workers never have one.
const SUBSCRIPTION: &str = "
SELECT subenabled, {errors}, (received_lsn - '0/0')::int8, extract(epoch FROM clock_timestamp() - backend_start)::float8
  FROM pg_subscription s
  LEFT JOIN pg_stat_subscription w ON w.subid = s.oid AND w.relid IS NULL AND w.received_lsn IS NOT NULL
  LEFT JOIN pg_stat_activity a ON a.pid = w.pid
 WHERE s.subname = $1::text AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
const ERROR_COUNT: &str = "(SELECT apply_error_count FROM pg_stat_subscription_stats e WHERE e.subid = s.oid)";

const TABLES: &str = "
SELECT format('%I.%I', nspname, relname), srsubstate = 'r'
  FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid
  JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
 WHERE subname = $1::text AND relkind IN ('r', 'p') ORDER BY nspname, relname";

struct Subscription {
    is_enabled: bool,
    apply_errors: i64,
    worker: Option<ApplyWorker>,
}

struct ApplyWorker {
    /// The publisher's position in the last message. The worker reads a message only after applying the previous one,
    /// and keepalives advance the position while the publisher has nothing to send.
    position: u64,
    /// `None` if the connection's user may not see the worker's session.
    age: Option<Duration>,
}

/// What earlier readings of a subscription showed, and the server does not keep.
struct History {
    /// `apply_error_count` when the worker was last healthy, or at the first reading.
    baseline_errors: i64,
    /// The position of the last healthy worker. Without it, a subscriber that was far behind would look up to date as
    /// soon as its publisher died.
    position: Option<u64>,
}

impl Subscription {
    fn has_worker_older_than(&self, age: Duration) -> bool {
        self.worker.as_ref().is_some_and(|worker| worker.age.is_none_or(|own| own >= age))
    }
}

/// `None` if the database does not have the subscription.
pub(super) async fn read_status(
    session: &Session,
    params: &LogicalState,
    context: &Context,
) -> Result<Option<ReplicationStatus>, Error> {
    let name = &params.subscription;
    let mut subscription = read_subscription(session, name).await?;
    // Wait for a new worker if there is time, so that a mere reconnect raises no alert.
    if let Some(age) = subscription.as_ref().and_then(|subscription| subscription.worker.as_ref()?.age)
        && let Some(remaining) = WORKER_AGE_MIN.checked_sub(age)
        && context.time_left() > 3 * WORKER_AGE_MIN
    {
        limits(context).pause("wait for the apply worker", remaining).await?;
        subscription = read_subscription(session, name).await?;
    }
    let Some(subscription) = subscription else { return Ok(None) };
    let (state, position) = track((session.label().to_owned(), name.clone()), &subscription);
    let mut status = ReplicationStatus {
        role: ReplicationRole::Standby,
        state,
        reason: explain_state(state, name),
        mode: Some(ReplicationMode::Asynchronous),
        ..ReplicationStatus::default()
    };
    status.positions.extend(position.map(|position| (STREAM.to_owned(), position)));
    for row in session.rows(TABLES, &[name]).await? {
        let (table, is_ready): (String, bool) = (row.get(0), row.get(1));
        if params.ignore_tables.contains(&table) {
            continue;
        }
        if !is_ready {
            status.not_replicated.push(format!("table {table} (its initial copy is not complete)"));
        }
        status.objects.insert(format!("table {table}"));
    }
    Ok(Some(status))
}

async fn read_subscription(session: &Session, name: &str) -> Result<Option<Subscription>, Error> {
    let sql = SUBSCRIPTION.replace("{errors}", if session.is_since(150_000) { ERROR_COUNT } else { "NULL::int8" });
    let rows = session.rows(&sql, &[&name]).await?;
    Ok(rows.first().map(|row| Subscription {
        is_enabled: row.get(0),
        apply_errors: row.get::<_, Option<i64>>(1).unwrap_or_default(),
        worker: row.get::<_, Option<i64>>(2).map(|position| ApplyWorker {
            position: position.unsigned_abs(),
            age: row.get::<_, Option<f64>>(3).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
        }),
    }))
}

/// Updates the subscription's history, and returns its state and last known position. `Broken` outlasts the publisher:
/// only a healthy worker or disabling the subscription ends it.
fn track(key: (String, String), subscription: &Subscription) -> (ReplicationState, Option<u64>) {
    let mut histories = HISTORIES.lock().unwrap_or_else(PoisonError::into_inner);
    if histories.len() >= HISTORIES_MAX && !histories.contains_key(&key) {
        histories.pop_first();
    }
    let errors = subscription.apply_errors;
    let history = histories.entry(key).or_insert(History { baseline_errors: errors, position: None });
    let state = classify(subscription, errors - history.baseline_errors);
    if matches!(state, ReplicationState::Replicating | ReplicationState::Paused) {
        let position = subscription.worker.as_ref().map(|worker| worker.position);
        *history = History { baseline_errors: errors, position };
    }
    // A crash or a reset of the statistics lowers the count.
    history.baseline_errors = history.baseline_errors.min(errors);
    (state, history.position)
}

fn classify(subscription: &Subscription, new_errors: i64) -> ReplicationState {
    let (age_min, otherwise) = match new_errors >= REPEATED_ERRORS {
        true => (WORKER_AGE_MIN_AFTER_ERRORS, ReplicationState::Broken),
        false => (WORKER_AGE_MIN, ReplicationState::Disconnected),
    };
    if !subscription.is_enabled {
        ReplicationState::Paused
    } else if subscription.has_worker_older_than(age_min) {
        ReplicationState::Replicating
    } else {
        otherwise
    }
}

fn explain_state(state: ReplicationState, name: &str) -> String {
    match state {
        ReplicationState::Paused => format!("subscription {name} is disabled"),
        ReplicationState::Broken => format!(
            "the apply worker of subscription {name} keeps failing, for example on a conflict or a missing column. \
             The subscriber's log has the error"
        ),
        ReplicationState::Disconnected => {
            format!("subscription {name} receives nothing from the publisher. The subscriber's log has the error")
        }
        ReplicationState::Replicating | ReplicationState::Unknown => String::new(),
    }
}
