//! Assembles a running agent: the journal, the executor, fencing and the coordinator sessions.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use baton_platform::{
    backoff::BackoffOptions,
    clock::{Clock as _, SystemClock},
    dial::TcpDialer,
    enrolment,
    listen::TcpConnectionListener,
    private_files,
    random::RandomSource,
    shutdown::SignalHandler,
    supervisor::{BackgroundTaskFailure, BackgroundTaskFailureCause, TaskSupervisor},
    telemetry::{self, LogOptions},
    tls::{ConnectOptions, MtlsConnector, RELOAD_PERIOD_DEFAULT},
};
use tokio_util::sync::CancellationToken;

use crate::{
    commands::restart_check,
    config::{AgentConfig, AgentShutdownBehavior},
    executor::{self, TaskExecutor, failpoints},
    fencing::{
        commit_confirmation, failsafe, removed_groups, shutdown::prepare_exit, start_conditions,
        start_permits::StartPermitFiles, stray_processes::ProbeBasedStrayProcessDetector, supervisor,
        watchdog::Watchdog,
    },
    http::{metrics::AgentMetrics, status::HttpStatusSource},
    os_service,
    policy::Policy,
    policy_reload,
    session::{
        self,
        discovery::{self, CoordinatorAddressBook},
        revoked_coordinators::RevokedCoordinators,
    },
    startup::{self, AgentStartup},
    state::{
        emergency_files,
        journal::{self, Journal},
        probe_history,
        role_confirmations::{self, RoleConfirmations},
        shared_state::SharedHostState,
    },
    supervision,
    system::resources::HostResourceGauge,
};

/// Shutdown timeout for sessions. Running tasks are in the journal, and resume after a restart.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of concurrent dry runs. A plan requests them for many steps at once.
const OBSERVATIONS_MAX: usize = 64;

/// Runs until shutdown.
pub async fn run(startup: AgentStartup, executor_runtime: &tokio::runtime::Handle) -> anyhow::Result<()> {
    let AgentStartup { configuration, policy, tls_identity, host_name, mut host, warnings, outdated, .. } = startup;
    init_log(&configuration)?;

    let state = &configuration.state;
    private_files::create_dir_all(state)
        .with_context(|| format!("cannot create the state directory {}", state.display()))?;
    let path = state.join(journal::FILE);
    let mut journal = Journal::open(&path).with_context(|| format!("cannot open the journal {}", path.display()))?;

    let stop = CancellationToken::new();
    let policy = Arc::new(ArcSwap::from_pointee(policy));
    let (policy_error, policy_errors) = tokio::sync::watch::channel(None);
    let reload = {
        let (policy, path, tls_identity) = (policy.clone(), configuration.policy.clone(), tls_identity.clone());
        move || {
            telemetry::reopen();
            tls_identity.reload();
            policy_error.send_replace(policy_reload::reload(&policy, &path));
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
    tasks.spawn("policy reload", policy_reload::report_errors(policy_errors, host_state.clone()));
    tasks.spawn(
        "policy check",
        policy_reload::check_policy_files(configuration.policy.clone(), host_state.clone(), stop.clone()),
    );
    if !outdated.is_empty() {
        host_state.set_outdated_software(format!("{host_name}: {}", outdated.join("; ")));
    }
    if let Some(reason) = os_service::restart_time_problem(state) {
        tracing::warn!("BTN-0566 this host cannot be primary for a group with a lease: {reason}");
        host_state.set_restart_time_problem(reason);
    }

    let random = RandomSource::from_system();
    let permits = StartPermitFiles::new(startup::systemd_root(&configuration, &host), host_state.clone());
    host.permits = Some(Arc::new(permits.clone()));
    host.stray_process_detector = Some(Arc::new(ProbeBasedStrayProcessDetector::new(host_state.clone())));
    let runner = startup::action_runner(&configuration, policy, host);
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
