//! Runs the checks of [`CHECKS`], and adds their findings to a server's state.
//!
//! A check never fails the sample. If it fails or hangs, its last result stands and it is listed as not checked.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use baton_agent_host::action::{ActionContext, check_history::CheckHistory};
use baton_model::{
    database::{PgServerRole, PgServerState},
    outcome::Fault,
};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(super) use self::table::CHECKS;
use super::server::{ConnectedServer, open_monitoring_session};
use crate::{
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

mod facts;
mod table;
#[cfg(all(test, unix))]
mod tests;

const CHECK_TIMEOUT: Duration = Duration::from_millis(1500);
/// Half of a sample's timeout.
const ALL_CHECKS_TIMEOUT: Duration = Duration::from_millis(2500);

/// What follows from a finding. Only lost commits or a failed promotion may refuse a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Warn,
    /// The standby would serve worse. A switchover to it is refused, and a failover prefers another.
    RankLower,
    RefusePromotion,
    /// The server would not start again, so Baton does not stop it to obtain a proof.
    ForbidStop,
    CommitsFail,
    /// Some clients, or a part of the data, are not served.
    PartialOutage,
    ArchiveFails,
}

#[derive(Clone, Copy)]
struct CheckedServer<'a> {
    server: &'a LocalPgServer,
    status: &'a LocalPgServerStatus,
    session: &'a PgSession,
    context: &'a ActionContext,
}

/// Adds a check's result to a state. It is kept, so that it can be applied to later samples too.
type CheckResult = Arc<dyn Fn(&mut PgServerState) + Send + Sync>;

enum CheckMethod {
    /// Describes the problem, if there is one.
    Find(for<'a> fn(CheckedServer<'a>) -> BoxFuture<'a, Result<Option<String>, Fault>>),
    /// Reads facts that the coordinators judge, usually against the primary's. It gets the vital state.
    Read(for<'a> fn(CheckedServer<'a>, &'a PgServerState) -> BoxFuture<'a, Result<CheckResult, Fault>>),
}

pub(super) struct Check {
    /// Completes "Baton has not checked …".
    subject: &'static str,
    /// `None` if the check does not apply to that role.
    on_primary: Option<Effect>,
    on_standby: Option<Effect>,
    /// Whether steps run it too, because they register its result. Clients may be waiting for a step.
    in_steps: bool,
    method: CheckMethod,
}

/// What is known about one start of a server in one role.
#[derive(Default)]
struct ServerHistory {
    identity: Option<(i32, u64, bool)>,
    checks: BTreeMap<&'static str, CheckHistory<CheckResult>>,
}

/// By data directory.
static HISTORIES: Mutex<BTreeMap<PathBuf, ServerHistory>> = Mutex::new(BTreeMap::new());

impl Effect {
    /// The coordinators know the effects, and none of the checks.
    fn record(self, finding: String, state: &mut PgServerState) {
        let first = match self {
            Self::Warn => return state.warnings.push(finding),
            Self::RankLower => return state.drawbacks.push(finding),
            Self::RefusePromotion => &mut state.cannot_take_over,
            Self::ForbidStop => &mut state.start_error,
            Self::CommitsFail => &mut state.cannot_commit,
            Self::PartialOutage => &mut state.unusable_data,
            Self::ArchiveFails => &mut state.archive_failure,
        };
        first.get_or_insert(finding);
    }
}

impl Check {
    async fn run(&self, effect: Effect, on: CheckedServer<'_>, vitals: &PgServerState) -> Result<CheckResult, Fault> {
        match self.method {
            CheckMethod::Read(read) => read(on, vitals).await,
            CheckMethod::Find(find) => {
                let finding = find(on).await?;
                Ok(Arc::new(move |state| finding.iter().for_each(|finding| effect.record(finding.clone(), state))))
            }
        }
    }
}

fn identify_start(status: &LocalPgServerStatus, is_primary: bool) -> Option<(i32, u64, bool)> {
    status.postmaster().map(|own| (own.pid, own.started_ticks, is_primary))
}

fn known_checks(
    server: &LocalPgServer,
    identity: Option<(i32, u64, bool)>,
) -> BTreeMap<&'static str, CheckHistory<CheckResult>> {
    let histories = HISTORIES.lock();
    histories.get(&server.data).filter(|own| own.identity == identity).map(|own| own.checks.clone()).unwrap_or_default()
}

/// Adds the last findings of a server that cannot be queried.
pub(super) fn recall_checks(server: &LocalPgServer, status: &LocalPgServerStatus, state: &mut PgServerState) {
    let known = known_checks(server, identify_start(status, state.role == PgServerRole::Primary));
    CHECKS.iter().filter_map(|check| known.get(check.subject)?.result.as_ref()).for_each(|result| result(state));
}

/// Adds the findings of those `checks` that apply to a running server. `state` has its vital state.
pub(super) async fn run_checks(
    checks: &[Check],
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    session: PgSession,
    context: &ActionContext,
    state: &mut PgServerState,
) {
    let is_primary = state.role == PgServerRole::Primary;
    let identity = identify_start(status, is_primary);
    let mut known = known_checks(server, identity);
    let end = Instant::now() + ALL_CHECKS_TIMEOUT.min(context.time_left() / 2);
    let mut session = Some(session);

    for check in checks.iter().filter(|check| check.in_steps || context.task().is_none()) {
        let Some(effect) = (if is_primary { check.on_primary } else { check.on_standby }) else { continue };
        let history = known.entry(check.subject).or_default();
        let attempt = async {
            // A session is reused only after a success, because a query may still hang in it.
            let own = match session.take() {
                Some(own) => own,
                None => open_monitoring_session(server, status, context).await?,
            };
            let result = check.run(effect, CheckedServer { server, status, session: &own, context }, state).await?;
            session = Some(own);
            Ok(result)
        };
        history.run(CHECK_TIMEOUT.min(end.saturating_duration_since(Instant::now())), attempt).await;

        if let Some(result) = &history.result {
            result(state);
        }
        state.not_checked.extend(history.failure().map(|reason| (check.subject.to_owned(), reason.to_owned())));
    }
    HISTORIES.lock().insert(server.data.clone(), ServerHistory { identity, checks: known });
}

/// Returns why a standby should not be promoted, however well it replicates. Once the primary has stopped, a standby
/// that would merely serve worse is accepted.
pub(super) async fn find_promotion_obstacles(
    standby: &ConnectedServer<'_>,
    has_primary_stopped: bool,
) -> Result<Vec<String>, Fault> {
    let ConnectedServer { server, status, session, context } = standby;
    let mut obstacles = Vec::new();
    for check in CHECKS {
        let applies = check.on_standby == Some(Effect::RefusePromotion)
            || (check.on_standby == Some(Effect::RankLower) && !has_primary_stopped);
        if applies && let CheckMethod::Find(find) = check.method {
            obstacles.extend(find(CheckedServer { server, status, session, context }).await?);
        }
    }
    Ok(obstacles)
}

#[cfg(all(test, unix))]
pub(super) fn forget_checks(data: &std::path::Path) {
    HISTORIES.lock().remove(data);
}
