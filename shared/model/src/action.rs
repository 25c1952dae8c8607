//! The catalogue of actions that a runbook can run on a host, and their parameters. One file per action family.
//!
//! Coordinator and agent both build an [`Action`] by parsing its name and parameters, so the agent understands
//! everything that the planner accepted.

use schemars::{Schema, schema_for};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::time::TimeSpan;

pub mod dns;
pub mod exec;
pub mod file;
pub mod host;
pub mod http;
pub mod mssql;
pub mod pg;
pub mod process;
pub mod service;
pub mod slony;
pub mod sql;
pub mod virtual_ip;
pub mod wait;
pub mod wait_log;
mod validate;
mod coerce;

pub(crate) use coerce::coerce_scalars;
pub use coerce::schema_alternatives;
pub use validate::InvalidActionParams;
pub(crate) use validate::is_absolute;

macro_rules! actions {
    ($($variant:ident($type:ty) = $name:literal, $timeout:expr, $effect:ident, $changes:literal;)*) => {
        /// An action and its parameters, with all values resolved except secrets.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Action {
            $(#[doc = $changes] $variant($type),)*
        }

        impl Action {
            /// Parses without type coercion. The error names the unknown key or wrong type.
            fn strict(name: &str, params: &Value) -> Result<Self, ActionError> {
                match name {
                    $($name => serde_json::from_value(params.clone()).map(Action::$variant)
                        .map_err(|error| ActionError::Params { action: name.to_owned(), error: error.to_string() }),)*
                    _ => Err(ActionError::Unknown(name.to_owned())),
                }
            }
            /// The action's name, e.g. `service.stop`.
            pub fn name(&self) -> &'static str {
                match self { $(Action::$variant(_) => $name,)* }
            }
        }

        /// All available actions, in documentation order.
        pub fn catalogue() -> Vec<ActionCatalogueEntry> {
            vec![$(ActionCatalogueEntry { name: $name, changes: $changes, timeout: $timeout, effect: ActionEffect::$effect, schema: schema_for!($type) },)*]
        }
    };
}

impl Action {
    /// Parses the parameters. The error names the unknown key or wrong type. Numbers and booleans are accepted where a
    /// string is expected.
    pub fn parse(name: &str, params: &Value) -> Result<Self, ActionError> {
        Self::strict(name, params)
            .or_else(|error| Self::strict(name, &coerce_to_strings(name, params)).map_err(|_| error))
    }

    /// Normalizes the parameters to a form that all agent versions can parse.
    pub fn normalize_params(name: &str, params: Value) -> Result<Value, ActionError> {
        let Err(error) = Self::strict(name, &params) else { return Ok(params) };
        let params = coerce_to_strings(name, &params);
        Self::strict(name, &params).map(|_| params).map_err(|_| error)
    }
}

fn coerce_to_strings(name: &str, params: &Value) -> Value {
    let entry = crate::schema::actions().iter().find(|entry| entry.name == name);
    entry.map_or(Value::Null, |entry| coerce_scalars(entry.schema.as_value(), entry.schema.as_value(), params))
}

#[derive(Debug, Clone)]
pub struct ActionCatalogueEntry {
    pub name: &'static str,
    /// One-sentence description of what the action changes.
    pub changes: &'static str,
    /// Default timeout, used if the step sets no `timeout`.
    pub timeout: TimeSpan,
    pub effect: ActionEffect,
    pub schema: Schema,
}

/// Whether an action can change the host or is read-only. Only read-only actions may be used to poll replication status
/// or to compare host configurations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionEffect {
    ReadOnly,
    Mutating,
}

/// An unknown action or invalid action parameters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ActionError {
    #[error("unknown action {0:?}")]
    Unknown(String),
    #[error("{action}: {error}")]
    Params { action: String, error: String },
}

const MINUTE: TimeSpan = TimeSpan::from_secs(60);

