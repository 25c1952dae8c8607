//! Checks that each database would work on this host: its locale, collation versions and libraries.
//!
//! Each database needs its own session, so the agent keeps the findings, and a sample renews at most one of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use baton_agent_host::action::ActionContext;
use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::libraries;
use crate::{
    postgres::{PgError, PgSession},
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// The shortest time between two background checks of a database. It grows with the number of databases.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_secs(60);
const RECHECK_INTERVAL_PER_DATABASE: Duration = Duration::from_secs(2);
/// An alert should end soon after its cause.
const PROBLEM_RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A sample's size is limited.
const PROBLEMS_MAX: usize = 8;
/// The SQLSTATE classes of errors that a retry would not cure: internal, system, unsupported and invalid value.
const LASTING_ERROR_CLASSES: [&str; 4] = ["XX", "58", "0A", "22"];

/// A session in a template would block its copies. A limit of -2 marks a database whose drop was interrupted.
const DATABASES_QUERY: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
/// A login would wait for such a lock, and keep its connection slot after the agent has given up.
const LOCKED_QUERY: &str = "SELECT ARRAY(SELECT datname::text FROM pg_locks JOIN pg_database d
    ON classid = 'pg_database'::regclass AND objid = d.oid OR database = d.oid AND relation < 16384
    WHERE mode = 'AccessExclusiveLock')";
const LIBRARIES_QUERY: &str = "SELECT ARRAY(SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND prolang = 13)";
const COLLATIONS_QUERY: &str = "SELECT collname::text, collversion, pg_collation_actual_version(oid), false
    FROM pg_collation WHERE oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass)";
const DEFAULT_COLLATION_QUERY: &str =
    "SELECT datcollate::text, datcollversion, pg_database_collation_actual_version(oid), true
    FROM pg_database WHERE datname = current_database()";
/// The first version that records the version of a database's default collation.
const RECORDS_DEFAULT_COLLATION: u32 = 150_000;

/// By data directory and database, with the time of the last attempt.
type KnownDatabases = BTreeMap<PathBuf, BTreeMap<String, (Instant, DatabaseFindings)>>;
static KNOWN: Mutex<KnownDatabases> = Mutex::new(BTreeMap::new());

#[derive(Debug, Clone, Default)]
pub struct DatabaseFindings {
    /// Each completes "database NAME …", and reads the same on every host that has the problem.
    pub problems: Vec<String>,
    pub changed_collations: Vec<ChangedCollation>,
    /// Whether its problem makes every login fail.
    pub is_closed: bool,
}

/// A collation of which this host has another version than the one that the database has recorded.
#[derive(Debug, Clone)]
pub struct ChangedCollation {
    pub name: String,
    pub recorded: String,
    pub actual: String,
    /// Whether it is the database's default, which is not in `pg_collation`.
    pub is_default: bool,
}

/// Which findings to renew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SurveyDepth {
    /// None, because clients may be waiting.
    Known,
    /// The one that is most overdue.
    Background,
    /// The oldest, for about a second.
    Quick,
    Full,
}

/// The findings of each database.
pub struct DatabaseSurvey(pub BTreeMap<String, DatabaseFindings>);

impl DatabaseSurvey {
    /// `session` is one in the database `postgres`.
    pub async fn take(
        depth: SurveyDepth,
        server: &LocalPgServer,
        status: &LocalPgServerStatus,
        session: &PgSession,
        context: &ActionContext,
    ) -> Result<Self, Fault> {
        let known = || KNOWN.lock();
        let mut databases = known().get(&server.data).cloned().unwrap_or_default();
        if let Some(login) = server.socket_login(status).filter(|_| depth != SurveyDepth::Known) {
            let names: BTreeSet<String> =
                session.rows(DATABASES_QUERY, &[]).await?.iter().map(|row| row.get(0)).collect();
            databases.retain(|name, _| names.contains(name));
            let due = select_due(depth, Vec::from_iter(names), &databases);
            let locked: Vec<String> =
                if due.is_empty() { Vec::new() } else { session.row(LOCKED_QUERY, &[]).await?.get(0) };

            let limit = if depth == SurveyDepth::Full { context.time_left() } else { Duration::from_secs(1) };
            let deadline = Instant::now() + limit;
            for name in due.into_iter().take_while(|_| Instant::now() < deadline) {
                let inspected = async {
                    let connected = PgSession::open_local_database(&login, &name, context.limits()).await;
                    inspect(connected, server, session, context).await
                };
                let found = if locked.contains(&name) { None } else { timeout(limit, inspected).await.ok() };
                // Without new findings, the earlier ones stand.
                let found = match found {
                    Some(Err(fault)) if depth != SurveyDepth::Background => return Err(fault),
                    found => found.and_then(Result::ok).flatten(),
                };
                let earlier = databases.remove(&name).map(|(_, findings)| findings);
                databases.insert(name.clone(), (Instant::now(), found.or(earlier).unwrap_or_default()));
            }
            known().insert(server.data.clone(), databases.clone());
        }
        Ok(Self(databases.into_iter().map(|(name, (_, findings))| (name, findings)).collect()))
    }

