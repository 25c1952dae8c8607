//! The `baton-lab` program. It builds a simulated installation, runs a demo scenario on it, and reports whether every
//! check passed. Run it with `cargo lab`, or as `./baton-lab` from a release archive. Hidden subcommands implement the
//! simulated products' processes.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Context as _, Result, bail, ensure};
use baton_lab::{
    cluster::{BUSY_MACHINE_RAFT_TIMING, BatonBinaries, TestAgentConfig, TestBatonCluster},
    data_mover, genesys, horizon,
    installation::{HorizonEnvironmentSize, HorizonInstallation},
    isolation::{self, IsolatedLab},
    packages::{self, DatabasePackages},
    persistent_chat, pom, postgresql,
    processes::TestProcessRegistry,
    shell,
    site::SiteLab,
    sqlserver,
    story::{self, RunOutputVerbosity, ScenarioReporter},
};
use clap::{Parser, Subcommand};
use tokio::runtime::Runtime;

/// Demonstrate and test Baton on a simulated installation with real servers, on one machine.
#[derive(Debug, Parser)]
#[command(name = "baton-lab", version)]
struct LabCliArgs {
    #[command(subcommand)]
    lab: Option<DemoLabSubcommand>,
}

#[derive(Debug, Subcommand)]
enum DemoLabSubcommand {
    /// Avaya POM: SQL Server switchover within one data centre, and back. Needs no extra packages.
    AvayaPom(LabScenarioOptions),
    /// VMware Horizon DaaS: Slony-I on PostgreSQL; failover, promotion, rejoin and planned switchback.
    HorizonDaas {
        #[command(flatten)]
        options: LabScenarioOptions,
        /// Thousands of rows in the large tables of each database.
        #[arg(long, default_value_t = 10)]
        thousands: u32,
    },
    /// Genesys Framework: two sites with an asynchronous availability group; forced failover, switchback and reseed.
    GenesysFramework(LabScenarioOptions),
    /// Lync / Skype Persistent Chat: log shipping between data centres; failover and failback. Needs no extra packages.
    PersistentChat(LabScenarioOptions),
    /// Teradata Data Mover: automatic failover from the primary to the secondary servers, and switchback.
    TeradataDataMover(LabScenarioOptions),
    /// PostgreSQL streaming replication: compares switchovers by Baton and by a plain script, then the group heals
    /// itself after a server crash and after a host failure.
    Postgresql(LabScenarioOptions),
    /// Two sites with PostgreSQL, an application that depends on it, Genesys Framework, Persistent Chat and Data Mover:
    /// planned site moves, the loss of a site, a forced site failover, and the way back.
    Site(LabScenarioOptions),
    /// Test real SQL Server instances: runs the conformance cases and the agent's actions, and writes an evidence file.
    Sqlserver(baton_sqlserver_kit::command::ConformanceOptions),
    /// An empty cluster with agents, for your own group files. Runs until Ctrl-C.
    Bare {
        /// Number of agents to start, named h1, h2, …
        #[arg(long, default_value_t = 3)]
        agents: u16,
        /// Open the web console on the lab.
        #[arg(long)]
        web: bool,
        /// Directory for the lab's files; if it is not empty, the lab adds a subdirectory. Temporary by default.
        #[arg(long)]
        directory: Option<PathBuf>,
    },
}

#[derive(Debug, clap::Args)]
struct LabScenarioOptions {
    /// Print the results as one JSON document on stdout.
    #[arg(long)]
    json: bool,
    /// Keep the lab running after the scenario until Ctrl-C, and print how to connect "baton" to it from another shell.
    #[arg(long)]
    keep: bool,
    /// Like --keep, and open the web console on the lab.
    #[arg(long)]
    web: bool,
    /// Directory for the lab's files; if it is not empty, the lab adds a subdirectory. Temporary by default.
    #[arg(long)]
    directory: Option<PathBuf>,
}

