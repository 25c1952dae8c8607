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

macro_rules! actions {
    ($d:tt $($variant:ident($type:ty),)*) => {
        /// Evaluates an expression with the parameters of an [`Action`], whatever their type.
        #[macro_export]
        macro_rules! with_params {
            ($d action:expr, $d params:ident => $d body:expr) => {
                match $d action { $(Action::$variant($d params) => $d body,)* }
            };
        }

        /// All actions, in documentation order.
        pub static SPECS: &[ActionSpec] = &[$(<$type>::SPEC,)*];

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
                $(if name == <$type>::SPEC.name {
                    return serde_json::from_value(params.clone()).map(Action::$variant)
                        .map_err(|error| ActionError::Params { action: name.to_owned(), error: error.to_string() });
                })*
                Err(ActionError::Unknown(name.to_owned()))
            }

            pub fn spec(&self) -> &'static ActionSpec {
                match self { $(Action::$variant(_) => &<$type>::SPEC,)* }
            }
        }

        /// Returns all actions with their schemas, which are expensive to generate.
        pub fn catalogue() -> Vec<ActionCatalogueEntry> {
            vec![$(ActionCatalogueEntry { spec: &<$type>::SPEC, schema: schema_for!($type) },)*]
        }
    };
}

// The `$` lets the macro define another macro.
actions! { $
    ServiceStart(service::ServiceStartParams),
    ServiceStop(service::ServiceStopParams),
    ServiceRestart(service::ServiceRestartParams),
    ServiceReload(service::ServiceReloadParams),
    ServiceRunning(service::ServiceRunningParams),
    ServiceStopped(service::ServiceStoppedParams),
    ProcessStop(process::ProcessStopParams),
    ProcessRunning(process::ProcessRunningParams),
    HostRoom(host::HostResourcesParams),
    NetVirtualIp(virtual_ip::VirtualIpParams),
    DnsRecord(dns::DnsRecordParams),
    PgBouncerCheck(pgbouncer::PgBouncerCheckParams),
    PgBouncerPause(pgbouncer::PgBouncerPauseParams),
    PgBouncerRoute(pgbouncer::PgBouncerRouteParams),
    FileProperties(file::FilePropertiesParams),
    FileEdit(file::edit::FileEditParams),
    FileLine(file::FileLineParams),
    FileReplace(file::FileReplaceParams),
    FileTemplate(file::FileTemplateParams),
    FileCopy(file::FileCopyParams),
    FileBackup(file::FileBackupParams),
    FileRestore(file::FileRestoreParams),
    FileDigest(file::FileDigestParams),
    ExecRun(exec::ExecRunParams),
    ExecCheck(exec::ExecCheckParams),
    ExecPowershell(exec::ExecPowershellParams),
    FenceStatus(fence::FenceStatusParams),
    FenceOff(fence::FenceOffParams),
    HttpRequest(http::HttpRequestParams),
    SqlExec(sql::SqlExecParams),
    SqlQuery(sql::SqlQueryParams),
    SlonyState(slony::SlonyStateParams),
    SlonyEvidence(slony::SlonyEvidenceParams),
    SlonyAdvanceSequences(slony::SlonyAdvanceSequencesParams),
    SlonyDrop(slony::SlonyDropParams),
    SlonyCopy(slony::SlonyCopyParams),
    SlonyStart(slony::SlonyStartParams),
    SlonyStop(slony::SlonyStopParams),
    SlonyFence(slony::SlonyFenceParams),
    SlonyInit(slony::SlonyInitParams),
    SlonyColumns(slony::SlonyColumnsParams),
    SlonyJoin(slony::SlonyJoinParams),
    SlonySubscribe(slony::SlonySubscribeParams),
    SlonyCaughtUp(slony::SlonyCaughtUpParams),
    SlonyMoveSet(slony::SlonyMoveSetParams),
    SlonyFailover(slony::SlonyFailoverParams),
    SlonyOrigin(slony::SlonyOriginParams),
    SlonyVerify(slony::SlonyVerifyParams),
    SlonyLostRows(slony::SlonyLostRowsParams),
    PgState(pg::PgStateParams),
    PgReady(pg::PgReadyParams),
    PgStop(pg::PgStopParams),
    PgStart(pg::PgStartParams),
    PgPromote(pg::PgPromoteParams),
    PgForcePromote(pg::PgForcePromoteParams),
    PgFollow(pg::PgFollowParams),
    PgArchive(pg::PgArchiveParams),
    PgRestart(pg::PgRestartParams),
    PgCheckRestart(pg::PgCheckRestartParams),
    PgCheckDatabases(pg::PgCheckDatabasesParams),
    PgCheckUnreplicated(pg::PgCheckUnreplicatedParams),
    PgReadTls(pg::PgReadTlsParams),
    PgInheritTls(pg::PgInheritTlsParams),
    PgShutDown(pg::PgShutDownParams),
    PgFinishShutdown(pg::PgFinishShutdownParams),
    PgCheckConsumers(pg::PgCheckConsumersParams),
    PgCheckLogin(pg::PgCheckLoginParams),
    PgSetPassword(pg::PgSetPasswordParams),
    PgSynchronous(pg::PgSynchronousParams),
    PgSyncSlots(pg::PgSyncSlotsParams),
    PgLogicalState(pg::PgLogicalStateParams),
    PgRehearse(pg::PgRehearseParams),
    ReplicaStatus(replica::ReplicaStatusParams),
    ReplicaCheckUpstream(replica::ReplicaCheckUpstreamParams),
    ReplicaStop(replica::ReplicaStopParams),
    ReplicaStopReplication(replica::ReplicaStopReplicationParams),
    ReplicaResumeReplication(replica::ReplicaResumeReplicationParams),
    ReplicaCatchUp(replica::ReplicaCatchUpParams),
    ReplicaPromote(replica::ReplicaPromoteParams),
    ReplicaForcePromote(replica::ReplicaForcePromoteParams),
    ReplicaSetSynchronous(replica::ReplicaSetSynchronousParams),
    MySqlState(mysql::MySqlStateParams),
    MySqlReadOptions(mysql::MySqlReadOptionsParams),
    MySqlCheckUnreplicated(mysql::MySqlCheckUnreplicatedParams),
    MySqlStop(mysql::MySqlStopParams),
    MySqlEndSessions(mysql::MySqlEndSessionsParams),
    MySqlStart(mysql::MySqlStartParams),
    MySqlPromote(mysql::MySqlPromoteParams),
    MySqlFollow(mysql::MySqlFollowParams),
    MySqlWaitForSource(mysql::MySqlWaitForSourceParams),
    MySqlCatchUp(mysql::MySqlCatchUpParams),
    MySqlSaveEvents(mysql::MySqlSaveEventsParams),
    MySqlDisableEvents(mysql::MySqlDisableEventsParams),
    MySqlRestoreEvents(mysql::MySqlRestoreEventsParams),
    MySqlChooseRejoin(mysql::MySqlChooseRejoinParams),
    MySqlDisconnect(mysql::MySqlDisconnectParams),
    MySqlClone(mysql::MySqlCloneParams),
    MssqlAgSynchronized(mssql::AgSynchronizedParams),
    MssqlAgRole(mssql::AgRoleParams),
    MssqlAgSample(mssql::AgSampleParams),
    MssqlAgFailover(mssql::AgFailoverParams),
    MssqlAgForceFailover(mssql::AgForceFailoverParams),
    MssqlAgFence(mssql::AgFenceParams),
    MssqlAgDemote(mssql::AgDemoteParams),
    MssqlAgRequireSecondaries(mssql::AgRequireSecondariesParams),
    MssqlAgResume(mssql::AgResumeParams),
    MssqlAgSuspend(mssql::AgSuspendParams),
    MssqlAgSetMode(mssql::AgSetModeParams),
    MssqlAgAdd(mssql::AgAddParams),
    MssqlAgApplyLogs(mssql::AgApplyLogsParams),
    MssqlAgJoin(mssql::AgJoinParams),
    MssqlAgLeave(mssql::AgLeaveParams),
    MssqlBackup(mssql::MssqlBackupParams),
    MssqlRestore(mssql::MssqlRestoreParams),
    MssqlKillConnections(mssql::KillConnectionsParams),
    MssqlLogShippingState(mssql::LogShippingStateParams),
    MssqlLogShippingRemove(mssql::LogShippingRemoveParams),
    MssqlLogShippingCopy(mssql::LogShippingCopyParams),
    MssqlLogShippingApply(mssql::LogShippingApplyParams),
    MssqlLogShippingRecover(mssql::LogShippingRecoverParams),
    MssqlLogShippingFence(mssql::LogShippingFenceParams),
    MssqlLogShippingPrimary(mssql::LogShippingPrimaryParams),
    MssqlLogShippingSecondary(mssql::LogShippingSecondaryParams),
    WaitTcp(wait::WaitTcpParams),
    WaitHttp(wait::WaitHttpParams),
    WaitLog(wait_log::WaitLogParams),
    WaitUntil(wait::WaitUntilParams),
    WaitPause(wait::WaitPauseParams),
}

