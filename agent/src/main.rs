//! `baton-agent`: loads the configuration, opens the journal, and maintains coordinator sessions until shutdown.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use baton_agent::{
    action,
    commands::{
        emergency::{HandBackArgs, TakeControlArgs},
        join, restart_check,
        self_test::{self, checklist},
    },
    config::{AgentConfig, AgentShutdownBehavior},
    executor::{self, TaskExecutor, failpoints},
    fencing::{
        commit_confirmation, failsafe, removed_groups, shutdown::prepare_exit, start_conditions,
        start_permits::StartPermitFiles, stray_processes::ProbeBasedStrayProcessDetector, supervisor,
        watchdog::Watchdog,
    },
    host::{HostServiceEnvironment, blocking, file_permissions, resources::HostResourceGauge},
    http::{metrics::AgentMetrics, status::HttpStatusSource},
    os_service,
    policy::Policy,
    runner::ActionRunner,
    secrets::{SecretStore, SecretStoreOptions},
    session::{
        self,
        discovery::{self, CoordinatorAddressBook},
        revoked_coordinators::RevokedCoordinators,
    },
    state::{
        emergency_files,
        journal::{self, Journal},
        probe_history,
        role_confirmations::{self, RoleConfirmations},
        shared_state::SharedHostState,
    },
    supervision,
};
use baton_model::{ids::HostName, time::Moment};
use baton_platform::{
    atomic_file::{self, AtomicWriteOptions},
    backoff::BackoffOptions,
    clock::{Clock as _, SystemClock},
    config::ConfigSource,
    dial::TcpDialer,
    enrolment, error_chain,
    identity::Identity,
    listen::TcpConnectionListener,
    os, os_version, path_checks, private_files,
    random::RandomSource,
    shutdown::SignalHandler,
    supervisor::{BackgroundTaskFailure, BackgroundTaskFailureCause, TaskSupervisor},
    telemetry::{self, LogOptions},
    tls::{self, ConnectOptions, MtlsConnector, RELOAD_PERIOD_DEFAULT, ReloadableTlsIdentity},
};
use clap::{Args, Parser, Subcommand, builder::PossibleValuesParser};
use tokio_util::sync::CancellationToken;

/// Shutdown timeout for sessions. Running tasks are in the journal, and resume after a restart.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

const POLICY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of concurrent dry runs. A plan requests them for many steps at once.
const OBSERVATIONS_MAX: usize = 64;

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