impl LabScenarioOptions {
    /// Returns how much output to show for a runbook run: `Quiet` if `--json` is set, and `interactive` otherwise.
    fn verbosity(&self, interactive: RunOutputVerbosity) -> RunOutputVerbosity {
        if self.json { RunOutputVerbosity::Quiet } else { interactive }
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned()).collect();
    if let Some(exit_code) = horizon::run_hidden_subcommand(&arguments) {
        return exit_code;
    }
    let result = match LabCliArgs::parse().lab {
        None => {
            // Use the name under which this program was started, because it differs between a cargo build and an
            // unpacked release.
            let program_name = std::env::args().next().unwrap_or_else(|| "baton-lab".to_owned());
            println!(
                "Labs:\n  avaya-pom             Avaya POM: SQL Server AlwaysOn in one data centre, \
                 switchover and back; installs nothing\n  horizon-daas          VMware Horizon DaaS: \
                 Slony-I on PostgreSQL, failover and switchback\n  genesys-framework     Genesys Framework: \
                 two sites, simulated SQL Server; forced failover and switchback\n  persistent-chat       \
                 Lync / Skype Persistent Chat: log shipping between data centres; installs nothing\n  \
                 teradata-data-mover   Teradata Data Mover: real PostgreSQL repositories; automatic \
                 failover and switchback\n  postgresql            real PostgreSQL with streaming \
                 replication; switchover, server crash, host loss, self-healing\n  site                  four groups at two \
                 sites; site switchover, site loss, site failover and back\n  sqlserver --real      the \
                 conformance kit, for your own SQL Server instances or containers\n  bare                  an empty \
                 cluster with agents, for your own group files\n\nRun one with \"{program_name} NAME\". For its \
                 options, run \"{program_name} NAME --help\"."
            );
            return ExitCode::SUCCESS;
        }
        Some(lab) => run(lab),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs a lab. Returns whether every check passed.
fn run(lab: DemoLabSubcommand) -> Result<bool> {
    let (directory, databases): (_, Option<&DatabasePackages>) = match &lab {
        // This one tests the user's own servers, with the user's environment.
        DemoLabSubcommand::Sqlserver(options) => {
            return Runtime::new()?.block_on(baton_sqlserver_kit::command::run(options));
        }
        DemoLabSubcommand::AvayaPom(options)
        | DemoLabSubcommand::PersistentChat(options)
        | DemoLabSubcommand::GenesysFramework(options) => (&options.directory, None),
        DemoLabSubcommand::HorizonDaas { options, .. } => (&options.directory, Some(&packages::HORIZON)),
        DemoLabSubcommand::TeradataDataMover(options) => (&options.directory, Some(&packages::DATA_MOVER)),
        DemoLabSubcommand::Postgresql(options) | DemoLabSubcommand::Site(options) => {
            (&options.directory, Some(&packages::POSTGRESQL))
        }
        DemoLabSubcommand::Bare { directory, .. } => (directory, None),
    };
    // SAFETY: the first other thread is started below, with the runtime.
    let isolated = &unsafe { IsolatedLab::enter(directory.as_deref(), databases) }?;
    Runtime::new()?.block_on(async {
        match &lab {
            DemoLabSubcommand::AvayaPom(options) => avaya_pom(isolated, options).await,
            DemoLabSubcommand::PersistentChat(options) => persistent_chat(isolated, options).await,
            DemoLabSubcommand::HorizonDaas { options, thousands } => horizon_daas(isolated, options, *thousands).await,
            DemoLabSubcommand::GenesysFramework(options) => genesys_framework(isolated, options).await,
            DemoLabSubcommand::TeradataDataMover(options) => teradata_data_mover(isolated, options).await,
            DemoLabSubcommand::Postgresql(options) => postgresql(isolated, options).await,
            DemoLabSubcommand::Site(options) => site(isolated, options).await,
            DemoLabSubcommand::Bare { agents, web, .. } => bare(isolated, *agents, *web).await,
            DemoLabSubcommand::Sqlserver(_) => unreachable!("it has returned above"),
        }
    })
}

/// The directory and binaries needed to build a simulated installation.
struct LabBuildContext<'a> {
    directory: &'a Path,
    /// The current executable, which also implements the simulated products' processes.
    helper: PathBuf,
    binaries: BatonBinaries,
}

/// Builds a simulated installation and runs its demo scenario. Returns whether every check passed.
async fn run_lab<World>(
    name: &'static str,
    isolated: &IsolatedLab,
    options: &LabScenarioOptions,
    run_scenario: impl AsyncFnOnce(LabBuildContext<'_>, &mut ScenarioReporter) -> Result<(World, Result<()>)>,
    cluster: impl Fn(&World) -> &TestBatonCluster,
) -> Result<bool> {
    let helper = std::env::current_exe().context("cannot find the current executable")?;
    let binaries = BatonBinaries::locate()?;
    let mut reporter = ScenarioReporter::new(name);
    reporter.chapter("Building the lab environment");
    let context = LabBuildContext { directory: &isolated.directory, helper, binaries };
    // Catch Ctrl-C, so that all processes can be cleaned up before exiting. The signal also interrupts any running
    // `baton` command. The scenario may therefore return an error before this task has noticed the signal.
    let mut interrupted = tokio::spawn(tokio::signal::ctrl_c());
    let result = tokio::select! {
        result = run_scenario(context, &mut reporter) => Some(result),
        _ = &mut interrupted => None,
    };
    let Some(result) = result.filter(|_| !interrupted.is_finished()) else {
        bail!("interrupted; the lab was shut down")
    };
    let (world, result) = result?;
    if let Err(error) = result {
        reporter.check("the scenario ran to completion", false, format!("{error:#}"));
    }
    let passed = reporter.finish();
    if options.json {
        println!("{}", serde_json::to_string_pretty(&reporter.record)?);
    } else {
        println!("{}", reporter.record.table());
    }
    if !passed && let Some(warning) = isolation::overload_warning() {
        eprintln!("{warning}");
    }
    if options.keep || options.web {
        keep_running(isolated, cluster(&world), options.web).await?;
    } else if passed && !options.json {
        eprintln!("Next: add --keep to try commands yourself, or set up real hosts with docs/tutorials/postgresql.md");
    }
    Ok(passed)
}

/// Prints a build progress line.
fn print_progress(line: &str) {
    eprintln!("          {line}");
}

async fn avaya_pom(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    // Simulated SQL Server operations take half as long as in a small real installation, to keep the demo short.
    let timing = sqlserver::world::SimulationTimings {
        failover_resolving_ms: 900,
        failover_recovering_ms: 900,
        ..sqlserver::world::SimulationTimings::default()
    };
    let setting = pom::AvayaPomLabOptions { timing, warm_up_ms: 80, ..pom::AvayaPomLabOptions::default() };
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let mut pom =
            pom::AvayaPomLab::build(context.directory, context.helper, context.binaries, &setting, print_progress)
                .await?;
        let result = story::pom::run_scenario(&mut pom, reporter, options.verbosity(RunOutputVerbosity::Brief)).await;
        anyhow::Ok((pom, result))
    };
    run_lab("avaya-pom", isolated, options, run_scenario, |pom| &pom.cluster).await
}

async fn persistent_chat(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let LabBuildContext { directory, helper, binaries } = context;
        let mut chat =
            persistent_chat::PersistentChatLab::build(directory, helper, binaries, true, print_progress).await?;
        let result =
            story::persistent_chat::run_scenario(&mut chat, reporter, options.verbosity(RunOutputVerbosity::Brief))
                .await;
        anyhow::Ok((chat, result))
    };
    run_lab("persistent-chat", isolated, options, run_scenario, |chat| &chat.cluster).await
}