    /// Returns each problem with the first database that has it.
    pub fn problems(&self) -> BTreeMap<String, String> {
        let mut problems = BTreeMap::new();
        for (database, findings) in self.0.iter().rev() {
            problems.extend(findings.problems.iter().map(|problem| (problem.clone(), database.clone())));
        }
        problems.into_iter().take(PROBLEMS_MAX).collect()
    }

    /// Names a database that no client can log in to, with the remedy.
    pub fn describe_closed(&self) -> Option<String> {
        let (name, _) = self.0.iter().find(|(_, findings)| findings.is_closed)?;
        Some(format!("its database {name} admits no connection. Correct that, or switch over and rebuild the server"))
    }
}

fn select_due(
    depth: SurveyDepth,
    mut names: Vec<String>,
    known: &BTreeMap<String, (Instant, DatabaseFindings)>,
) -> Vec<String> {
    let count = u32::try_from(names.len()).unwrap_or(u32::MAX);
    let interval = RECHECK_INTERVAL_MIN.max(RECHECK_INTERVAL_PER_DATABASE.saturating_mul(count));
    let due_at = |name: &String| {
        let (checked, findings) = known.get(name)?;
        Some(*checked + if findings.problems.is_empty() { interval } else { PROBLEM_RECHECK_INTERVAL })
    };
    names.sort_by_cached_key(due_at);
    if depth == SurveyDepth::Background {
        names.truncate(1);
        names.retain(|name| due_at(name).is_none_or(|due| due <= Instant::now()));
    }
    names
}

/// Returns `None` if the database cannot be examined now. `session` is one in the database `postgres`.
pub async fn inspect(
    connected: Result<PgSession, PgError>,
    server: &LocalPgServer,
    session: &PgSession,
    context: &ActionContext,
) -> Result<Option<DatabaseFindings>, Fault> {
    let (mut findings, used) = match async { read_catalog(&connected?).await }.await {
        Ok(read) => read,
        Err(error) => {
            let problems = describe_lasting(&error).map(|reason| vec![format!("cannot be used: {reason}")]);
            let is_closed = matches!(error, PgError::Connect { .. });
            return Ok(problems.map(|problems| DatabaseFindings {
                problems,
                is_closed,
                ..DatabaseFindings::default()
            }));
        }
    };
    let unusable = libraries::find_unusable(used, server, session, context).await?;
    findings.problems.extend(unusable.iter().map(|library| format!("needs the library {library}")));
    Ok(Some(findings))
}

/// Also returns the libraries that the database's functions are in.
async fn read_catalog(session: &PgSession) -> Result<(DatabaseFindings, Vec<String>), PgError> {
    let libraries = session.row(LIBRARIES_QUERY, &[]).await?.get(0);
    let mut collations = session.rows(COLLATIONS_QUERY, &[]).await?;
    if session.is_version_at_least(RECORDS_DEFAULT_COLLATION) {
        collations.extend(session.rows(DEFAULT_COLLATION_QUERY, &[]).await?);
    }

    let changed_collations = Vec::from_iter(collations.iter().filter_map(|row| {
        let (recorded, actual) = (row.get::<_, Option<String>>(1)?, row.get::<_, Option<String>>(2)?);
        (recorded != actual).then(|| ChangedCollation { name: row.get(0), recorded, actual, is_default: row.get(3) })
    }));
    let problems = Vec::from_iter(changed_collations.iter().map(|ChangedCollation { name, recorded, actual, .. }| {
        format!(
            "was sorted by version {recorded} of the collation {name}, but the host has {actual}, so its indexes may \
             be wrong"
        )
    }));
    Ok((DatabaseFindings { problems, changed_collations, is_closed: false }, libraries))
}

fn describe_lasting(error: &PgError) -> Option<String> {
    let (state, reason) = match error {
        PgError::Connect { state: Some(state), reason, .. } => (state, reason.split("; hint: ").next()?),
        PgError::Statement { error, .. } => (error.code(), error.message()),
        _ => return None,
    };
    LASTING_ERROR_CLASSES.iter().any(|class| state.code().starts_with(class)).then(|| reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn background_checks_of_many_databases_are_spread_out() {
        let names = Vec::from_iter((0..500).map(|number| format!("db{number}")));
        let mut known = BTreeMap::new();
        let mut checks = 0;
        for _second in 0..1000 {
            let due = select_due(SurveyDepth::Background, names.clone(), &known);
            assert!(due.len() <= 1);
            checks += due.len();
            known.extend(due.into_iter().map(|name| (name, (Instant::now(), DatabaseFindings::default()))));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!((known.len(), checks), (500, 500));
    }
}
