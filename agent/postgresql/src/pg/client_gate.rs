//! Closes a running primary to its clients, and reopens it.
//!
//! A closed server is read-only by default, which sends clients with `target_session_attrs` to their next host. Every
//! client's session is ended, so that a commit that waits for a standby is never acknowledged. The setting is in a file
//! only until the server has loaded it, so no restart, rewind or base backup inherits it.
//!
//! The *keeper* (`client_gate/keeper.sql`) is a statement that runs in the server meanwhile. If the agent dies, it keeps
//! the server closed until the standbys return, and then reopens it.
//!
//! A client can override the default. Refusing logins would keep it out, but libpq tries no other host after a `FATAL`.
//! A lock on a catalog that logins need makes clients hang. It would also reach a standby through the WAL, and keep the
//! agent there from logging in for the failover. So the keeper reports such a write, and the agent stops the server.

use std::time::{Duration, SystemTime};

use baton_agent_host::{
    runner::ActionRunner,
    system::blocking::{self, BlockingCallHandle},
};
use baton_model::outcome::Fault;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{CommitTester, replica::quorum::read_setting};
use crate::{postgres::PgSession, postmaster::LocalPgServer};

const TIMEOUT: Duration = Duration::from_secs(2);
const RELOAD_TIMEOUT: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The keeper's `application_name` ends in 1 once it has noticed a client's write.
const KEEPERS: &str = "pg_stat_activity WHERE application_name ~ '^baton gate [01]$' AND usename = session_user";
/// An administrator can still open `psql` on the server's host. PostgreSQL 18 lists a login before it has a name.
const CLIENTS: &str = "pg_stat_activity WHERE backend_type = 'client backend' \
    AND state IS DISTINCT FROM 'starting' AND application_name !~ '^baton( gate [01])?$' \
    AND NOT (application_name = 'psql' AND client_port = -1 AND usename = session_user \
        AND backend_start > coalesce((SELECT min(backend_start) FROM {keepers}), 'infinity'))";
const KEEPER: &str = include_str!("client_gate/keeper.sql");
const PREPARE_KEEPER: &str = "SELECT set_config(name, value, false) FROM (
    SELECT name, '0' FROM pg_settings
        WHERE name IN ('statement_timeout', 'transaction_timeout', 'client_connection_check_interval')
    UNION ALL VALUES ('client_min_messages', 'error'), ('synchronous_commit', 'local'),
        ('application_name', 'baton gate 0'), ('baton.agent_pid', $1), ('baton.required_acks', $2), ('baton.delay', $3)
) AS settings (name, value)";
/// A crash of any backend ends the keeper, but the postmaster keeps the setting.
const IS_LEFT_READ_ONLY: &str = "SELECT setting = 'on' AND source = 'configuration file' AND NOT EXISTS ( \
    SELECT FROM pg_file_settings AS file WHERE file.sourcefile = own.sourcefile \
        AND CASE WHEN lower(file.name) = own.name AND applied THEN file.setting::bool END) \
    FROM pg_settings AS own WHERE name = 'default_transaction_read_only'";

fn expand(sql: &str) -> String {
    sql.replace("{clients}", CLIENTS).replace("{keepers}", KEEPERS)
}

async fn has_keeper(session: &PgSession) -> Result<bool, Fault> {
    Ok(session.row(&expand("SELECT EXISTS (SELECT FROM {keepers})"), &[]).await?.get(0))
}

/// Whether this agent or an earlier one has closed the server.
pub(super) async fn is_closed(session: &PgSession) -> Result<bool, Fault> {
    Ok(has_keeper(session).await? || session.row(IS_LEFT_READ_ONLY, &[]).await?.get::<_, bool>(0))
}

/// Both [`Self::close`] and [`Self::open`] must be repeated for as long as that state is wanted.
pub struct ClientGate {
    tester: CommitTester,
    runner: ActionRunner,
    keeper: Option<JoinHandle<Result<(), Fault>>>,
    /// When the server loaded the setting. Any later reload drops it.
    loaded_at: Option<SystemTime>,
    /// False at first, because an earlier agent may have closed the server.
    is_open: bool,
}

impl ClientGate {
    pub fn new(tester: &CommitTester, runner: ActionRunner) -> Self {
        Self { tester: tester.renewed(&runner, TIMEOUT), runner, keeper: None, loaded_at: None, is_open: false }
    }

    fn session(&self) -> PgSession {
        self.tester.renewed(&self.runner, TIMEOUT).session
    }