pub(crate) mod command_purpose;
pub mod dns;
pub mod exec;
pub mod fence;
pub mod file;
pub mod host;
pub mod http;
pub mod mssql;
pub mod mysql;
pub mod pg;
pub mod pgbouncer;
pub mod process;
pub mod replica;
pub mod service;
pub mod slony;
pub mod sql;
pub mod virtual_ip;
pub mod wait;
pub mod wait_log;
mod coerce;
pub(crate) mod requirements;
mod spec;
mod validate;

pub(crate) use coerce::coerce_scalars;
pub use coerce::schema_alternatives;
pub use spec::{ActionEffect, ActionParams, ActionSpec, Capability, ExpectVariables, ReplicaOperation};
pub use validate::InvalidActionParams;
pub(crate) use validate::is_absolute;

impl Action {
    /// The action's name, e.g. `service.stop`.
    pub fn name(&self) -> &'static str {
        self.spec().name
    }

    /// Whether the action only checks or waits. See [`ActionSpec::is_check`].
    pub fn is_check(&self) -> bool {
        self.spec().is_check() || matches!(self, Self::ExecPowershell(shell) if shell.is_check_only())
    }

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
    let entry = crate::schema::actions().iter().find(|entry| entry.spec.name == name);
    entry.map_or(Value::Null, |entry| coerce_scalars(entry.schema.as_value(), entry.schema.as_value(), params))
}

#[derive(Debug, Clone)]
pub struct ActionCatalogueEntry {
    pub spec: &'static ActionSpec,
    /// The schema of the parameters. Its description is the action's documentation.
    pub schema: Schema,
}

/// An unknown action or invalid action parameters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ActionError {
    #[error("unknown action {0:?}")]
    Unknown(String),
    #[error("{action}: {error}")]
    Params { action: String, error: String },
}