async fn horizon_daas(isolated: &IsolatedLab, options: &LabScenarioOptions, thousands: u32) -> Result<bool> {
    let programs = isolated.programs()?;
    let size = HorizonEnvironmentSize { tenant: true, thousands };
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let LabBuildContext { directory, helper, binaries } = context;
        let mut horizon =
            HorizonInstallation::build(directory, programs, helper, binaries, size, print_progress).await?;
        let result =
            story::horizon::run_scenario(&mut horizon, reporter, options.verbosity(RunOutputVerbosity::Live)).await;
        anyhow::Ok((horizon, result))
    };
    run_lab("horizon-daas", isolated, options, run_scenario, |horizon| &horizon.cluster).await
}

async fn genesys_framework(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let LabBuildContext { directory, helper, binaries } = context;
        let mut lab = genesys::GenesysInstallation::build(
            directory,
            helper,
            binaries,
            genesys::GenesysSimulationSpeed::Demo,
            print_progress,
        )
        .await?;
        let result =
            story::genesys::run_scenario(&mut lab, reporter, options.verbosity(RunOutputVerbosity::Live)).await;
        anyhow::Ok((lab, result))
    };
    run_lab("genesys-framework", isolated, options, run_scenario, |lab| &lab.cluster).await
}

async fn teradata_data_mover(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    let programs = isolated.programs()?;
    let setting =
        data_mover::installation::DataMoverGroupOptions { raft_config: BUSY_MACHINE_RAFT_TIMING, ..Default::default() };
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let LabBuildContext { directory, helper, binaries } = context;
        let mut lab =
            data_mover::DataMoverInstallation::build(directory, programs, helper, binaries, &setting, print_progress)
                .await?;
        let result =
            story::data_mover::run_scenario(&mut lab, reporter, options.verbosity(RunOutputVerbosity::Brief)).await;
        anyhow::Ok((lab, result))
    };
    run_lab("teradata-data-mover", isolated, options, run_scenario, |lab| &lab.cluster).await
}

