//! The actions. Each can observe whether its effect is in place, and act to bring it about. Everything that changes a
//! host goes through [`Perform`]. An action knows nothing of fences, journals and sessions: whether it may run is
//! decided before it is called.

use async_trait::async_trait;
use baton_model::{
    action::Action,
    outcome::{Fault, Observation},
};
use serde_json::Value;

use crate::host::reach;

pub mod context;
pub mod exec;
pub mod powershell;
pub mod file;
pub mod mssql;
pub mod pauses;
pub mod pg;
pub mod process;
pub mod room;
pub mod service;
pub mod slony;
pub mod sql;
#[cfg(test)]
pub(crate) mod trial;
pub mod wait;

pub use context::{AttachmentFile, Context, ContextOptions, Note};
pub use pauses::Pauses;

/// One action with its parameters, on this host.
#[async_trait]
pub trait Perform: Send + Sync {
    /// Whether the wanted state is already in place. This has no side effects, so dry runs use it too. It may wait for
    /// an answer, but not until the state is reached.
    async fn observe(&self, context: &Context) -> Result<Observation, Fault>;

    /// Whether the policy allows what acting would do. For actions that learn only from the host what that is.
    async fn permitted(&self, _context: &Context) -> Result<(), Fault> {
        Ok(())
    }

    /// The program that the runbook names for this action to run. A dry run checks that it exists.
    fn program_path(&self) -> Option<&str> {
        None
    }

    /// Brings the wanted state about. Must end soon after [`Context::cancelled`], together with everything that it
    /// started (programs, queries).
    async fn act(&self, context: &Context) -> Result<Effect, Failure>;

    /// As [`Perform::act`], for an effect that somebody relies on and nobody can observe, such as the stop when a lease
    /// has expired. If the result would look the same without the effect, the failure has the code [`exec::UNPROVEN`].
    async fn act_unseen(&self, context: &Context) -> Result<Effect, Failure> {
        self.act(context).await
    }

    /// Whether acting again is harmless if a crash left the outcome unclear and `observe` reports a difference.
    fn repeatable(&self) -> bool;

    /// Whether acting again is harmless even if `observe` cannot tell: the runbook's author has said so, or a
    /// repetition changes nothing. A condition that gives no answer is not enough; such an action is repeated only
    /// after a clear observation.
    fn repeatable_blind(&self) -> bool {
        false
    }

    /// The data for `register` if the first observation found the state in place and nothing was done. No side effects.
    /// Later steps need this data even if a run is repeated.
    async fn found(&self, _context: &Context) -> Result<Value, Fault> {
        Ok(Value::Null)
    }

    /// Whether this is a check or a wait. Then `act` is the check itself and changes nothing. It is not observed before
    /// or after, can always be repeated, and ends as unchanged or failed.
    fn only_observes(&self) -> bool {
        false
    }
}

/// The result of acting.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Effect {
    /// One line for a person.
    pub summary: String,
    /// The data for `register`.
    pub data: Value,
    /// Whether anything was changed, if the action knows this better than the two observations.
    pub changed: Option<bool>,
}

impl Effect {
    /// An effect with only a summary.
    pub fn new(summary: impl Into<String>) -> Self {
        Self { summary: summary.into(), ..Self::default() }
    }
}

/// Why acting did not succeed. With `?` a [`Fault`] becomes `Failed`.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Failure {
    /// It certainly failed.
    #[error(transparent)]
    Failed(#[from] Fault),
    /// The effect may have happened, for example because the connection broke during the commit. The executor observes,
    /// and reports "unknown" if that does not settle it.
    #[error("{0}")]
    Unclear(Fault),
}