#[derive(Debug, Args)]
struct SelfTestArgs {
    #[arg(value_parser = PossibleValuesParser::new(checklist::products().chain([os_service::SELF_TEST])))]
    product: String,
    /// The product's group file, edited for your site.
    #[arg(long, value_name = "FILE", default_value = "group.yaml")]
    group: PathBuf,
    /// This host's name in the group file. Defaults to the machine's host name.
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// The output file. Defaults to self-test-PRODUCT-HOST.json in the current directory.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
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
        Some(AgentCommand::SelfTest(args)) => return run_self_test(&arguments.config, args).await,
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
    let source = ConfigSource::read(&arguments.config)?;
    let configuration: AgentConfig = source.parse()?;
    configuration.check().with_context(|| format!("invalid configuration in {}", arguments.config.display()))?;
    let policy = Policy::load(&configuration.policy)?;
    let tls_identity = ReloadableTlsIdentity::load(&configuration.identity)?;
    let Identity::Agent { host } = tls_identity.identity() else {
        bail!(
            "BTN-0304 the certificate in {} belongs to {}, not to an agent. Create an agent certificate \
             with \"baton ca agent HOST\", and store it in a directory that only the agent uses.",
            configuration.identity.display(),
            tls_identity.identity()
        );
    };
    let host_name = HostName::new(host.as_str()).context("the certificate does not contain a valid host name")?;
    let files = [&arguments.config, &configuration.policy].into_iter().chain(&configuration.powershell_script);
    let mut warnings: Vec<String> =
        files.filter_map(|file| Some(file_permissions::find_insecure_path(file)?.to_string())).collect();
    warnings.extend(configuration.warnings(&source));
    warnings.extend(path_checks::path_warnings(configuration.named_files(&source), private_files::this_user()));
    warnings.extend_from_slice(policy.warnings());
    let outdated = os_version::version_warnings();
    warnings.extend_from_slice(&outdated);
    let mut host = host_from_config(&configuration)?;
    if arguments.check_config {
        warnings.extend(configuration.check_state_directory(&source)?);
        println!("{}: configuration is valid for host {host_name}", arguments.config.display());
        warnings.iter().for_each(|warning| println!("{warning}"));
        return Ok(());
    }
    // Handle `--may-restart` only after the configuration has loaded. If the configuration is invalid, a restart is
    // unsafe, because the agent would not start again.
    if arguments.may_restart || arguments.may_reboot {
        restart_check::check_stored_probes(&configuration.state, &policy)?;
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
    init_log(&configuration)?;

    let state = &configuration.state;
    private_files::create_dir_all(state)
        .with_context(|| format!("cannot create the state directory {}", state.display()))?;
    let path = state.join(journal::FILE);
    let mut journal = Journal::open(&path).with_context(|| format!("cannot open the journal {}", path.display()))?;

    let stop = CancellationToken::new();
    let policy = Arc::new(ArcSwap::from_pointee(policy));
    let (policy_error, mut policy_errors) = tokio::sync::watch::channel(None);
    let reload = {
        let (policy, path, tls_identity) = (policy.clone(), configuration.policy.clone(), tls_identity.clone());
        move || {
            telemetry::reopen();
            tls_identity.reload();
            if let Some(warning) = file_permissions::find_insecure_path(&path) {
                tracing::warn!("{warning}");
            }
            match Policy::load(&path) {
                Ok(new) => {
                    new.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
                    policy.store(Arc::new(new));
                    policy_error.send_replace(None);
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reload the policy; keeping the previous one");
                    policy_error.send_replace(Some(error.to_string()));
                }
            }
        }
    };
    let shutdown_requested = CancellationToken::new();
    let _signals = SignalHandler::listen(shutdown_requested.clone(), reload).context("cannot listen for signals")?;
    // A reload was ignored until now, and the policy may have changed since it was read.
    policy.store(Arc::new(Policy::load(&configuration.policy)?));
    let tasks = TaskSupervisor::new(stop.clone());
    tasks.spawn("certificate reload", tls_identity.clone().watch(RELOAD_PERIOD_DEFAULT, stop.clone()));
    let connector = MtlsConnector::new(Arc::new(TcpDialer), tls_identity.clone(), ConnectOptions::default());
    let directory = CoordinatorAddressBook::default();
    let (known, file) = (directory.clone(), configuration.coordinators.clone());
    let coordinators = move || known.all(&file);
    let every = enrolment::RENEWAL_INTERVAL;
    tasks.spawn(
        "certificate renewal",
        enrolment::run_renewal_loop(tls_identity.clone(), connector.clone(), coordinators, every, stop.clone()),
    );

    let clock = Arc::new(SystemClock::new());
    journal
        .begin_waiting(clock.as_ref(), &state.join("boot-id"))
        .with_context(|| format!("cannot write the journal {}", path.display()))?;
    // Log warnings only now, so that they do not obscure a journal error at startup.
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    let host_state = SharedHostState::new(clock.clone(), journal.ledger());
    probe_history::restore(&host_state, state);
    let emergency = emergency_files::synchronize(&host_state, state, &Default::default())
        .context("cannot read the files of emergency control")?;
    tasks.spawn(
        "emergency control",
        emergency_files::maintain(host_state.clone(), state.clone(), emergency, stop.clone()),
    );
    let reporter = host_state.clone();
    tasks.spawn("policy reload", async move {
        while policy_errors.changed().await.is_ok() {
            reporter.set_policy_error(policy_errors.borrow_and_update().clone());
        }
    });
    tasks.spawn("policy check", check_policy_files(configuration.policy.clone(), host_state.clone(), stop.clone()));
    if !outdated.is_empty() {
        host_state.set_outdated_software(format!("{host_name}: {}", outdated.join("; ")));
    }
    if let Some(reason) = os_service::restart_time_problem(state) {
        tracing::warn!("BTN-0566 this host cannot be primary for a group with a lease: {reason}");
        host_state.set_restart_time_problem(reason);
    }
    let random = RandomSource::from_system();
    let permits = StartPermitFiles::new(systemd_root(&configuration, &host), host_state.clone());
    host.permits = Some(Arc::new(permits.clone()));
    host.stray_process_detector = Some(Arc::new(ProbeBasedStrayProcessDetector::new(host_state.clone())));
    let runner = ActionRunner {
        policy,
        secrets: Arc::new(SecretStore::new(configuration.secret_store_options(credentials()))),
        host,
        bind: Arc::new(action::bind),
    };
    let options = executor::ExecutorOptions {
        host_name: host_name.clone(),
        state_directory: state.clone(),
        runner: runner.clone(),
        clock: clock.clone(),
        tasks_max: configuration.tasks_max,
        observations_max: OBSERVATIONS_MAX,
        crash: Arc::new(failpoints::NoFailpoints),
        host_state: host_state.clone(),
    };
    let confirmations = RoleConfirmations::default();
    let has_http = configuration.http.is_some();
    // Bind the HTTP port before starting the fencing supervisor. Once the supervisor has armed the watchdog, a startup
    // failure could reset the host.
    if let Some(http) = configuration.http {
        let listener = TcpConnectionListener::bind(http.listen).await;
        let listener = listener.with_context(|| format!("cannot listen for load balancers on {}", http.listen))?;
        let metrics = http.metrics.then(|| AgentMetrics::new(tls_identity.clone(), path.clone(), clock.now_unix_ms()));
        let status_source = HttpStatusSource::new(
            host_state.clone(),
            host_name.clone(),
            confirmations.clone(),
            clock.clone(),
            metrics,
            runner.clone(),
        );
        tasks.spawn("HTTP server", baton_web::serve(listener, status_source, stop.clone()));
    } else {
        host_state.set_http_disabled();
    }
    let watchdog = Watchdog::new(configuration.watchdog);
    tasks.spawn(
        "shutdown",
        handle_shutdown(shutdown_requested, configuration.on_stop, host_state.clone(), stop.clone()),
    );
    tasks.spawn("start conditions", start_conditions::maintain(options.clone(), permits.clone(), stop.clone()));
    tasks.spawn(
        "restart status",
        restart_check::maintain_status_file(
            host_state.clone(),
            configuration.on_stop.is_none(),
            state.clone(),
            stop.clone(),
        ),
    );
    tasks.spawn("removed groups", removed_groups::maintain(host_state.clone(), runner.clone(), stop.clone()));
    tasks.spawn("failsafe mode", failsafe::maintain(host_state.clone(), runner.clone(), stop.clone()));
    tasks.spawn("commit confirmation", commit_confirmation::maintain(host_state.clone(), runner.clone(), stop.clone()));
    let (executor, handle) = TaskExecutor::new(options, journal);
    let guard = supervisor::FencingSupervisorOptions {
        host_name: host_name.clone(),
        performer: runner,
        clock: clock.clone(),
        executor: handle.clone(),
        permits: Some(permits),
        random: random.fork(),
        watchdog,
    };
    let supervisor_stop = CancellationToken::new();
    let history = tasks
        .spawn("probe history", probe_history::maintain(host_state.clone(), state.clone(), supervisor_stop.clone()));
    let guard = supervisor::start(guard, host_state.clone(), supervisor_stop.clone())
        .context("cannot start the fencing supervisor")?;
    let heartbeat_max = configuration.heartbeat_max.to_std();
    let session_options = session::CoordinatorSessionOptions {
        connector,
        clock: clock.clone(),
        boot: format!("{:016x}", random.next_u64()),
        random,
        backoff: BackoffOptions::default(),
        cluster: configuration.cluster.clone(),
        heartbeat_max: if has_http {
            heartbeat_max.min(role_confirmations::HEARTBEAT_INTERVAL_MAX)
        } else {
            heartbeat_max
        },
        state_directory: state.clone(),
        host_state: host_state.clone(),
        confirmations,
        gauge: HostResourceGauge::of_this_host(),
        directory,
        revoked_coordinators: RevokedCoordinators::new(configuration.coordinators.len()),
    };
    let mut sessions = Vec::new();
    for address in &configuration.coordinators {
        let session = session::maintain_session(session_options.clone(), address.clone(), handle.clone(), stop.clone());
        sessions.push(tasks.spawn("session", session));
    }
    let file = configuration.coordinators.clone();
    sessions.push(tasks.spawn(
        "coordinator discovery",
        discovery::maintain_discovered_sessions(session_options, file, handle, stop.clone()),
    ));
    tracing::info!(host = %host_name, coordinators = configuration.coordinators.len(), "agent started");

    // The agent must not act without its journal, so the process exits when the executor does.
    let executing = async {
        let _stops = stop.clone().drop_guard();
        let executed = executor_runtime.spawn(executor.run(stop.clone())).await.context("the executor has failed")?;
        executed.with_context(|| format!("cannot write the journal {}", path.display()))
    };
    let supervising = async {
        let _stops = stop.clone().drop_guard();
        stop.run_until_cancelled(supervision::failed_and_safe_to_exit(&tasks, &host_state)).await
    };
    let running = async {
        let (executed, failure) = tokio::join!(executing, supervising);
        let result = failure.map_or(executed, |failure| Err(failure.into()));
        let deadline = tokio::time::Instant::now() + SHUTDOWN_TIMEOUT;
        for session in sessions {
            let _ = tokio::time::timeout_at(deadline, session).await;
        }
        // The coordinator sessions have ended, so leases are no longer renewed. Keep the agent running until the
        // primary-only components have stopped, because nothing else would fence them.
        if let Err(error) = &result {
            tracing::error!("the agent will exit once all exclusive components have stopped: {error:#}");
            supervisor::wait_until_fenced(&host_state).await;
        }
        result
    };
    let result = tokio::select! {
        result = running => result,
        // The fencing supervisor has ended. Exit immediately with the watchdog still armed, because only a new agent
        // process can enforce leases again.
        () = supervisor_stop.cancelled() => bail!(BackgroundTaskFailure { task: "guard", cause: BackgroundTaskFailureCause::Ended }),
    };
    supervisor_stop.cancel();
    let _ = guard.join();
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, history).await.is_err() {
        tracing::warn!("timed out saving the probe history");
    }
    tracing::info!("agent stopped");
    result
}

