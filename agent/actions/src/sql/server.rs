//! A common interface to PostgreSQL and SQL Server for `sql.exec` and `sql.query`. Statements are never translated: the
//! server gets the runbook's text.

use baton_agent_host::action::{ActionContext, ActionFailure};
use baton_agent_postgresql::{postgres::PgSession, sql as postgres};
use baton_agent_sqlserver::{client::SqlServerSession, sql as sqlserver};
use baton_model::{
    action::sql::{Connection, DatabaseKind},
    outcome::Fault,
    time::TimeSpan,
};
use serde_json::Value;

/// A session on PostgreSQL or SQL Server.
pub(super) enum SqlSession {
    Postgres(Box<PgSession>),
    Sqlserver(Box<SqlServerSession>),
}

impl SqlSession {
    pub(super) async fn open(connection: &Connection, context: &ActionContext) -> Result<Self, Fault> {
        Ok(match connection.kind {
            DatabaseKind::Postgres => SqlSession::Postgres(Box::new(postgres::open(connection, context).await?)),
            DatabaseKind::Sqlserver => SqlSession::Sqlserver(Box::new(sqlserver::open(connection, context).await?)),
        })
    }

    pub(super) fn label(&self) -> String {
        match self {
            SqlSession::Postgres(session) => session.label().to_owned(),
            SqlSession::Sqlserver(session) => session.session_label().target.clone(),
        }
    }

    pub(super) async fn rows(&mut self, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
        match self {
            SqlSession::Postgres(session) => postgres::rows(session, sql, params).await,
            SqlSession::Sqlserver(session) => sqlserver::rows(session, sql, params).await,
        }
    }

    /// Runs a query that must not change anything.
    pub(super) async fn query_read_only(&mut self, sql: &str, params: &[Value]) -> Result<Vec<Value>, Fault> {
        match self {
            SqlSession::Postgres(session) => postgres::query_read_only(session, sql, params).await,
            SqlSession::Sqlserver(session) => sqlserver::query_read_only(session, sql, params).await,
        }
    }

    /// Returns the number of affected rows.
    pub(super) async fn execute(&mut self, sql: &str, params: &[Value]) -> Result<u64, Fault> {
        match self {
            SqlSession::Postgres(session) => postgres::execute(session, sql, params).await,
            SqlSession::Sqlserver(session) => sqlserver::execute(session, sql, params).await,
        }
    }

    /// Takes a lock with this key, held until the session closes.
    pub(super) async fn acquire_lock(&mut self, number: i64, within: TimeSpan) -> Result<(), Fault> {
        match self {
            SqlSession::Postgres(session) => postgres::acquire_lock(session, number, within).await,
            SqlSession::Sqlserver(session) => sqlserver::acquire_lock(session, number, within).await,
        }
    }

    pub(super) async fn begin(&mut self, within: TimeSpan) -> Result<(), Fault> {
        match self {
            SqlSession::Postgres(session) => postgres::begin(session, within).await,
            SqlSession::Sqlserver(session) => sqlserver::begin(session, within).await,
        }
    }

    /// Commits the transaction. Fails with `UnknownOutcome` if the connection was lost before the server responded.
    pub(super) async fn commit(&mut self) -> Result<(), ActionFailure> {
        match self {
            SqlSession::Postgres(session) => {
                session.batch("COMMIT").await.map_err(|error| match error.is_uncertain() {
                    true => ActionFailure::UnknownOutcome(error.into()),
                    false => ActionFailure::Failed(error.into()),
                })
            }
            SqlSession::Sqlserver(session) => Ok(session.batch("COMMIT TRANSACTION").await?),
        }
    }
}