actions! {
    ServiceStart(service::ServiceStartParams) = "service.start", TimeSpan::from_secs(300), Mutating, "Starts a service and waits until it is running and, if `ready` is set, ready.";
    ServiceStop(service::ServiceStopParams) = "service.stop", TimeSpan::from_secs(300), Mutating, "Stops a service and waits until it has stopped.";
    ServiceRestart(service::ServiceRestartParams) = "service.restart", TimeSpan::from_secs(300), Mutating, "Restarts a service. The effect cannot be checked, so it is never repeated after a crash.";
    ServiceReload(service::ServiceReloadParams) = "service.reload", TimeSpan::from_secs(300), Mutating, "Makes a running service reread its configuration and, if `ready` is set, waits until it is ready.";
    ServiceRunning(service::ServiceRunningParams) = "service.running", MINUTE, ReadOnly, "Changes nothing: fails unless the service is running.";
    ServiceStopped(service::ServiceStoppedParams) = "service.stopped", MINUTE, ReadOnly, "Changes nothing: fails unless the service is stopped.";
    ProcessStop(process::ProcessStopParams) = "process.stop", MINUTE, Mutating, "Stops processes with SIGTERM, then SIGKILL after a grace period, and waits until they exit. Stops their watchdogs first.";
    ProcessRunning(process::ProcessRunningParams) = "process.running", MINUTE, ReadOnly, "Changes nothing: fails unless a matching process is running (or unless none is).";
    HostRoom(host::HostResourcesParams) = "host.room", MINUTE, ReadOnly, "Changes nothing: fails unless free disk space, free memory and load are within the given limits.";
    NetVirtualIp(virtual_ip::VirtualIpParams) = "net.virtual_ip", MINUTE, Mutating, "Assigns a virtual IP address and announces it, unless another machine has it. With `absent`, removes it.";
    DnsRecord(dns::DnsRecordParams) = "dns.record", MINUTE, Mutating, "Sets the DNS records of one name and type with a signed dynamic update.";
    FileProperties(file::FilePropertiesParams) = "file.properties", MINUTE, Mutating, "Edits keys in a .properties file, preserving comments, order, spacing and line endings.";
    FileEdit(file::edit::FileEditParams) = "file.edit", MINUTE, Mutating, "Edits values in a JSON, YAML, XML or INI file, preserving the rest of the file.";
    FileLine(file::FileLineParams) = "file.line", MINUTE, Mutating, "Ensures that a line is present in, or absent from, a text file.";
    FileReplace(file::FileReplaceParams) = "file.replace", MINUTE, Mutating, "Replaces text in a file.";
    FileTemplate(file::FileTemplateParams) = "file.template", MINUTE, Mutating, "Writes a whole file.";
    FileCopy(file::FileCopyParams) = "file.copy", MINUTE, Mutating, "Copies a file on the host.";
    FileBackup(file::FileBackupParams) = "file.backup", MINUTE, Mutating, "Saves a backup copy of a file for this run.";
    FileRestore(file::FileRestoreParams) = "file.restore", MINUTE, Mutating, "Restores a file that an earlier step of this run replaced. Use it to undo file actions.";
    FileDigest(file::FileDigestParams) = "file.digest", MINUTE, ReadOnly, "Changes nothing: reports a checksum for each file.";
    ExecRun(exec::ExecRunParams) = "exec.run", TimeSpan::from_secs(600), Mutating, "Runs a command. Set `creates` or `unless`, otherwise its outcome is unknown after a crash.";
    ExecCheck(exec::ExecCheckParams) = "exec.check", MINUTE, ReadOnly, "Changes nothing: runs a read-only command and fails unless its result is as expected.";
    ExecPowershell(exec::ExecPowershellParams) = "exec.powershell", TimeSpan::from_secs(600), Mutating, "Runs a PowerShell cmdlet, passing its parameters as data. Set `get` and `expect` so that its effect \
     can be checked.";
    HttpRequest(http::HttpRequestParams) = "http.request", MINUTE, Mutating, "Sends an HTTP request. Set `unless` or `repeatable`, otherwise its outcome is unknown after a crash.";
    SqlExec(sql::SqlExecParams) = "sql.exec", MINUTE, Mutating, "Executes statements with bound parameters, in one transaction.";
    SqlQuery(sql::SqlQueryParams) = "sql.query", MINUTE, ReadOnly, "Changes nothing: runs a query and checks its rows against `expect`.";
    SlonyState(slony::SlonyStateParams) = "slony.state", MINUTE, ReadOnly, "Changes nothing: reads origin, sets, subscriptions, triggers and lag of each database.";
    SlonyEvidence(slony::SlonyEvidenceParams) = "slony.evidence", MINUTE, Mutating, "Records the last origin events that this node applied, before later steps destroy that state.";
    SlonyAdvanceSequences(slony::SlonyAdvanceSequencesParams) = "slony.advance_sequences", MINUTE, Mutating, "Advances replicated sequences, so that rows recovered later keep their keys.";
    SlonyDrop(slony::SlonyDropParams) = "slony.drop", TimeSpan::from_secs(120), Mutating, "Drops the replication schema. Idempotent.";
    SlonyCopy(slony::SlonyCopyParams) = "slony.copy", TimeSpan::from_secs(3600), Mutating, "Replaces databases with those of a still readable old origin: dumps, restores in one transaction, and compares row by row.";
    SlonyStart(slony::SlonyStartParams) = "slony.start", TimeSpan::from_secs(120), Mutating, "Starts the slon daemons that are not running.";
    SlonyStop(slony::SlonyStopParams) = "slony.stop", TimeSpan::from_secs(120), Mutating, "Stops all slon daemons, after stopping the watchdogs that restart them.";
    SlonyInit(slony::SlonyInitParams) = "slony.init", TimeSpan::from_secs(300), Mutating, "Initialises the cluster with the new origin as node 1 and one set of all tables and sequences.";
    SlonyJoin(slony::SlonyJoinParams) = "slony.join", TimeSpan::from_secs(300), Mutating, "Adds a second node and the paths between the two nodes.";
    SlonySubscribe(slony::SlonySubscribeParams) = "slony.subscribe", TimeSpan::from_secs(900), Mutating, "Subscribes the second node, replacing its data with the origin's. Refused unless the origin is the \
     group's recorded primary.";
    SlonyCaughtUp(slony::SlonyCaughtUpParams) = "slony.caught_up", TimeSpan::from_secs(300), Mutating, "Waits until the subscriber has confirmed all of the origin's events.";
    SlonyMoveSet(slony::SlonyMoveSetParams) = "slony.move_set", TimeSpan::from_secs(300), Mutating, "Moves the origin with LOCK SET and MOVE SET, without data loss.";
    SlonyFailover(slony::SlonyFailoverParams) = "slony.failover", TimeSpan::from_secs(300), Mutating, "Runs Slony's FAILOVER to a subscriber.";
    SlonyOrigin(slony::SlonyOriginParams) = "slony.origin", MINUTE, ReadOnly, "Changes nothing: fails unless the node is (or is not) origin of the set.";
    SlonyVerify(slony::SlonyVerifyParams) = "slony.verify", TimeSpan::from_secs(300), Mutating, "Verifies replication: checks tables and sequences against the catalogue, triggers and the active \
     subscription, and replicates a test row.";
    SlonyLostRows(slony::SlonyLostRowsParams) = "slony.lost_rows", TimeSpan::from_secs(300), Mutating, "Lists the rows on the old origin that never reached the new one, and saves them as SQL and CSV.";
    PgState(pg::PgStateParams) = "pg.state", MINUTE, ReadOnly, "Changes nothing: reports a PostgreSQL server's role, WAL position and standbys.";
    PgReady(pg::PgReadyParams) = "pg.ready", MINUTE, ReadOnly, "Changes nothing: fails unless the standby is ready for promotion; with `proof`, waits until it has the \
     required WAL.";
    PgStop(pg::PgStopParams) = "pg.stop", MINUTE, Mutating, "Stops a primary once its standbys have received all WAL. A standby is left running.";
    PgStart(pg::PgStartParams) = "pg.start", MINUTE, Mutating, "Starts a server as a primary or as a read-only standby.";
    PgPromote(pg::PgPromoteParams) = "pg.promote", MINUTE, Mutating, "Promotes a standby. Refused without proof that no acknowledged commit is missing.";
    PgForcePromote(pg::PgForcePromoteParams) = "pg.force_promote", MINUTE, Mutating, "Promotes a standby even if commits may be lost. Requires a forced runbook and an operator's acceptance of data loss.";
    PgFollow(pg::PgFollowParams) = "pg.follow", MINUTE, Mutating, "Configures a server as a standby of another and waits until it is streaming.";
    PgSynchronous(pg::PgSynchronousParams) = "pg.synchronous", MINUTE, Mutating, "Enables synchronous replication to the named standbys.";
    PgLogicalState(pg::PgLogicalStateParams) = "pg.logical.state", MINUTE, ReadOnly, "Changes nothing: reports the logical replication status of a publisher or subscriber.";
    MssqlAgSynchronized(mssql::AgSynchronizedParams) = "mssql.ag.synchronized", TimeSpan::from_secs(900), ReadOnly, "Changes nothing: fails (or waits) unless every database of the replica is synchronized and ready for failover.";
    MssqlAgRole(mssql::AgRoleParams) = "mssql.ag.role", TimeSpan::from_secs(120), ReadOnly, "Changes nothing: queries the role, health and databases of every replica. Fails if there are two primaries.";
    MssqlAgSample(mssql::AgSampleParams) = "mssql.ag.sample", TimeSpan::from_secs(30), ReadOnly, "Changes nothing: reads what the replica has hardened and committed, for a later data-loss estimate.";
    MssqlAgFailover(mssql::AgFailoverParams) = "mssql.ag.failover", TimeSpan::from_secs(600), Mutating, "Fails over to the instance without data loss, using the method for the group's cluster type. Never \
     forces a failover that could lose data.";
    MssqlAgForceFailover(mssql::AgForceFailoverParams) = "mssql.ag.force_failover", TimeSpan::from_secs(600), Mutating, "Fails over to the instance even if data may be lost. Requires a forced runbook and an operator's \
     acceptance of data loss.";
    MssqlAgResume(mssql::AgResumeParams) = "mssql.ag.resume", TimeSpan::from_secs(300), Mutating, "Resumes data movement for the instance's databases, after reporting which changes will be discarded.";
    MssqlAgSuspend(mssql::AgSuspendParams) = "mssql.ag.suspend", TimeSpan::from_secs(300), Mutating, "Suspends data movement for the instance's databases.";
    MssqlAgSetMode(mssql::AgSetModeParams) = "mssql.ag.set_mode", TimeSpan::from_secs(300), Mutating, "Sets a replica's availability and failover mode. Connect to the primary.";
    MssqlAgAdd(mssql::AgAddParams) = "mssql.ag.add", TimeSpan::from_secs(300), Mutating, "Adds a database to the availability group. Connect to the primary.";
    MssqlAgJoin(mssql::AgJoinParams) = "mssql.ag.join", TimeSpan::from_secs(300), Mutating, "Joins a restored database to the availability group.";
    MssqlAgLeave(mssql::AgLeaveParams) = "mssql.ag.leave", TimeSpan::from_secs(300), Mutating, "Removes the instance's secondary database from the availability group.";
    MssqlBackup(mssql::MssqlBackupParams) = "mssql.backup", TimeSpan::from_secs(4 * 3600), Mutating, "Backs up a database and verifies the file.";
    MssqlRestore(mssql::MssqlRestoreParams) = "mssql.restore", TimeSpan::from_secs(4 * 3600), Mutating, "Restores a database from a full backup and log backups, after verifying the log chain.";
    MssqlKillConnections(mssql::KillConnectionsParams) = "mssql.kill_connections", TimeSpan::from_secs(120), Mutating, "Kills all sessions of a database, repeating until none is left.";
    MssqlLogShippingState(mssql::LogShippingStateParams) = "mssql.log_shipping.state", MINUTE, ReadOnly, "Changes nothing: reads a secondary's log shipping: directories, last files, the last applied LSN.";
    MssqlLogShippingRemove(mssql::LogShippingRemoveParams) = "mssql.log_shipping.remove", TimeSpan::from_secs(300), Mutating, "Removes a secondary's log shipping configuration, after saving its state.";
    MssqlLogShippingCopy(mssql::LogShippingCopyParams) = "mssql.log_shipping.copy", TimeSpan::from_secs(3600), Mutating, "Copies log backups that the secondary lacks, identified by header and LSN, and compares checksums.";
    MssqlLogShippingApply(mssql::LogShippingApplyParams) = "mssql.log_shipping.apply", TimeSpan::from_secs(4 * 3600), Mutating, "Applies log backups in LSN order. If the chain has a gap, halts before the first restore and reports \
     the LSNs and files.";
    MssqlLogShippingRecover(mssql::LogShippingRecoverParams) = "mssql.log_shipping.recover", TimeSpan::from_secs(3600), Mutating, "Brings a restoring database online. No further log backups can be applied afterwards.";
    MssqlLogShippingPrimary(mssql::LogShippingPrimaryParams) = "mssql.log_shipping.primary", TimeSpan::from_secs(300), Mutating, "Makes a database a log shipping primary.";
    MssqlLogShippingSecondary(mssql::LogShippingSecondaryParams) = "mssql.log_shipping.secondary", TimeSpan::from_secs(300), Mutating, "Makes a restoring database a log shipping secondary.";
    WaitTcp(wait::WaitTcpParams) = "wait.tcp", TimeSpan::from_secs(300), ReadOnly, "Changes nothing: waits until a TCP port is open (or closed).";
    WaitHttp(wait::WaitHttpParams) = "wait.http", TimeSpan::from_secs(300), ReadOnly, "Changes nothing: waits for an HTTP response.";
    WaitLog(wait_log::WaitLogParams) = "wait.log", TimeSpan::from_secs(300), ReadOnly, "Changes nothing: waits for a new line in a log file or in a systemd unit's journal.";
    WaitUntil(wait::WaitUntilParams) = "wait.until", TimeSpan::from_secs(300), ReadOnly, "Changes nothing: repeats a read-only command until its result is as expected.";
    WaitPause(wait::WaitPauseParams) = "wait.pause", TimeSpan::from_secs(3600), ReadOnly, "Changes nothing: waits for a fixed time.";
}

/// Whether an action can lose commits that the old primary acknowledged. Such an action is allowed only in a runbook of
/// kind `forced`, and an operator must accept the data loss.
pub fn loses_data(name: &str) -> bool {
    ["mssql.ag.force_failover", "pg.force_promote"].contains(&name)
}

/// Whether the catalogue marks an action as read-only.
pub fn is_read_only(name: &str) -> bool {
    let entry = crate::schema::actions().iter().find(|entry| entry.name == name);
    entry.is_some_and(|entry| entry.effect == ActionEffect::ReadOnly)
}