fn host_from_config(configuration: &AgentConfig) -> anyhow::Result<HostServiceEnvironment> {
    let mut host = HostServiceEnvironment { bus: configuration.bus.clone(), ..HostServiceEnvironment::default() };
    host.use_systemd = match std::env::var_os("BATON_SYSTEMD").unwrap_or_default() {
        value if value.is_empty() => true,
        value if value == "off" => false,
        value => bail!("BTN-0481 the environment variable BATON_SYSTEMD is {value:?}: set it to \"off\", or unset it"),
    };
    host.https_proxy = configuration.outbound.clone().map(Arc::new);
    host.state_directory = Some(configuration.state.clone());
    host.powershell_script.clone_from(&configuration.powershell_script);
    if let Some(directory) = &configuration.init_scripts {
        host.init_scripts = directory.clone();
    }
    Ok(host)
}

/// The drop-ins and start permits of a systemd that this agent does not use belong to another agent.
fn systemd_root(configuration: &AgentConfig, host: &HostServiceEnvironment) -> PathBuf {
    if host.use_systemd {
        configuration.host_root.clone().unwrap_or_else(|| "/".into())
    } else {
        configuration.state.clone()
    }
}

async fn take_control(config: &Path, args: &TakeControlArgs) -> anyhow::Result<()> {
    let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
    let runner = ActionRunner {
        policy: Arc::new(ArcSwap::from_pointee(Policy::load(&configuration.policy)?)),
        secrets: Arc::new(SecretStore::new(configuration.secret_store_options(credentials()))),
        host: host_from_config(&configuration)?,
        bind: Arc::new(action::bind),
    };
    args.run(&configuration.state, &systemd_root(&configuration, &runner.host), &runner).await
}

fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

/// Runs a self-test. If the agent is not configured yet, secrets are read from the default directory.
async fn run_self_test(config: &Path, args: SelfTestArgs) -> anyhow::Result<()> {
    if args.product == os_service::SELF_TEST {
        let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
        println!("{}", os_service::measure(&configuration.state).await?);
        return Ok(());
    }
    let (secrets, host_environment) = match config.exists() {
        true => {
            let configuration: AgentConfig = ConfigSource::read(config)?.parse()?;
            (configuration.secret_store_options(credentials()), host_from_config(&configuration)?)
        }
        false => {
            let directory = Some(Path::new(os::AGENT_CONFIGURATION).with_file_name("secrets"));
            (SecretStoreOptions { directory, ..SecretStoreOptions::default() }, HostServiceEnvironment::default())
        }
    };
    let options = self_test::SelfTestOptions {
        product: args.product,
        group: args.group,
        host: args.host,
        secrets: Arc::new(SecretStore::new(secrets)),
        host_access: host_environment,
        now: Moment(SystemClock::new().now_unix_ms()),
    };
    let self_test::SelfTestOutcome { report, redactors: known } = self_test::perform(&options).await?;
    let name = || PathBuf::from(format!("self-test-{}-{}.json", report.product, report.host));
    let path = args.to.unwrap_or_else(name);
    let owner_only = AtomicWriteOptions { mode: Some(0o600), ..AtomicWriteOptions::default() };
    atomic_file::write(&path, report.to_json(&known).as_bytes(), &owner_only)?;
    report.doubts.iter().for_each(|warning| println!("{warning}"));
    let (answers, warnings) = (report.answers.len(), report.doubts.len());
    println!(
        "Wrote {answers} results and {warnings} warnings to {}. Review the file before you share it.",
        path.display()
    );
    Ok(())
}

/// Reports invalid policy files before they keep the agent from starting. The policy in force does not change.
async fn check_policy_files(path: PathBuf, host_state: SharedHostState, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(POLICY_CHECK_INTERVAL)).await.is_some() {
        let path = path.clone();
        let check = blocking::run_blocking_io(POLICY_CHECK_INTERVAL, move |call| {
            call.enter(&path)?;
            Ok(Policy::load(&path).err().map(|error| error.to_string()))
        });
        if let Ok(error) = check.await {
            host_state.set_policy_error(error);
        }
    }
}

async fn handle_shutdown(
    shutdown_requested: CancellationToken,
    on_stop: Option<AgentShutdownBehavior>,
    host_state: SharedHostState,
    stop: CancellationToken,
) {
    shutdown_requested.cancelled().await;
    prepare_exit(on_stop, &host_state).await;
    stop.cancel();
}

fn init_log(configuration: &AgentConfig) -> anyhow::Result<()> {
    let log = &configuration.log;
    let defaults = LogOptions::default();
    let target = os_service::log_target(log.file.clone());
    let filter = log.filter.clone().unwrap_or(defaults.filter);
    telemetry::init(&LogOptions { format: log.format, target, filter })?;
    Ok(())
}
