//! `baton-agent`: parses the command line, and runs the agent or one of its commands.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::Context as _;
use arc_swap::ArcSwap;
use baton_agent::{
    commands::{
        emergency::{HandBackArgs, TakeControlArgs},
        join, restart_check,
        self_test::{self, command::SelfTestArgs},
    },
    config::AgentConfig,
    daemon::{self, SHUTDOWN_TIMEOUT},
    os_service,
    policy::Policy,
    startup::{self, AgentStartup},
};
use baton_platform::{
    config::ConfigSource,
    error_chain, os,
    tls::{self},
};
use clap::{Parser, Subcommand};

/// Runs actions on this host for the Baton coordinators, within the limits of the local policy.
#[derive(Debug, Parser)]
#[command(name = "baton-agent", version)]
struct AgentArgs {
    /// The configuration file.
    #[arg(long, value_name = "FILE", default_value = os::AGENT_CONFIGURATION)]
    config: PathBuf,
    /// Validate the configuration, policy, certificate and state directory, then exit.
    #[arg(long)]
    check_config: bool,
    /// Validate a file for policy.d, then exit.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["check_config", "may_restart"])]
    check_policy: Option<PathBuf>,
    /// Check whether the running agent can be restarted without stopping a service, interrupting a runbook step or
    /// disabling a probe. Exits with 0 if so. Intended for package scripts.
    #[arg(long, conflicts_with = "check_config")]
    may_restart: bool,
    /// Like --may-restart, but fails on every primary.
    #[arg(long, conflicts_with_all = ["check_config", "check_policy", "may_restart"])]
    may_reboot: bool,
    /// Like --may-restart, but fails on a primary that has a lease or that its standbys fence.
    #[arg(long, conflicts_with_all = ["check_config", "check_policy", "may_restart", "may_reboot"])]
    may_remove: bool,
    #[command(subcommand)]
    command: Option<AgentCommand>,
}

#[derive(Debug, Subcommand)]
enum AgentCommand {
    /// Run read-only checks against a product installation and write the results to a file. With "windows" as the
    /// product, restart this host's agent instead and measure how long that takes.
    SelfTest(SelfTestArgs),
    /// Request this host's certificate, using the invitation printed by "baton ca invite agent HOST". Also creates any
    /// missing configuration files.
    Join {
        /// The invitation. If omitted, it is read from standard input, which keeps it out of process lists and shell
        /// history.
        line: Option<String>,
    },
    /// Take this host out of Baton's control for one group, and make it serve. Needs no coordinator.
    TakeControl(TakeControlArgs),
    /// End the emergency control that "take-control" has begun.
    HandBack(HandBackArgs),
}

fn main() -> ExitCode {
    let arguments = AgentArgs::parse();
    tls::install_crypto_provider();
    let is_one_shot = arguments.command.is_some()
        || arguments.check_config
        || arguments.check_policy.is_some()
        || arguments.may_restart
        || arguments.may_reboot
        || arguments.may_remove;
    let result =
        if is_one_shot { run_on_runtime(arguments) } else { os_service::serve(move || run_on_runtime(arguments)) };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("baton-agent: {}", error_chain::format_error_chain(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn run_on_runtime(arguments: AgentArgs) -> anyhow::Result<()> {
    // Single-threaded: the agent is mostly idle, and must keep a small footprint on a busy host.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start the async runtime")?;
    // The executor waits for the disk at every journal write, which must not delay heartbeats.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let executor = builder.worker_threads(1).thread_name("executor").enable_all().build();
    let executor = executor.context("cannot start the executor's runtime")?;
    let result = runtime.block_on(run(arguments, executor.handle()));
    executor.shutdown_timeout(SHUTDOWN_TIMEOUT);
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    result
}

async fn run(arguments: AgentArgs, executor_runtime: &tokio::runtime::Handle) -> anyhow::Result<()> {
    match arguments.command {
        Some(AgentCommand::SelfTest(args)) => return self_test::command::run(&arguments.config, args).await,
        Some(AgentCommand::TakeControl(args)) => return take_control(&arguments.config, &args).await,
        Some(AgentCommand::HandBack(args)) => {
            let configuration: AgentConfig = ConfigSource::read(&arguments.config)?.parse()?;
            return args.run(&configuration.state).await;
        }
        Some(AgentCommand::Join { line }) => {
            println!("{}", join::join(&arguments.config, line).await?);
            return Ok(());
        }
        None => {}
    }
    if let Some(file) = &arguments.check_policy {
        let policy = Policy::load_addition(file)?;
        println!("{}: policy is valid", file.display());
        policy.warnings().iter().for_each(|warning| println!("{warning}"));
        return Ok(());
    }

    let startup = startup::load(&arguments.config)?;
    let AgentStartup { source, configuration, policy, host_name, warnings, .. } = &startup;
    if arguments.check_config {
        let of_state = configuration.check_state_directory(source)?;
        println!("{}: configuration is valid for host {host_name}", arguments.config.display());
        warnings.iter().chain(&of_state).for_each(|warning| println!("{warning}"));
        return Ok(());
    }
    // Handle `--may-restart` only after the configuration has loaded. If the configuration is invalid, a restart is
    // unsafe, because the agent would not start again.
    if arguments.may_restart || arguments.may_reboot {
        restart_check::check_stored_probes(&configuration.state, policy)?;
    }
    if arguments.may_restart {
        return restart_check::may_restart(&configuration.state).map_err(anyhow::Error::new);
    }
    if arguments.may_remove {
        return restart_check::may_remove(&configuration.state).map_err(anyhow::Error::new);
    }
    if arguments.may_reboot {
        return restart_check::may_reboot(&configuration.state).map_err(anyhow::Error::new);
    }

    daemon::run(startup, executor_runtime).await
}

async fn take_control(config: &Path, args: &TakeControlArgs) -> anyhow::Result<()> {
    let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
    let policy = Arc::new(ArcSwap::from_pointee(Policy::load(&configuration.policy)?));
    let runner = startup::action_runner(&configuration, policy, startup::host_from_config(&configuration)?);
    args.run(&configuration.state, &startup::systemd_root(&configuration, &runner.host), &runner).await
}