/// Creates the action for a model action. Senseless parameters (an empty selector, a relative path) are the fault
/// `BTN-0498` here, before anything is observed.
pub fn bind(action: &Action) -> Result<Box<dyn Perform>, Fault> {
    reach::check(action.name())?;
    match action {
        // service: action/service.rs
        Action::ServiceStart(params) => service::bind::start(params),
        Action::ServiceStop(params) => service::bind::stop(params),
        Action::ServiceRestart(params) => service::bind::restart(params),
        Action::ServiceRunning(params) => service::bind::running(params),
        Action::ServiceStopped(params) => service::bind::stopped(params),
        // process: action/process.rs
        Action::ProcessStop(params) => process::bind::stop(params),
        Action::ProcessRunning(params) => process::bind::running(params),
        // host: action/room.rs
        Action::HostRoom(params) => room::bind(params),
        // file: action/file.rs
        Action::FileProperties(params) => file::bind::properties(params),
        Action::FileLine(params) => file::bind::line(params),
        Action::FileReplace(params) => file::bind::replace(params),
        Action::FileTemplate(params) => file::bind::template(params),
        Action::FileCopy(params) => file::bind::copy(params),
        Action::FileBackup(params) => file::bind::backup(params),
        Action::FileRestore(params) => file::bind::restore(params),
        Action::FileDigest(params) => file::bind::digest(params),
        // exec: action/exec.rs
        Action::ExecRun(params) => exec::bind(params),
        Action::ExecCheck(params) => exec::check::bind(params),
        Action::ExecPowershell(params) => powershell::bind(params),
        // sql: action/sql.rs
        Action::SqlExec(params) => sql::bind::exec(params),
        Action::SqlQuery(params) => sql::bind::query(params),
        // slony: action/slony.rs
        Action::SlonyState(params) => Ok(Box::new(params.clone())),
        Action::SlonyEvidence(params) => Ok(Box::new(params.clone())),
        Action::SlonyAdvanceSequences(params) => Ok(Box::new(params.clone())),
        Action::SlonyDrop(params) => Ok(Box::new(params.clone())),
        Action::SlonyCopy(params) => Ok(Box::new(params.clone())),
        Action::SlonyStart(params) => Ok(Box::new(params.clone())),
        Action::SlonyStop(params) => Ok(Box::new(params.clone())),
        Action::SlonyInit(params) => Ok(Box::new(params.clone())),
        Action::SlonyJoin(params) => Ok(Box::new(params.clone())),
        Action::SlonySubscribe(params) => Ok(Box::new(params.clone())),
        Action::SlonyCaughtUp(params) => Ok(Box::new(params.clone())),
        Action::SlonyMoveSet(params) => Ok(Box::new(params.clone())),
        Action::SlonyFailover(params) => Ok(Box::new(params.clone())),
        Action::SlonyOrigin(params) => Ok(Box::new(params.clone())),
        Action::SlonyVerify(params) => Ok(Box::new(params.clone())),
        Action::SlonyLostRows(params) => Ok(Box::new(params.clone())),
        // pg: action/pg.rs
        Action::PgState(params) => Ok(Box::new(params.clone())),
        Action::PgReady(params) => Ok(Box::new(params.clone())),
        Action::PgStop(params) => Ok(Box::new(params.clone())),
        Action::PgStart(params) => Ok(Box::new(params.clone())),
        Action::PgPromote(params) => Ok(Box::new(params.clone())),
        Action::PgForcePromote(params) => Ok(Box::new(params.clone())),
        Action::PgFollow(params) => pg::bind_follow(params),
        Action::PgSynchronous(params) => Ok(Box::new(params.clone())),
        Action::PgLogicalState(params) => Ok(Box::new(params.clone())),
        // mssql: action/mssql.rs
        Action::MssqlAgSynchronized(params) => mssql::bind::ag_synchronized(params),
        Action::MssqlAgRole(params) => mssql::bind::ag_role(params),
        Action::MssqlAgSample(params) => mssql::bind::ag_sample(params),
        Action::MssqlAgFailover(params) => mssql::bind::ag_failover(params),
        Action::MssqlAgForceFailover(params) => mssql::bind::ag_force_failover(params),
        Action::MssqlAgResume(params) => mssql::bind::ag_resume(params),
        Action::MssqlAgSuspend(params) => mssql::bind::ag_suspend(params),
        Action::MssqlAgSetMode(params) => mssql::bind::ag_set_mode(params),
        Action::MssqlAgAdd(params) => mssql::bind::ag_add(params),
        Action::MssqlAgJoin(params) => mssql::bind::ag_join(params),
        Action::MssqlAgLeave(params) => mssql::bind::ag_leave(params),
        Action::MssqlBackup(params) => mssql::bind::backup(params),
        Action::MssqlRestore(params) => mssql::bind::restore(params),
        Action::MssqlKillConnections(params) => mssql::bind::kill_connections(params),
        Action::MssqlLogShippingState(params) => mssql::bind::log_shipping_state(params),
        Action::MssqlLogShippingRemove(params) => mssql::bind::log_shipping_remove(params),
        Action::MssqlLogShippingCopy(params) => mssql::bind::log_shipping_copy(params),
        Action::MssqlLogShippingApply(params) => mssql::bind::log_shipping_apply(params),
        Action::MssqlLogShippingRecover(params) => mssql::bind::log_shipping_recover(params),
        Action::MssqlLogShippingPrimary(params) => mssql::bind::log_shipping_primary(params),
        Action::MssqlLogShippingSecondary(params) => mssql::bind::log_shipping_secondary(params),
        // wait: action/wait.rs
        Action::WaitTcp(params) => wait::bind::tcp(params),
        Action::WaitHttp(params) => wait::bind::http(params),
        Action::WaitUntil(params) => wait::bind::until(params),
        Action::WaitPause(params) => wait::bind::pause(params),
    }
}
