//! `mysql.stop` and `mysql.end_sessions`: fence a server by `read_only`, by ending its sessions, and by killing it.

use std::{net::IpAddr, time::Duration};

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, process},
    system::{addresses, tcp_sockets},
};
use baton_model::{
    action::{
        mysql::{MySqlEndSessionsParams, MySqlServer, MySqlStopMode, MySqlStopParams},
        process::ProcessSelector,
    },
    database::mysql::MySqlFlavor,
    outcome::{DryRunObservation, Fault},
};
use serde_json::Value;
use tokio::{net::lookup_host, time::timeout};

use super::{
    admin_privilege,
    client::{Client, DEFAULT_PORT, NO_QUERY, Row, ServerError},
    memory_tables::MemoryTables,
    not_previewed, own_address, self_verifying,
    state::is_writable,
};
use crate::MySql;

/// How long running writes may take to finish before their sessions are ended.
const DISCONNECT_AFTER: Duration = Duration::from_millis(500);
/// How long the server may take to become read-only. An ended session must first roll back.
const LOCK_WAIT_SECONDS: u64 = 5;
const FENCE_TIMEOUT: Duration = Duration::from_secs(LOCK_WAIT_SECONDS + 2);

const CLIENT_SESSIONS: &str = "SELECT id FROM information_schema.processlist
    WHERE user NOT IN ('system user', 'event_scheduler', 'unauthenticated user', SUBSTRING_INDEX(USER(), '@', 1))
    AND command != 'Daemon' AND command NOT LIKE 'Binlog Dump%'";

/// Lets a session write on a read-only MySQL server. The agent leaves the variable off until that session ends.
pub(super) const LIFT_SUPER_READ_ONLY: &str = "DO GET_LOCK('baton_fence', 5); SET GLOBAL super_read_only = 0;";
const MYSQL_FENCE: &str = "SELECT @@global.read_only AS value,
    @@global.super_read_only OR IS_USED_LOCK('baton_fence') IS NOT NULL AS binds_admins";
const READ_ONLY: &str = "SELECT @@global.read_only AS value";

/// The clients that can write on a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteAccess {
    AllClients,
    /// Accounts that pass `read_only`, and the callers of their programs.
    Admins,
    Fenced,
}

/// Whether `read_only` is off. False for a server that is down.
pub async fn accepts_writes(server: &MySqlServer, context: &ActionContext) -> Result<bool, Fault> {
    Client::new(server, context).accepts_writes().await
}

impl Client<'_> {
    pub fn may_kill(self) -> bool {
        self.context.policy().check_process(self.flavor().server_program()).is_ok()
    }

    /// False for a server that is down.
    pub async fn accepts_writes(self) -> Result<bool, Fault> {
        match self.query([READ_ONLY]).await {
            Ok([rows]) => Ok(rows.iter().all(|row| is_writable(row.text("value")))),
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => Ok(false),
            Err(fault) => Err(fault),
        }
    }

    async fn read_write_access(self) -> Result<WriteAccess, Fault> {
        let queries = self.flavor().pick([READ_ONLY, "SHOW SLAVE STATUS"], [MYSQL_FENCE, NO_QUERY]);
        let ([variables, channels], is_denied) =
            match self.query_despite(queries, Some(ServerError::PrivilegeDenied)).await {
                Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => return Ok(WriteAccess::Fenced),
                results => results?,
            };
        if variables.iter().all(|row| is_writable(row.text("value"))) {
            return Ok(WriteAccess::AllClients);
        }

        let admins_can_write = match self.flavor() {
            MySqlFlavor::MySql => !variables.iter().all(|row| row.is_on("binds_admins")),
            // On a replica, root could otherwise never repair anything.
            MySqlFlavor::MariaDb => channels.is_empty() && !is_denied && self.needs_suspension().await?,
        };
        Ok(if admins_can_write { WriteAccess::Admins } else { WriteAccess::Fenced })
    }

    /// A planned move must not begin if a program could write after the fence.
    async fn check_programs(self, mode: MySqlStopMode) -> Result<(), Fault> {
        if mode != MySqlStopMode::Wait || self.flavor() == MySqlFlavor::MySql {
            return Ok(());
        }
        let [programs] = match self.query([&admin_privilege::unfenced_program_query()]).await {
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => return Ok(()),
            programs => programs?,
        };
        let Some(program) = programs.first() else { return Ok(()) };

        let (problem, remedy) = self.describe_unfenced_program(program);
        Err(Fault::new(btn::MYSQL_NOT_FENCED, problem, format!("{remedy}, and try again.")))
    }

    async fn end_sessions(self) -> Result<usize, Fault> {
        let [sessions] = self.query([CLIENT_SESSIONS]).await?;
        self.kill_sessions(&sessions).await.map(|()| sessions.len())
    }

    pub async fn kill_sessions(self, sessions: &[Row]) -> Result<(), Fault> {
        if sessions.is_empty() {
            return Ok(());
        }
        let script = String::from_iter(sessions.iter().map(|row| format!("KILL {};", row.number::<u64>("id"))));
        self.execute_despite(&script, ServerError::UnknownThread).await.map(drop)
    }

    /// Returns whether the server was writable. The pending change blocks new writes, so none can replace an ended one.
    pub async fn fence(self, mode: MySqlStopMode) -> Result<bool, Fault> {
        let fence = match (self.read_write_access().await?, self.flavor()) {
            (WriteAccess::Fenced, _) => return Ok(false),
            // It applies to open sessions too, so a replica keeps its readers.
            (WriteAccess::Admins, MySqlFlavor::MySql) => {
                let statement = format!("SET lock_wait_timeout = {LOCK_WAIT_SECONDS}; SET GLOBAL super_read_only = 1");
                return self.execute(&statement).await.map(|()| true);
            }
            (WriteAccess::AllClients, MySqlFlavor::MySql) => "SET GLOBAL super_read_only = 1".to_owned(),
            (_, MySqlFlavor::MariaDb) => format!("SET GLOBAL read_only = 1; {}", admin_privilege::suspend_script()),
        };

        let statement = format!("SET lock_wait_timeout = {LOCK_WAIT_SECONDS}; {fence}");
        let mut change = std::pin::pin!(self.execute(&statement));
        match mode {
            MySqlStopMode::Wait => change.await?,
            MySqlStopMode::Disconnect | MySqlStopMode::Kill => match timeout(DISCONNECT_AFTER, &mut change).await {
                Ok(changed) => changed?,
                Err(_) => drop(tokio::try_join!(change, self.end_sessions())?),
            },
        }

        self.end_sessions().await.map(|_| true)
    }

    pub async fn fence_in_time(self) -> Result<bool, Fault> {
        self.within(FENCE_TIMEOUT, self.fence(MySqlStopMode::Disconnect)).await
    }
}

