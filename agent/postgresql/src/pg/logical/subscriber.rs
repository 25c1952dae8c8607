//! Reads the status of a logical replication subscriber: whether its apply worker is running, how far it has applied,
//! and which tables it has.
//!
//! PostgreSQL restarts a failed apply worker every few seconds, so a missing worker can mean either a conflict or an
//! unreachable publisher. Only a conflict keeps increasing `apply_error_count` (PostgreSQL 15 and later), so the
//! counter is compared with an earlier value. If there is no earlier value, the state is reported as `disconnected`.

use std::{collections::BTreeMap, time::Duration};

use baton_agent_host::action::ActionContext;
use baton_model::{
    action::pg::PgLogicalStateParams,
    replication::{ReplicationMode, ReplicationRole, ReplicationState, ReplicationStatus},
};
use parking_lot::Mutex;

use super::{NEWEST_TABLES_MAX, STREAM};
use crate::postgres::{PgError, PgSession};

/// How long an apply worker must have been running to count as healthy. A worker that is about to fail also looks
/// healthy for a moment.
const WORKER_AGE_MIN: Duration = Duration::from_secs(1);
/// How long an apply worker must have been running to count as healthy after repeated errors, when another failure is
/// likely.
const WORKER_AGE_MIN_AFTER_ERRORS: Duration = Duration::from_secs(5);
/// A subscription counts as broken after this many apply errors with no healthy worker in between. Losing the
/// connection to the publisher causes only one error.
const REPEATED_ERRORS: i64 = 3;
const HISTORIES_MAX: usize = 1024;

/// The apply error history of each subscription, keyed by database and subscription name. It is a process-wide static
/// because each status check is a separate action, which ends before the apply worker retries.
static SUBSCRIPTION_HISTORIES: Mutex<BTreeMap<(String, String), PgSubscriptionBaseline>> = Mutex::new(BTreeMap::new());

/// Queries a subscription and its apply worker. `{errors}` is a placeholder for the error count. Workers without
/// `received_lsn` are excluded: they are still connecting, or are parallel workers.
const SUBSCRIPTION: &str = "
SELECT subenabled, {errors}, (received_lsn - '0/0')::int8, extract(epoch FROM clock_timestamp() - backend_start)::float8
  FROM pg_subscription s
  LEFT JOIN pg_stat_subscription w ON w.subid = s.oid AND w.relid IS NULL AND w.received_lsn IS NOT NULL
  LEFT JOIN pg_stat_activity a ON a.pid = w.pid
 WHERE s.subname = $1::text AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
const ERROR_COUNT: &str = "(SELECT apply_error_count FROM pg_stat_subscription_stats e WHERE e.subid = s.oid)";
/// Counts the failed initial copies of all tables. PostgreSQL retries them forever.
const COPY_ERROR_COUNT: &str = "
SELECT coalesce(max(sync_error_count), 0) FROM pg_stat_subscription_stats e JOIN pg_subscription s ON s.oid = e.subid
 WHERE s.subname = $1::text AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

const TABLES: &str = "
SELECT format('%I.%I', nspname, relname), srsubstate = 'r'
  FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid
  JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
 WHERE subname = $1::text AND relkind IN ('r', 'p') ORDER BY nspname, relname";

/// Reads the record that a runbook keeps in the subscription's comment: `Baton: publisher OID 16500; 16390=0/1A2B,`.
/// It has the publisher's newest OID, and each subscribed table's OID with the LSN of its initial copy, if it had one.
/// The second column lists the tables that were added or copied since.
const RECORD: &str = "
SELECT substring(note FROM '^Baton: publisher OID ([0-9]{1,10});')::int8,
       ARRAY(SELECT format('table %I.%I', nspname, relname) FROM pg_subscription_rel
               JOIN pg_class c ON c.oid = srrelid JOIN pg_namespace n ON n.oid = relnamespace
              WHERE srsubid = s.oid AND strpos(note, format(' %s=%s', srrelid, srsublsn::text || ',')) = 0)
  FROM pg_subscription s, obj_description(s.oid, 'pg_subscription') note
 WHERE s.subname = $1::text AND subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";

struct PgSubscriptionStatus {
    is_enabled: bool,
    apply_errors: i64,
    worker: Option<SubscriptionApplyWorker>,
}

struct SubscriptionApplyWorker {
    /// The publisher's LSN in the last message that the apply worker received. This shows how far the worker has
    /// applied changes, because it reads a message only after applying the previous one. While the publisher is idle,
    /// keepalive messages advance this LSN.
    position: u64,
    /// How long the worker has been running, or `None` if the connection's user may not see its session.
    age: Option<Duration>,
}

/// What earlier status checks saw of a logical replication subscription. PostgreSQL does not keep this information.
struct PgSubscriptionBaseline {
    /// `apply_error_count` when the worker was last healthy, or at the first reading.
    baseline_errors: i64,
    /// The last LSN reported by a healthy apply worker. It is remembered so that a lagging subscriber does not look up
    /// to date once its publisher is down.
    position: Option<u64>,
}