    /// Closes the server. Sessions end after twice `tick` even if it has not become read-only by then. Returns
    /// whether a client has written since.
    pub async fn close(&mut self, tick: Duration) -> Result<bool, Fault> {
        self.is_open = false;
        let session = self.session();
        let query =
            expand("SELECT pg_conf_load_time(), (SELECT bool_or(application_name = 'baton gate 1') FROM {keepers})");
        let row = session.row(&query, &[]).await?;
        let (loaded_at, is_bypassed): (SystemTime, Option<bool>) = (row.get(0), row.get(1));

        // Without a free connection slot, the keeper can start only after the sessions have ended.
        let last_keeper = self.take_ended_keeper().await;
        if is_bypassed.is_none() && self.keeper.is_none() {
            self.start_keeper(&session, tick * 2).await?;
            // Only the keeper reopens the server if the agent dies.
            let started = Instant::now();
            while started.elapsed() < tick && !has_keeper(&session).await? {
                sleep(POLL_INTERVAL).await;
            }
        }

        let is_read_only = self.loaded_at == Some(loaded_at);
        let made_read_only = if is_read_only { Ok(()) } else { self.make_read_only(&session, loaded_at).await };
        if !is_read_only || is_bypassed.is_none() {
            self.session().batch(&expand("SELECT pg_terminate_backend(pid) FROM {clients}")).await?;
        }
        if !is_read_only {
            self.edit_settings(LocalPgServer::remove_temporary_settings).await?;
        }
        made_read_only.and(last_keeper).map(|()| is_bypassed == Some(true))
    }

    /// Reopens the server, if this agent or an earlier one has closed it.
    pub async fn open(&mut self) -> Result<(), Fault> {
        if self.is_open {
            return Ok(());
        }
        // Its error is the termination below. One that is still logging in is found by the next call.
        self.keeper.take_if(|keeper| keeper.is_finished());
        self.edit_settings(LocalPgServer::remove_temporary_settings).await?;

        let session = self.session();
        if self.loaded_at.is_some() || is_closed(&session).await? {
            session.batch(&expand("SELECT pg_reload_conf(); SELECT pg_terminate_backend(pid) FROM {keepers}")).await?;
            tracing::info!(server = self.tester.server.name, "reopened the primary to clients");
        }
        self.loaded_at = None;
        self.is_open = self.keeper.is_none();
        Ok(())
    }

    async fn take_ended_keeper(&mut self) -> Result<(), Fault> {
        let Some(keeper) = self.keeper.take_if(|keeper| keeper.is_finished()) else { return Ok(()) };
        keeper.await.unwrap_or_else(|error| Err(closing_fault(&self.tester.server, &error.to_string())))
    }

    async fn start_keeper(&mut self, session: &PgSession, delay: Duration) -> Result<(), Fault> {
        let agent_pid = session.backend_pid().await?.to_string();
        let required_acks = read_setting(session).await?.quorum().required_acks.max(1).to_string();
        let delay = delay.as_secs_f64().to_string();
        let limits = self.runner.context(TIMEOUT).limits().clone();
        let login = self.tester.login.clone();
        let login = login.ok_or_else(|| closing_fault(&self.tester.server, "it is not listening on a Unix socket"))?;

        self.keeper = Some(tokio::spawn(async move {
            let session = PgSession::open_local(&login, &limits).await?;
            session.rows(PREPARE_KEEPER, &[&agent_pid, &required_acks, &delay]).await?;
            Ok(session.batch_unattended(&expand(KEEPER)).await?)
        }));
        Ok(())
    }

    /// The postmaster reloads before it signals the backends, so a reload of this session holds for every new one.
    async fn make_read_only(&mut self, session: &PgSession, loaded_before: SystemTime) -> Result<(), Fault> {
        self.edit_settings(|server| {
            // The keeper would take an ANALYZE for a client's write.
            server.add_temporary_setting("autovacuum", "off")?;
            server.add_temporary_setting("default_transaction_read_only", "on")
        })
        .await?;
        session.batch("SELECT pg_reload_conf()").await?;

        let started = Instant::now();
        while started.elapsed() < RELOAD_TIMEOUT {
            let loaded_at: SystemTime = session.row("SELECT pg_conf_load_time()", &[]).await?.get(0);
            if loaded_at != loaded_before {
                self.loaded_at = Some(loaded_at);
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(closing_fault(&self.tester.server, "it has not reloaded default_transaction_read_only"))
    }

    async fn edit_settings(&self, edit: fn(&LocalPgServer) -> Result<(), Fault>) -> Result<(), Fault> {
        let server = self.tester.server.clone();
        let edit = move |call: &BlockingCallHandle| {
            call.enter(&server.data).map_err(|error| server.file_access_fault(&error))?;
            edit(&server)
        };
        blocking::run_blocking_call(TIMEOUT, edit).await?
    }
}

fn closing_fault(server: &LocalPgServer, cause: &str) -> Fault {
    let message = format!("cannot close {} to clients: {cause}", server.name);
    Fault::new(btn::PG_LOCAL_CONNECTION, message, "Check the PostgreSQL log.")
}
