//! The catalogue of actions, with one module for each family. The manual's action reference is generated from the doc
//! comments of these modules and their parameter types, and its index from the rest of this comment.
//!
//! An action is the work that a [runbook](../runbook.md) step does on a host, such as stopping a service or promoting a
//! standby. The step names the action and gives its parameters:
//!
//! ```yaml
//! - name: Stop the application
//!   on: old.app
//!   service.stop: { name: shop }
//! ```
//!
//! # How an action runs
//!
//! Most actions describe a desired state. The agent first *observes* the host, which has no side effects. If the host
//! is already in the desired state, the task ends as `unchanged`. Otherwise the agent makes the change and observes
//! again. If the change is not visible yet, for example because a service is busy, the agent keeps observing for ten
//! more seconds, and then the task ends as `failed`.
//!
//! A dry run (`baton plan`) only observes, on every host. To do so, it runs the commands that you supply for observing:
//! `unless`, a service's `status`, a `probe`, and the commands of `exec.check` and `wait.until`. These commands must
//! not change anything.
//!
//! If an agent crashes during a task, it observes the host after its restart. It makes the change again only if the
//! action is *repeatable*. If it can neither observe nor repeat the action, the task's outcome is `unknown`; see
//! [Continue or abort a halted run](../../how-to/halted-run.md).
//!
//! # Properties of an action
//!
//! - **Check**: the action only observes. It ends as `unchanged` or `failed`, and can be used in `prechecks`.
//! - **Timeout**: the timeout that applies if the step sets none.
//! - **Repeatable**: the action is idempotent, so the agent may run it again after a crash.
//! - **Observed by**: how the agent determines whether the host is in the desired state.
//! - **Policy**: what the host's [policy](../../how-to/agent-policy.md) must allow. The agent checks the policy before
//!   anything else. Every secret that a step uses must also be listed under `secrets`.
//! - **Registers**: the fields that later steps can read if the step sets `register`.
//! - **Feature level**: the [feature level](../compatibility.md) that the coordinators must have reached before a group
//!   can use the action.
//!
//! A parameter of the type *secret string* accepts `${secret('NAME')}`, which the agent resolves on its own host. A
//! duration is written like `500ms`, `30s` or `1h30m`. [Supported systems](../systems.md) lists the oldest database
//! versions that the actions work with.
//!
//! # Output
//!
//! The record of a run contains the first 6 KiB and the last 10 KiB of each task's output. The rest stays on the host,
//! and `baton output RUN STEP HOST` fetches it. If the output exceeds 8 MiB, the host keeps the first 4 MiB and at
//! least the last 2 MiB, with a line between them that marks the gap.
//!
//! Secrets in the output are replaced by `[secret NAME]`. Text that looks like a password, on a command line or in the
//! lines around a change to a file, is replaced by `[hidden]`.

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
pub mod replica;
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
    ($($variant:ident($type:ty) = $name:literal, $timeout:expr, $effect:ident;)*) => {
        /// An action and its parameters, with all values resolved except secrets.
        ///
        /// Coordinator and agent both build it by parsing the name and the parameters, so the agent understands
        /// everything that the planner accepted.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Action {
            $($variant($type),)*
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
            vec![$(ActionCatalogueEntry { name: $name, timeout: $timeout, effect: ActionEffect::$effect, schema: schema_for!($type) },)*]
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
    /// Default timeout, used if the step sets no `timeout`.
    pub timeout: TimeSpan,
    pub effect: ActionEffect,
    /// The schema of the parameters. Its description is the action's documentation.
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
    ServiceStart(service::ServiceStartParams) = "service.start", TimeSpan::from_secs(300), Mutating;
    ServiceStop(service::ServiceStopParams) = "service.stop", TimeSpan::from_secs(300), Mutating;
    ServiceRestart(service::ServiceRestartParams) = "service.restart", TimeSpan::from_secs(300), Mutating;
    ServiceReload(service::ServiceReloadParams) = "service.reload", TimeSpan::from_secs(300), Mutating;
    ServiceRunning(service::ServiceRunningParams) = "service.running", MINUTE, ReadOnly;
    ServiceStopped(service::ServiceStoppedParams) = "service.stopped", MINUTE, ReadOnly;
    ProcessStop(process::ProcessStopParams) = "process.stop", MINUTE, Mutating;
    ProcessRunning(process::ProcessRunningParams) = "process.running", MINUTE, ReadOnly;
    HostRoom(host::HostResourcesParams) = "host.room", MINUTE, ReadOnly;
    NetVirtualIp(virtual_ip::VirtualIpParams) = "net.virtual_ip", MINUTE, Mutating;
    DnsRecord(dns::DnsRecordParams) = "dns.record", MINUTE, Mutating;
    FileProperties(file::FilePropertiesParams) = "file.properties", MINUTE, Mutating;
    FileEdit(file::edit::FileEditParams) = "file.edit", MINUTE, Mutating;
    FileLine(file::FileLineParams) = "file.line", MINUTE, Mutating;
    FileReplace(file::FileReplaceParams) = "file.replace", MINUTE, Mutating;
    FileTemplate(file::FileTemplateParams) = "file.template", MINUTE, Mutating;
    FileCopy(file::FileCopyParams) = "file.copy", MINUTE, Mutating;
    FileBackup(file::FileBackupParams) = "file.backup", MINUTE, Mutating;
    FileRestore(file::FileRestoreParams) = "file.restore", MINUTE, Mutating;
    FileDigest(file::FileDigestParams) = "file.digest", MINUTE, ReadOnly;
    ExecRun(exec::ExecRunParams) = "exec.run", TimeSpan::from_secs(600), Mutating;
    ExecCheck(exec::ExecCheckParams) = "exec.check", MINUTE, ReadOnly;
    ExecPowershell(exec::ExecPowershellParams) = "exec.powershell", TimeSpan::from_secs(600), Mutating;
    HttpRequest(http::HttpRequestParams) = "http.request", MINUTE, Mutating;
    SqlExec(sql::SqlExecParams) = "sql.exec", MINUTE, Mutating;
    SqlQuery(sql::SqlQueryParams) = "sql.query", MINUTE, ReadOnly;
    SlonyState(slony::SlonyStateParams) = "slony.state", MINUTE, ReadOnly;
    SlonyEvidence(slony::SlonyEvidenceParams) = "slony.evidence", MINUTE, Mutating;
    SlonyAdvanceSequences(slony::SlonyAdvanceSequencesParams) = "slony.advance_sequences", MINUTE, Mutating;
    SlonyDrop(slony::SlonyDropParams) = "slony.drop", TimeSpan::from_secs(120), Mutating;
    SlonyCopy(slony::SlonyCopyParams) = "slony.copy", TimeSpan::from_secs(3600), Mutating;
    SlonyStart(slony::SlonyStartParams) = "slony.start", TimeSpan::from_secs(120), Mutating;
    SlonyStop(slony::SlonyStopParams) = "slony.stop", TimeSpan::from_secs(120), Mutating;
    SlonyInit(slony::SlonyInitParams) = "slony.init", TimeSpan::from_secs(300), Mutating;
    SlonyJoin(slony::SlonyJoinParams) = "slony.join", TimeSpan::from_secs(300), Mutating;
    SlonySubscribe(slony::SlonySubscribeParams) = "slony.subscribe", TimeSpan::from_secs(900), Mutating;
    SlonyCaughtUp(slony::SlonyCaughtUpParams) = "slony.caught_up", TimeSpan::from_secs(300), Mutating;
    SlonyMoveSet(slony::SlonyMoveSetParams) = "slony.move_set", TimeSpan::from_secs(300), Mutating;
    SlonyFailover(slony::SlonyFailoverParams) = "slony.failover", TimeSpan::from_secs(300), Mutating;
    SlonyOrigin(slony::SlonyOriginParams) = "slony.origin", MINUTE, ReadOnly;
    SlonyVerify(slony::SlonyVerifyParams) = "slony.verify", TimeSpan::from_secs(300), Mutating;
    SlonyLostRows(slony::SlonyLostRowsParams) = "slony.lost_rows", TimeSpan::from_secs(300), Mutating;
    PgState(pg::PgStateParams) = "pg.state", MINUTE, ReadOnly;
    PgReady(pg::PgReadyParams) = "pg.ready", MINUTE, ReadOnly;
    PgStop(pg::PgStopParams) = "pg.stop", MINUTE, Mutating;
    PgStart(pg::PgStartParams) = "pg.start", MINUTE, Mutating;
    PgPromote(pg::PgPromoteParams) = "pg.promote", MINUTE, Mutating;
    PgForcePromote(pg::PgForcePromoteParams) = "pg.force_promote", MINUTE, Mutating;
    PgFollow(pg::PgFollowParams) = "pg.follow", MINUTE, Mutating;
    PgSynchronous(pg::PgSynchronousParams) = "pg.synchronous", MINUTE, Mutating;
    PgSyncSlots(pg::PgSyncSlotsParams) = "pg.sync_slots", MINUTE, Mutating;
    PgLogicalState(pg::PgLogicalStateParams) = "pg.logical.state", MINUTE, ReadOnly;
    ReplicaStatus(replica::ReplicaStatusParams) = "replica.status", MINUTE, ReadOnly;
    ReplicaCheckUpstream(replica::ReplicaCheckUpstreamParams) = "replica.check_upstream", MINUTE, ReadOnly;
    ReplicaStop(replica::ReplicaStopParams) = "replica.stop", MINUTE, Mutating;
    ReplicaStopReplication(replica::ReplicaStopReplicationParams) = "replica.stop_replication", MINUTE, Mutating;
    ReplicaResumeReplication(replica::ReplicaResumeReplicationParams) = "replica.resume_replication", MINUTE, Mutating;
    ReplicaCatchUp(replica::ReplicaCatchUpParams) = "replica.catch_up", MINUTE, Mutating;
    ReplicaPromote(replica::ReplicaPromoteParams) = "replica.promote", MINUTE, Mutating;
    ReplicaForcePromote(replica::ReplicaForcePromoteParams) = "replica.force_promote", MINUTE, Mutating;
    ReplicaSetSynchronous(replica::ReplicaSetSynchronousParams) = "replica.set_synchronous", MINUTE, Mutating;
    MssqlAgSynchronized(mssql::AgSynchronizedParams) = "mssql.ag.synchronized", TimeSpan::from_secs(900), ReadOnly;
    MssqlAgRole(mssql::AgRoleParams) = "mssql.ag.role", TimeSpan::from_secs(120), ReadOnly;
    MssqlAgSample(mssql::AgSampleParams) = "mssql.ag.sample", TimeSpan::from_secs(30), ReadOnly;
    MssqlAgFailover(mssql::AgFailoverParams) = "mssql.ag.failover", TimeSpan::from_secs(600), Mutating;
    MssqlAgForceFailover(mssql::AgForceFailoverParams) = "mssql.ag.force_failover", TimeSpan::from_secs(600), Mutating;
    MssqlAgResume(mssql::AgResumeParams) = "mssql.ag.resume", TimeSpan::from_secs(300), Mutating;
    MssqlAgSuspend(mssql::AgSuspendParams) = "mssql.ag.suspend", TimeSpan::from_secs(300), Mutating;
    MssqlAgSetMode(mssql::AgSetModeParams) = "mssql.ag.set_mode", TimeSpan::from_secs(300), Mutating;
    MssqlAgAdd(mssql::AgAddParams) = "mssql.ag.add", TimeSpan::from_secs(300), Mutating;
    MssqlAgJoin(mssql::AgJoinParams) = "mssql.ag.join", TimeSpan::from_secs(300), Mutating;
    MssqlAgLeave(mssql::AgLeaveParams) = "mssql.ag.leave", TimeSpan::from_secs(300), Mutating;
    MssqlBackup(mssql::MssqlBackupParams) = "mssql.backup", TimeSpan::from_secs(4 * 3600), Mutating;
    MssqlRestore(mssql::MssqlRestoreParams) = "mssql.restore", TimeSpan::from_secs(4 * 3600), Mutating;
    MssqlKillConnections(mssql::KillConnectionsParams) = "mssql.kill_connections", TimeSpan::from_secs(120), Mutating;
    MssqlLogShippingState(mssql::LogShippingStateParams) = "mssql.log_shipping.state", MINUTE, ReadOnly;
    MssqlLogShippingRemove(mssql::LogShippingRemoveParams) = "mssql.log_shipping.remove", TimeSpan::from_secs(300), Mutating;
    MssqlLogShippingCopy(mssql::LogShippingCopyParams) = "mssql.log_shipping.copy", TimeSpan::from_secs(3600), Mutating;
    MssqlLogShippingApply(mssql::LogShippingApplyParams) = "mssql.log_shipping.apply", TimeSpan::from_secs(4 * 3600), Mutating;
    MssqlLogShippingRecover(mssql::LogShippingRecoverParams) = "mssql.log_shipping.recover", TimeSpan::from_secs(3600), Mutating;
    MssqlLogShippingPrimary(mssql::LogShippingPrimaryParams) = "mssql.log_shipping.primary", TimeSpan::from_secs(300), Mutating;
    MssqlLogShippingSecondary(mssql::LogShippingSecondaryParams) = "mssql.log_shipping.secondary", TimeSpan::from_secs(300), Mutating;
    WaitTcp(wait::WaitTcpParams) = "wait.tcp", TimeSpan::from_secs(300), ReadOnly;
    WaitHttp(wait::WaitHttpParams) = "wait.http", TimeSpan::from_secs(300), ReadOnly;
    WaitLog(wait_log::WaitLogParams) = "wait.log", TimeSpan::from_secs(300), ReadOnly;
    WaitUntil(wait::WaitUntilParams) = "wait.until", TimeSpan::from_secs(300), ReadOnly;
    WaitPause(wait::WaitPauseParams) = "wait.pause", TimeSpan::from_secs(3600), ReadOnly;
}

/// Whether an action can lose commits that the old primary acknowledged. Such an action is allowed only in a runbook of
/// kind `forced`, and an operator must accept the data loss.
pub fn loses_data(name: &str) -> bool {
    ["mssql.ag.force_failover", "pg.force_promote", replica::FORCE_PROMOTE].contains(&name)
}

/// Whether the catalogue marks an action as read-only.
pub fn is_read_only(name: &str) -> bool {
    let entry = crate::schema::actions().iter().find(|entry| entry.name == name);
    entry.is_some_and(|entry| entry.effect == ActionEffect::ReadOnly)
}
