//! Maps each runbook `Action` to the code that executes it on a host.

use baton_model::{action::Action, outcome::Fault};

use super::{HostAction, exec, file, http, mssql, powershell, service, sql, wait};
use crate::host::supported_actions;

/// Creates the `HostAction` that executes an `Action` from a runbook. Invalid parameters (an empty selector, a relative
/// path) fail here with `BTN-0498`, before the host is inspected.
pub fn bind(action: &Action) -> Result<Box<dyn HostAction>, Fault> {
    supported_actions::check(action.name())?;
    match action {
        Action::ServiceStart(params) => service::bind::start(params),
        Action::ServiceStop(params) => service::bind::stop(params),
        Action::ServiceRestart(params) => service::bind::restart(params),
        Action::ServiceReload(params) => service::reload::bind(params),
        Action::ServiceRunning(params) => service::bind::running(params),
        Action::ServiceStopped(params) => service::bind::stopped(params),
        Action::ProcessStop(params) => from_params(params),
        Action::ProcessRunning(params) => from_params(params),
        Action::HostRoom(params) => from_params(params),
        Action::NetVirtualIp(params) => super::virtual_ip::bind(params),
        Action::DnsRecord(params) => super::dns::bind(params),
        Action::FileProperties(params) => file::bind::properties(params),
        Action::FileEdit(params) => file::bind::edit(params),
        Action::FileLine(params) => file::bind::line(params),
        Action::FileReplace(params) => file::bind::replace(params),
        Action::FileTemplate(params) => file::bind::template(params),
        Action::FileCopy(params) => file::bind::copy(params),
        Action::FileBackup(params) => file::bind::backup(params),
        Action::FileRestore(params) => file::bind::restore(params),
        Action::FileDigest(params) => file::bind::digest(params),
        Action::ExecRun(params) => from_params(params),
        Action::ExecCheck(params) => exec::check::bind(params),
        Action::ExecPowershell(params) => powershell::bind(params),
        Action::HttpRequest(params) => http::bind(params),
        Action::SqlExec(params) => sql::bind::exec(params),
        Action::SqlQuery(params) => sql::bind::query(params),
        Action::SlonyState(params) => from_params(params),
        Action::SlonyEvidence(params) => from_params(params),
        Action::SlonyAdvanceSequences(params) => from_params(params),
        Action::SlonyDrop(params) => from_params(params),
        Action::SlonyCopy(params) => from_params(params),
        Action::SlonyStart(params) => from_params(params),
        Action::SlonyStop(params) => from_params(params),
        Action::SlonyInit(params) => from_params(params),
        Action::SlonyJoin(params) => from_params(params),
        Action::SlonySubscribe(params) => from_params(params),
        Action::SlonyCaughtUp(params) => from_params(params),
        Action::SlonyMoveSet(params) => from_params(params),
        Action::SlonyFailover(params) => from_params(params),
        Action::SlonyOrigin(params) => from_params(params),
        Action::SlonyVerify(params) => from_params(params),
        Action::SlonyLostRows(params) => from_params(params),
        Action::PgState(params) => from_params(params),
        Action::PgReady(params) => from_params(params),
        Action::PgStop(params) => from_params(params),
        Action::PgStart(params) => from_params(params),
        Action::PgPromote(params) => from_params(params),
        Action::PgForcePromote(params) => from_params(params),
        Action::PgFollow(params) => from_params(params),
        Action::PgSynchronous(params) => from_params(params),
        Action::PgLogicalState(params) => from_params(params),
        Action::MssqlAgSynchronized(params) => from_params(params),
        Action::MssqlAgRole(params) => from_params(params),
        Action::MssqlAgSample(params) => from_params(params),
        Action::MssqlAgFailover(params) => from_params(params),
        Action::MssqlAgForceFailover(params) => from_params(params),
        Action::MssqlAgResume(params) => from_params(params),
        Action::MssqlAgSuspend(params) => from_params(params),
        Action::MssqlAgSetMode(params) => from_params(params),
        Action::MssqlAgAdd(params) => from_params(params),
        Action::MssqlAgJoin(params) => from_params(params),
        Action::MssqlAgLeave(params) => from_params(params),
        Action::MssqlBackup(params) => mssql::backup::bind(params),
        Action::MssqlRestore(params) => mssql::restore::bind(params),
        Action::MssqlKillConnections(params) => from_params(params),
        Action::MssqlLogShippingState(params) => from_params(params),
        Action::MssqlLogShippingRemove(params) => from_params(params),
        Action::MssqlLogShippingCopy(params) => from_params(params),
        Action::MssqlLogShippingApply(params) => mssql::log_shipping::apply::bind(params),
        Action::MssqlLogShippingRecover(params) => from_params(params),
        Action::MssqlLogShippingPrimary(params) => from_params(params),
        Action::MssqlLogShippingSecondary(params) => from_params(params),
        Action::WaitTcp(params) => wait::bind::tcp(params),
        Action::WaitHttp(params) => wait::bind::http(params),
        Action::WaitLog(params) => wait::log::bind(params),
        Action::WaitUntil(params) => wait::bind::until(params),
        Action::WaitPause(params) => wait::bind::pause(params),
    }
}

/// Validates and boxes a parameter struct that implements [`HostAction`] itself.
fn from_params(params: &(impl HostAction + Clone + 'static)) -> Result<Box<dyn HostAction>, Fault> {
    params.validate()?;
    Ok(Box::new(params.clone()))
}