impl PgSubscriptionStatus {
    fn has_worker_older_than(&self, age: Duration) -> bool {
        self.worker.as_ref().is_some_and(|worker| worker.age.is_none_or(|own| own >= age))
    }
}

/// Reads the subscriber's status. Returns `None` if the database does not have the subscription.
pub(super) async fn read_status(
    session: &PgSession,
    params: &PgLogicalStateParams,
    context: &ActionContext,
) -> Result<Option<ReplicationStatus>, PgError> {
    let name = &params.subscription;
    let mut subscription = read_subscription(session, name).await?;
    // If the apply worker has only just started, wait until it has run long enough to count as healthy. Otherwise a
    // simple reconnect would raise an alert. Skip the wait if the task is close to its timeout.
    if let Some(age) = subscription.as_ref().and_then(|subscription| subscription.worker.as_ref()?.age)
        && let Some(remaining) = WORKER_AGE_MIN.checked_sub(age)
        && context.time_left() > 3 * WORKER_AGE_MIN
    {
        if !context.sleep(remaining).await {
            return Err(PgError::Cancelled { what: "wait for the apply worker".to_owned() });
        }
        subscription = read_subscription(session, name).await?;
    }
    let Some(subscription) = subscription else { return Ok(None) };
    let (state, position) = update_history((session.label().to_owned(), name.clone()), &subscription);
    let mut status = ReplicationStatus {
        role: ReplicationRole::Standby,
        state,
        reason: explain_state(state, name),
        mode: Some(ReplicationMode::Asynchronous),
        ..ReplicationStatus::default()
    };
    status.positions.extend(position.map(|position| (STREAM.to_owned(), position)));
    let copy_has_failed = session.is_version_at_least(150_000)
        && session.row(COPY_ERROR_COUNT, &[name]).await?.get::<_, i64>(0) >= REPEATED_ERRORS;
    let failures = if copy_has_failed { ", and copies have failed: the subscriber's log has the error" } else { "" };
    for row in session.rows(TABLES, &[name]).await? {
        let (table, is_ready): (String, bool) = (row.get(0), row.get(1));
        if params.ignore_tables.contains(&table) {
            continue;
        }
        if !is_ready {
            status.not_replicated.push(format!("table {table} (its initial copy is not complete{failures})"));
        }
        status.objects.insert(format!("table {table}"));
    }

    if let Some(record) = session.rows(RECORD, &[name]).await?.first()
        && let Some(newest_oid) = record.get::<_, Option<i64>>(0)
    {
        let copied_later: Vec<String> = record.get(1);
        // With a truncated list, good copies would count as outdated.
        if copied_later.len() <= NEWEST_TABLES_MAX {
            status.copied_up_to = Some(newest_oid.unsigned_abs());
            status.copied_later.extend(copied_later);
        }
    }
    Ok(Some(status))
}

async fn read_subscription(session: &PgSession, name: &str) -> Result<Option<PgSubscriptionStatus>, PgError> {
    let sql =
        SUBSCRIPTION.replace("{errors}", if session.is_version_at_least(150_000) { ERROR_COUNT } else { "NULL::int8" });
    let rows = session.rows(&sql, &[&name]).await?;
    Ok(rows.first().map(|row| PgSubscriptionStatus {
        is_enabled: row.get(0),
        apply_errors: row.get::<_, Option<i64>>(1).unwrap_or_default(),
        worker: row.get::<_, Option<i64>>(2).map(|position| SubscriptionApplyWorker {
            position: position.unsigned_abs(),
            age: row.get::<_, Option<f64>>(3).and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
        }),
    }))
}

/// Updates the subscription's history, and returns its state and last known LSN. A `Broken` state persists even if the
/// publisher goes down, until a worker is healthy or the subscription is disabled.
fn update_history(key: (String, String), subscription: &PgSubscriptionStatus) -> (ReplicationState, Option<u64>) {
    let mut histories = SUBSCRIPTION_HISTORIES.lock();
    if histories.len() >= HISTORIES_MAX && !histories.contains_key(&key) {
        histories.pop_first();
    }
    let errors = subscription.apply_errors;
    let history = histories.entry(key).or_insert(PgSubscriptionBaseline { baseline_errors: errors, position: None });
    let state = classify_subscription(subscription, errors - history.baseline_errors);
    if matches!(state, ReplicationState::Replicating | ReplicationState::Paused) {
        let position = subscription.worker.as_ref().map(|worker| worker.position);
        *history = PgSubscriptionBaseline { baseline_errors: errors, position };
    }
    // Lower the baseline if the error count has dropped, which happens after a crash or a statistics reset.
    history.baseline_errors = history.baseline_errors.min(errors);
    (state, history.position)
}

fn classify_subscription(subscription: &PgSubscriptionStatus, new_errors: i64) -> ReplicationState {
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
