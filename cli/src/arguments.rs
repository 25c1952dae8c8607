//! The top-level command line. Parsing, help and shell completion all derive from this definition; each command
//! declares its own arguments.

use std::ffi::OsString;

use clap::{Parser, Subcommand};

use crate::{
    command::{
        adopt::AdoptArgs, apply::ApplyArgs, audit::AuditArgs, auto::AutoFailoverArgs, ca::CaArgs,
        check::CheckConfigArgs, cluster::ClusterArgs, completion::ShellCompletionArgs, doctor::DoctorArgs,
        drain::DrainArgs, drill::FailoverDrillArgs, expand::ExpandArgs, explain::ExplainErrorArgs,
        failover::FailoverArgs, files::GroupFilesArgs, hosts::ListHostsArgs, init::InitGroupArgs,
        lost::DeclareMemberLostArgs, lost_rows::LostRowsArgs, manual::ManPageCommandArgs,
        notifications::NotificationsArgs, plan::PlanCommandArgs, policy::HostPolicyArgs, product::ProductArgs,
        rehearse::RehearseArgs, rejoin::RejoinArgs, remove::RemoveGroupArgs, report::ReportCommandArgs,
        restart::RestartArgs, revoke::RevokeCertificatesArgs, run::RunRunbookArgs, run_commands, runs::ListRunsArgs,
        schedule::ScheduleCommandArgs, schema::PrintJsonSchemaArgs, show::ShowRunArgs, status::StatusArgs,
        switchover::SwitchoverArgs, task_output::TaskOutputArgs, version::VersionArgs, watch::WatchRunArgs,
        web::WebConsoleArgs,
    },
    exit,
    values::GlobalOptions,
};

/// Switch over or fail over databases and their applications.
#[derive(Debug, Parser)]
#[command(
    name = "baton",
    version,
    after_help = exit::HELP,
    after_long_help = exit::HELP,
    disable_help_subcommand = true,
    max_term_width = 110
)]
pub struct BatonCliArgs {
    #[command(flatten)]
    pub global: GlobalOptions,
    #[command(subcommand)]
    pub command: BatonSubcommand,
}

/// Whether a command line requests JSON output. Works even if the command line cannot be parsed.
pub fn requests_json(args: impl IntoIterator<Item = OsString>) -> bool {
    let args = args.into_iter().map(|arg| arg.to_string_lossy().into_owned());
    let args: Vec<String> = args.take_while(|arg| arg != "--").collect();
    let as_two_args = args.windows(2).any(|pair| matches!(pair[0].as_str(), "-o" | "--output") && pair[1] == "json");
    as_two_args || args.iter().any(|arg| matches!(arg.as_str(), "-ojson" | "-o=json" | "--output=json"))
}

#[derive(Debug, Subcommand)]
pub enum BatonSubcommand {
    Status(StatusArgs),
    Hosts(ListHostsArgs),
    Doctor(DoctorArgs),
    #[command(name = "notifications")]
    Notices(NotificationsArgs),
    Plan(PlanCommandArgs),
    Switchover(SwitchoverArgs),
    Failover(FailoverArgs),
    Adopt(AdoptArgs),
    Run(RunRunbookArgs),
    Schedule(ScheduleCommandArgs),

    Drill(FailoverDrillArgs),
    Rehearse(RehearseArgs),
    Drain(DrainArgs),
    Rejoin(RejoinArgs),
    Restart(RestartArgs),
    Runs(ListRunsArgs),
    Show(ShowRunArgs),
    Watch(WatchRunArgs),
    Pause(run_commands::PauseRunArgs),
    Resume(run_commands::ResumeRunArgs),
    Retry(run_commands::RetryTasksArgs),
    Skip(run_commands::SkipStepArgs),
    Abort(run_commands::AbortRunArgs),
    Confirm(run_commands::ConfirmStepArgs),
    Approve(run_commands::ApproveStepArgs),
    Override(run_commands::OverrideSafetyCheckArgs),
    Auto(AutoFailoverArgs),
    Lost(DeclareMemberLostArgs),
    Output(TaskOutputArgs),
    LostRows(LostRowsArgs),
    Explain(ExplainErrorArgs),
    Web(WebConsoleArgs),
    Report(ReportCommandArgs),
    Init(InitGroupArgs),
    Check(CheckConfigArgs),
    Apply(ApplyArgs),
    Files(GroupFilesArgs),
    Remove(RemoveGroupArgs),
    Product(ProductArgs),
    Expand(ExpandArgs),
    Policy(HostPolicyArgs),
    Schema(PrintJsonSchemaArgs),
    Cluster(ClusterArgs),
    Audit(AuditArgs),
    Ca(CaArgs),
    Revoke(RevokeCertificatesArgs),
    Completion(ShellCompletionArgs),
    #[command(hide = true)]
    Manual(ManPageCommandArgs),
    Version(VersionArgs),
}
