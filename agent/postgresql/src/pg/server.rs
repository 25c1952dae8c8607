//! Access to the local PostgreSQL server and its upstream, shared by the actions. Nothing here imports an action.

use std::{path::PathBuf, time::Duration};

use baton_agent_host::action::ActionContext;
use baton_model::{action::pg::PgServer, outcome::Fault};
use serde_json::{Value, json};

use self::missing_socket::MissingSocket;
use crate::{
    postgres::{PgSession, PgSocketLogin},
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

pub mod archive;
pub mod catalog_lock;
pub mod closed_standby;
pub mod conflict;
pub mod conninfo;
pub mod databases;
pub mod init_forks;
pub mod libraries;
pub mod log;
pub mod missing_socket;
pub mod obstacles;
pub mod program;
pub mod progress;
pub mod proof;
pub mod recovery_limits;
pub mod reserved_session;
pub mod settings;
pub mod slots;
pub mod standby_end;
pub mod state;
pub mod subscriptions;
pub mod tablespaces;
pub mod tls_files;
pub mod tls_options;
pub mod torn_record;
pub mod upstream;
pub mod wal_end;
pub mod wal_reader;
pub mod wal_segments;

/// Maximum interval between polls.
pub const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
/// `CREATE DATABASE` waits at most five seconds for the sessions in this database to end.
pub const FALLBACK_DATABASE: &str = "template1";

/// A running server and a session with it.
pub struct ConnectedServer<'a> {
    pub server: LocalPgServer,
    pub status: LocalPgServerStatus,
    pub session: PgSession,
    pub context: &'a ActionContext,
}

impl<'a> ConnectedServer<'a> {
    pub async fn connect(
        server: LocalPgServer,
        status: LocalPgServerStatus,
        context: &'a ActionContext,
    ) -> Result<Self, Fault> {
        let session = open_session(&server, &status, context).await?;
        Ok(Self { server, status, session, context })
    }
}

/// Finds a server on this host, and reads its status from its files and processes.
pub async fn find_and_inspect(
    location: &PgServer,
    context: &ActionContext,
) -> Result<(LocalPgServer, LocalPgServerStatus), Fault> {
    let server = LocalPgServer::find(location, context.lookup_timeout()).await?;
    let status = server.inspect(context.lookup_timeout()).await?;
    Ok((server, status))
}

/// Like [`find_and_inspect`], with [`LocalPgServer::inspect_postmaster`].
pub async fn find_and_inspect_postmaster(
    location: &PgServer,
    context: &ActionContext,
) -> Result<(LocalPgServer, LocalPgServerStatus), Fault> {
    let server = LocalPgServer::find(location, context.lookup_timeout()).await?;
    let status = server.inspect_postmaster(context.lookup_timeout()).await?;
    Ok((server, status))
}

/// Opens a superuser session over the server's Unix socket. If that socket is missing and the login fails, borrows the
/// reserved session.
///
/// A login that fails for another reason may show a hung or damaged server, which an old session would hide.
pub async fn open_session(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<PgSession, Fault> {
    open_session_with(None, server, status, context).await
}

/// Like [`open_session`], but the login and the queries fail with `SQL_BLOCKED` instead of waiting for a lock.
pub async fn open_monitoring_session(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<PgSession, Fault> {
    let opened = tokio::select! {
        opened = open_session_with(Some(catalog_lock::LOCK_TIMEOUT), server, status, context) => opened,
        Ok(fault) = catalog_lock::detect_waiting_login(server, context) => Err(fault),
    };

    // Logins that wait for a lock soon take every connection slot.
    let is_full = opened.as_ref().is_err_and(|fault| fault.code == btn::PG_OUT_OF_RESOURCES);
    if is_full && server.inspect(context.lookup_timeout()).await?.waiting_logins().next().is_some() {
        return Err(catalog_lock::lock_fault(server));
    }
    opened
}

async fn open_session_with(
    lock_timeout: Option<Duration>,
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<PgSession, Fault> {
    let fault = match log_in(lock_timeout, server, status, context).await {
        Err(fault) if fault.code == btn::PG_LOCAL_CONNECTION => fault,
        opened => return opened,
    };
    let Some(missing) = MissingSocket::find(server, status, context).await else { return Err(fault) };
    reserved_session::borrow(server, context).ok_or_else(|| Fault::new(btn::PG_SOCKET_MISSING, missing.to_string(), ""))
}

/// Like [`open_session`], but succeeds only if the postmaster responds.
pub async fn log_in(
    lock_timeout: Option<Duration>,
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<PgSession, Fault> {
    let remedy = format!(
        "If {} does not respond, restart it. If it refuses the login, add the line \"local all {} peer\" to \
         its pg_hba.conf.",
        server.name, server.owner
    );
    let Some(socket) = server.socket_login(status) else {
        let message =
            format!("PostgreSQL server {} is not listening on a Unix socket: {}", server.name, status.describe());
        return Err(Fault::new(
            btn::PG_LOCAL_CONNECTION,
            message,
            "Start the server, and set unix_socket_directories.",
        ));
    };
    let socket = PgSocketLogin { lock_timeout, ..socket };

    catalog_lock::wait_for_earlier_login(server, context).await?;
    match PgSession::open_local(&socket, context.limits()).await {
        Ok(session) => Ok(session),
        Err(error) if error.is_too_many_connections() => reserved_session::borrow(server, context).ok_or_else(|| {
            let message = format!("all connection slots of {} are in use. {}", server.name, obstacles::SLOTS_REMEDY);
            Fault::new(btn::PG_OUT_OF_RESOURCES, message, "")
        }),
        Err(error) if error.is_locked_at_login() => Err(catalog_lock::lock_fault(server)),
        // Damage to the agent's database alone does not concern the clients, and must not keep Baton from serving them.
        Err(error) if error.is_system_failure_at_login() => {
            let fallback = PgSession::open_local_database(&socket, FALLBACK_DATABASE, context.limits()).await;
            fallback.map_err(|other| match other.is_system_failure_at_login() {
                true => {
                    let message = format!("every login fails: {error}");
                    Fault::new(btn::PG_LOGINS_FAIL, message, "Correct that and restart the server, or fail over.")
                }
                false => Fault::new(btn::PG_LOCAL_CONNECTION, error.to_string(), remedy),
            })
        }
        Err(error) => Err(Fault::new(btn::PG_LOCAL_CONNECTION, error.to_string(), remedy)),
    }
}

/// Builds the result data for a server whose WAL ends at the LSN `end`. A later promotion step uses this data to check
/// that no commit is lost; see [`proof::NoDataLossProof`].
pub fn wal_end_json(server: &LocalPgServer, status: &LocalPgServerStatus, role: &str, end: Option<Lsn>) -> Value {
    let timeline = server.timeline(&status.control);
    json!({ "role": role, "system": status.control.system.to_string(), "timeline": timeline, "wal": end.map(|end| end.0) })
}

/// Returns the directory in which the server's host-specific files are saved while `pg_rewind` runs. A retry after an
/// interrupted rewind finds them there.
pub fn saved_files_directory(context: &ActionContext) -> Option<PathBuf> {
    context.run_directory().map(|run| run.join("postgresql"))
}