async fn postgresql(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    let programs = isolated.programs()?;
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        print_progress("starting a PostgreSQL primary, a standby, and clients that write continuously");
        let world = postgresql::PostgresTestServers::build(context.directory, &programs).await?;
        // For comparison, first measure a switchover done by a plain script. This must happen before Baton is
        // installed, because Baton's agents would stop a server that the script promotes.
        story::postgresql::run_script_baseline(&world, reporter).await?;
        let mut lab = postgresql::PostgresServersWithBaton::take_over(
            world,
            context.directory,
            context.binaries,
            print_progress,
        )?;
        let result =
            story::postgresql::run_scenario(&mut lab, reporter, options.verbosity(RunOutputVerbosity::Brief)).await;
        anyhow::Ok((lab, result))
    };
    run_lab("postgresql", isolated, options, run_scenario, |lab| &lab.cluster).await
}

async fn site(isolated: &IsolatedLab, options: &LabScenarioOptions) -> Result<bool> {
    let programs = isolated.programs()?;
    let run_scenario = async |context: LabBuildContext<'_>, reporter: &mut ScenarioReporter| {
        let LabBuildContext { directory, helper, binaries } = context;
        let mut lab = SiteLab::build(directory, &programs, helper, binaries, print_progress).await?;
        let result = story::site::run_scenario(&mut lab, reporter, options.verbosity(RunOutputVerbosity::Brief)).await;
        anyhow::Ok((lab, result))
    };
    run_lab("site", isolated, options, run_scenario, |lab| &lab.cluster).await
}

async fn bare(isolated: &IsolatedLab, agents: u16, web: bool) -> Result<bool> {
    let binaries = BatonBinaries::locate()?;
    let (registry, _) = TestProcessRegistry::create_with_cleanup(&isolated.directory)?;
    let network = horizon::LoopbackAddressRange::claim_any()?;
    let range = network.address(1).octets();
    let mut cluster =
        TestBatonCluster::start(&registry, &isolated.directory.join("baton"), [range[1], range[2]], binaries)?;
    for number in 1..=agents {
        cluster.add_agent(&registry, &format!("h{number}"), &TestAgentConfig::default())?;
    }
    eprintln!(
        "started {agents} agents. Their policy files allow nothing yet: edit {}/h1/policy.toml (and those \
         of the other hosts), then send the agent SIGHUP",
        cluster.directory().display()
    );
    keep_running(isolated, &cluster, web).await?;
    registry.sweep()?;
    Ok(true)
}

/// Leaves everything running until Ctrl-C. With `web`, it also runs the web console, which prints its own address.
async fn keep_running(isolated: &IsolatedLab, cluster: &TestBatonCluster, web: bool) -> Result<()> {
    println!("The lab keeps running until Ctrl-C. In another shell:");
    let variables: Vec<String> =
        cluster.environment().iter().map(|(name, value)| format!("{name}={}", shell::quote(value))).collect();
    println!("  export {}", variables.join(" "));
    let console = async {
        let mut command = tokio::process::Command::from(cluster.command(&["web"]));
        command.envs(isolated.desktop_environment());
        let status = command.kill_on_drop(true).status().await.context("cannot start \"baton web\"")?;
        ensure!(status.success(), "\"baton web\" failed: {status}");
        Ok(())
    };
    tokio::select! {
        interrupted = tokio::signal::ctrl_c() => interrupted.context("wait for Ctrl-C"),
        ended = console, if web => ended,
    }
}