/// Kills the process that listens at the server's address. After SIGTERM, it would acknowledge the commits that wait for
/// a semi-synchronous replica.
pub async fn kill(server: &MySqlServer, context: &ActionContext) -> Result<String, Fault> {
    let (host, port) = (server.host.as_str(), server.port.unwrap_or(DEFAULT_PORT));
    let program = server.flavor.server_program();
    let not_found = || {
        let message = format!("cannot kill the server: no {program} of this host listens at {host}, port {port}");
        Fault::new(btn::MYSQL_NOT_FENCED, message, "Kill it by hand.")
    };
    if addresses::resolves_to_this_host(host, port).await != Some(true) {
        return Err(not_found());
    }
    let addresses = Vec::from_iter(lookup_host((host, port)).await.map_err(|_| not_found())?.map(|own| own.ip()));

    let selector = ProcessSelector { program: Some(program.to_owned()), arguments_contain: None, user: None };
    let is_at_address = |address: &IpAddr| address.is_unspecified() || addresses.contains(address);
    let mut processes = process::find_matching(&selector).await?.into_iter();
    let process = processes.find(|own| tcp_sockets::listening_addresses(own.pid, port).iter().any(is_at_address));
    let process = process.ok_or_else(not_found)?;

    process::kill_at_once(&process, context.policy()).await?;
    Ok(format!("killed {process}"))
}

#[async_trait]
impl HostAction<MySql> for MySqlStopParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let name = self.server.flavor.name();
        let client = Client::new(&self.server, context);
        own_address::record(&self.server, context);

        Ok(match client.read_write_access().await {
            Ok(WriteAccess::AllClients | WriteAccess::Admins) => {
                own_address::check(&self.server, context).await?;
                client.check_programs(self.mode).await?;
                DryRunObservation::Differs { change: format!("make {name} read-only, and end its sessions") }
            }
            Ok(WriteAccess::Fenced) => DryRunObservation::InPlace { note: format!("{name} is read-only or down") },
            Err(fault) if self.mode != MySqlStopMode::Wait && client.may_kill() => {
                DryRunObservation::CannotTell { why: fault.message }
            }
            Err(fault) => return Err(fault),
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        own_address::check(&self.server, context).await?;

        let name = self.server.flavor.name();
        let client = Client::new(&self.server, context);
        client.check_programs(self.mode).await?;

        // The run's precheck is not enough, because a client may have written since.
        let memory_tables = match context.is_planned_move() {
            true => MemoryTables::check_before_stop(client, &self.disposable_tables).await?,
            false => None,
        };
        let fenced = match self.mode {
            MySqlStopMode::Wait => client.fence(self.mode).await,
            MySqlStopMode::Disconnect | MySqlStopMode::Kill => client.fence_in_time().await,
        };
        if let Some(tables) = memory_tables.filter(|_| fenced.is_ok()) {
            tables.take_inventory().await?.check()?;
        }

        let summary = match fenced {
            Ok(false) => return Ok(ActionSuccess::unchanged(format!("{name} is read-only or down"), Value::Null)),
            Ok(true) => format!("made {name} read-only for all clients"),
            Err(fault) if self.mode == MySqlStopMode::Kill && !context.is_cancelled() => {
                match kill(&self.server, context).await {
                    Ok(killed) => format!("{killed}, because it did not become read-only ({})", fault.message),
                    // The agent's own fence may have killed it.
                    Err(_) if client.accepts_writes().await == Ok(false) => format!("{name} is read-only or down"),
                    Err(denied) => {
                        let message = format!("{}; {}", fault.message, denied.message);
                        return Err(Fault::new(btn::MYSQL_NOT_FENCED, message, denied.remedy).into());
                    }
                }
            }
            Err(fault) => {
                let remedy = "Let the long write or table lock end, and try again.";
                return Err(Fault::new(btn::MYSQL_NOT_FENCED, fault.message, remedy).into());
            }
        };
        Ok(ActionSuccess::changed(summary, Value::Null))
    }

    self_verifying!();
}

#[async_trait]
impl HostAction<MySql> for MySqlEndSessionsParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("end the clients' sessions")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let count = match client.within(FENCE_TIMEOUT, client.end_sessions()).await {
            Err(fault) if fault.code == btn::MYSQL_NOT_RUNNING => 0,
            ended => ended?,
        };
        Ok(ActionSuccess::changed_if(count > 0, format!("ended {count} session(s)"), Value::Null))
    }

    self_verifying!();
}
