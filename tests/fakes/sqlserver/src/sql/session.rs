//! The client sessions of one instance process: login, current database and transaction. Sessions end with the process,
//! so they are not part of the shared simulation state.

use crate::interface::{SqlLoginRequest, SqlSessionId, SqlValue};
use crate::world::SimulationState;
use crate::world::log::TableChange;
use std::collections::BTreeMap;

/// The lowest session id for user sessions.
pub const FIRST_USER_SPID: SqlSessionId = 51;

#[derive(Debug, Clone, Default)]
pub struct SqlSessionRegistry {
    pub all: BTreeMap<SqlSessionId, SqlClientSession>,
}

#[derive(Debug, Clone)]
pub struct SqlClientSession {
    pub spid: SqlSessionId,
    /// The login name as stored on the server.
    pub user: String,
    pub application: String,
    pub client_host: String,
    pub read_only_intent: bool,
    pub database: String,
    /// The value of the database's `epoch` counter when this session began using the database. If the counter has
    /// changed since, the database has changed role or state, and the session must be closed.
    pub epoch: u64,
    pub connected_at: i64,
    pub last_batch: i64,
    pub running: Option<RunningSqlStatement>,
    pub transaction: Option<OpenTransaction>,
    pub implicit_transactions: bool,
    pub abort_on_error: bool,
    /// Whether the session has run `SET NOCOUNT ON`.
    pub no_count: bool,
    /// Values set with `sp_set_session_context`.
    pub context: BTreeMap<String, SqlValue>,
    pub row_count: i64,
}

#[derive(Debug, Clone)]
pub struct RunningSqlStatement {
    pub command: String,
    pub text: String,
    pub since: i64,
    /// The time at which the statement is expected to finish. It is used to compute the `percent_complete` column.
    pub until: Option<i64>,
}

#[derive(Debug, Clone)]
pub struct OpenTransaction {
    pub count: u32,
    pub since: i64,
    /// Uncommitted changes, keyed by lower-case database name.
    pub changes: BTreeMap<String, Vec<TableChange>>,
    /// Maps each database that the transaction has written to, to its `epoch` counter at the time of the write. The
    /// transaction is aborted if that counter changes, as it does after a role change.
    pub touched: BTreeMap<String, u64>,
}

impl SqlSessionRegistry {
    /// Opens a session with the lowest free session id.
    pub fn open(&mut self, login: &SqlLoginRequest, database: &str, now: i64) -> SqlSessionId {
        let spid = (FIRST_USER_SPID..).find(|spid| !self.all.contains_key(spid)).unwrap_or(SqlSessionId::MAX);
        let session = SqlClientSession {
            spid,
            user: login.user.clone(),
            application: login.application.clone(),
            client_host: login.client_host.clone(),
            read_only_intent: login.read_only_intent,
            database: database.to_owned(),
            epoch: 0,
            connected_at: now,
            last_batch: now,
            running: None,
            transaction: None,
            implicit_transactions: false,
            abort_on_error: false,
            no_count: false,
            context: BTreeMap::new(),
            row_count: 0,
        };
        self.all.insert(spid, session);
        spid
    }

    /// Sessions whose database has changed role or state while they were using it.
    pub fn stale(&self, world: &SimulationState, instance: &str) -> Vec<SqlSessionId> {
        let epoch = |name: &str| world.database(instance, name).map_or(u64::MAX, |database| database.epoch);
        self.all
            .values()
            .filter(|session| {
                epoch(&session.database) != session.epoch
                    || session
                        .transaction
                        .iter()
                        .flat_map(|transaction| &transaction.touched)
                        .any(|(name, entered)| epoch(name) != *entered)
            })
            .map(|session| session.spid)
            .collect()
    }

    /// Returns the ids of the sessions that use `database`, excluding the session `except`.
    pub fn using_database(&self, database: &str, except: Option<SqlSessionId>) -> Vec<SqlSessionId> {
        let lower = database.to_lowercase();
        self.all
            .values()
            .filter(|session| Some(session.spid) != except)
            .filter(|session| {
                session.database.eq_ignore_ascii_case(database)
                    || session.transaction.as_ref().is_some_and(|transaction| transaction.touched.contains_key(&lower))
            })
            .map(|session| session.spid)
            .collect()
    }
}

impl SqlClientSession {
    pub fn in_transaction(&self) -> bool {
        self.transaction.is_some()
    }
}
