//! `baton-agent`: reads its configuration, opens its journal, and keeps its sessions until it is told to stop.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use baton_agent::{
    action, conditions,
    configuration::{Configuration, OnStop},
    confirmations::{self, Confirmations},
    distrust::Distrust,
    executor::{self, Executor, crash},
    guard,
    host::{Host, room::Gauge, writers},
    http_status::HttpStatus,
    join,
    journal::{self, Journal},
    metrics::Metrics,
    performer::Performer,
    permits::PermitFiles,
    policy::Policy,
    secrets::{SecretStore, SecretStoreOptions},
    self_test::{self, sheet},
    service, serving,
    session::{
        self,
        directory::{self, Directory},
    },
    shared_state::SharedHostState,
    supervision,
    watchdog::Watchdog,
    witnesses::ProbeWitnesses,
};
use baton_model::{ids::HostName, time::Moment};
use baton_platform::{
    atomic_file::{self, WriteOptions},
    backoff::BackoffOptions,
    causes,
    clock::{Clock as _, SystemClock},
    config::Source,
    dial::TcpDial,
    enrolment,
    identity::Identity,
    listen::TcpListen,
    named_files, private,
    random::Random,
    shutdown::Signals,
    supervisor::{FailureCause, Supervisor, TaskFailure},
    system, systems,
    telemetry::{self, LogOptions},
    tls::{self, ConnectOptions, Connector, RELOAD_PERIOD_DEFAULT, ReloadableTls},
};
use clap::{Args, Parser, Subcommand, builder::PossibleValuesParser};
use tokio_util::sync::CancellationToken;

/// How long sessions may take to end. Tasks that still run are in the journal, and the next agent takes them up.
const STOP_PATIENCE: Duration = Duration::from_secs(5);
/// An agent that exits waits for exclusive components to stop, and so much longer for those that it then kills. Both
/// times together stay below the unit's TimeoutStopSec.
const FORCE_PATIENCE: Duration = Duration::from_secs(10);
/// At most so many dry runs at once. A plan asks for those of many steps together.
const OBSERVATIONS_MAX: usize = 64;

/// Does local actions on this host, as the coordinators order and its own policy allows.
#[derive(Debug, Parser)]
#[command(name = "baton-agent", version)]
struct Arguments {
    /// The configuration file.
    #[arg(long, value_name = "FILE", default_value = system::AGENT_CONFIGURATION)]
    config: PathBuf,
    /// Read the configuration, the policy and the certificate, try the state folder, say what is wrong with them, and end.
    #[arg(long)]
    check_config: bool,
    /// Say whether the agent that runs here can be restarted without stopping a service or a run's program, and end: 0 for yes. For
    /// packages.
    #[arg(long, conflicts_with = "check_config")]
    may_restart: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Ask a real installation what Baton will have to ask it, and write the answers into a file. Changes nothing.
    /// "windows" restarts this host's agent and measures how long that takes.
    SelfTest(SelfTest),
    /// Ask for this host's certificate, with the line that "baton ca invite agent HOST" has printed. Writes the files that the agent
    /// needs, where there are none.
    Join {
        /// Left out, it is read from the standard input: no list of processes and no history has it then.
        line: Option<String>,
    },
}

#[derive(Debug, Args)]
struct SelfTest {
    #[arg(value_parser = PossibleValuesParser::new(sheet::products().chain([service::SELF_TEST])))]
    product: String,
    /// The product's group file, with your own names in it.
    #[arg(long, value_name = "FILE", default_value = "group.yaml")]
    group: PathBuf,
    /// Which of the group's hosts this is; without it the one that has this machine's name.
    #[arg(long, value_name = "NAME")]
    host: Option<String>,
    /// Where the answers go; without it self-test-PRODUCT-HOST.json, here.
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    tls::install_crypto_provider();
    let is_asked = arguments.command.is_some() || arguments.check_config || arguments.may_restart;
    let result = if is_asked { perform(arguments) } else { service::serve(move || perform(arguments)) };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("baton-agent: {}", causes::told(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn perform(arguments: Arguments) -> anyhow::Result<()> {
    // One thread: the agent mostly waits, and must stay small on a host that has other work.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    let result = runtime.block_on(run(arguments));
    runtime.shutdown_timeout(STOP_PATIENCE);
    result
}

async fn run(arguments: Arguments) -> anyhow::Result<()> {
    match arguments.command {
        Some(Command::SelfTest(asked)) => return test(&arguments.config, asked).await,
        Some(Command::Join { line }) => {
            println!("{}", join::join(&arguments.config, line).await?);
            return Ok(());
        }
        None => {}
    }
    let source = Source::read(&arguments.config)?;
    let configuration: Configuration = source.parse()?;
    configuration.check().with_context(|| format!("use {}", arguments.config.display()))?;
    let policy = Policy::load(&configuration.policy)?;
    let material = ReloadableTls::load(&configuration.identity)?;
    let Identity::Agent { host } = material.identity() else {
        bail!(
            "BTN-0304 the certificate in {} is of {}, and not of an agent. Make one with \"baton ca agent HOST\", and give the agent a directory of its own.",
            configuration.identity.display(),
            material.identity()
        );
    };
    let host_name = HostName::new(host.as_str()).context("use the certificate's name")?;
    let files = [&arguments.config, &configuration.policy].into_iter();
    let mut doubts: Vec<String> = files.filter_map(|file| Some(writers::of(file)?.to_string())).collect();
    doubts.extend(configuration.doubts(&source));
    doubts.extend(named_files::doubts(configuration.named_files(&source), private::this_user()));
    doubts.extend_from_slice(policy.doubts());
    let outdated = systems::doubts();
    doubts.extend_from_slice(&outdated);
    if arguments.check_config {
        doubts.extend(configuration.try_state(&source)?);
        println!("{}: good, for host {host_name}", arguments.config.display());
        doubts.iter().for_each(|doubt| println!("{doubt}"));
        return Ok(());
    }
    // This comes after the files were read: an agent that cannot use them would not come back from a restart.
    if arguments.may_restart {
        return serving::may_restart(&configuration.state).map_err(anyhow::Error::new);
    }
    init_log(&configuration)?;

    let state = &configuration.state;
    private::create_dir_all(state).with_context(|| format!("make the state directory {}", state.display()))?;
    let path = state.join(journal::FILE);
    let mut journal = Journal::open(&path).with_context(|| format!("open the journal {}", path.display()))?;

    let stop = CancellationToken::new();
    let policy = Arc::new(ArcSwap::from_pointee(policy));
    let (policy_error, mut policy_errors) = tokio::sync::watch::channel(None);
    let reload = {
        let (policy, path, material) = (policy.clone(), configuration.policy.clone(), material.clone());
        move || {
            telemetry::reopen();
            material.reload();
            if let Some(doubt) = writers::of(&path) {
                tracing::warn!("{doubt}");
            }
            match Policy::load(&path) {
                Ok(new) => {
                    new.doubts().iter().for_each(|doubt| tracing::warn!("{doubt}"));
                    policy.store(Arc::new(new));
                    policy_error.send_replace(None);
                }
                Err(error) => {
                    tracing::warn!(%error, "the policy that was in force stays in force");
                    policy_error.send_replace(Some(error.to_string()));
                }
            }
        }
    };
    let told_to_end = CancellationToken::new();
    let _signals = Signals::listen(told_to_end.clone(), reload).context("listen for signals")?;
    let tasks = Supervisor::new(stop.clone());
    tasks.spawn("certificate reload", material.clone().watch(RELOAD_PERIOD_DEFAULT, stop.clone()));
    let connector = Connector::new(Arc::new(TcpDial), material.clone(), ConnectOptions::default());
    let directory = Directory::default();
    let (known, file) = (directory.clone(), configuration.coordinators.clone());
    let coordinators = move || known.all(&file);
    let every = enrolment::RENEW_EVERY;
    tasks.spawn(
        "certificate renewal",
        enrolment::keep(material.clone(), connector.clone(), coordinators, every, stop.clone()),
    );

    let clock = Arc::new(SystemClock::new());
    journal
        .begin_waiting(clock.as_ref(), &state.join("boot-id"))
        .with_context(|| format!("write the journal {}", path.display()))?;
    // Not before: the last line of an agent that cannot use its journal says that alone.
    doubts.iter().for_each(|doubt| tracing::warn!("{doubt}"));
    let host_state = SharedHostState::new(clock.clone(), journal.ledger());
    let reporter = host_state.clone();
    tasks.spawn("policy reload", async move {
        while policy_errors.changed().await.is_ok() {
            reporter.set_policy_error(policy_errors.borrow_and_update().clone());
        }
    });
    if !outdated.is_empty() {
        host_state.found_outdated(format!("{host_name}: {}", outdated.join("; ")));
    }
    if let Some(why) = service::unmeasured(state) {
        tracing::warn!("BTN-0566 no group with a lease may have its primary here: {why}");
        host_state.found_unmeasured(why);
    }
    let random = Random::from_system();
    let mut host = doors(&configuration);
    let root = configuration.host_root.clone().unwrap_or_else(|| PathBuf::from("/"));
    let permits = PermitFiles::new(root, host_state.clone());
    host.permits = Some(Arc::new(permits.clone()));
    host.witnesses = Some(Arc::new(ProbeWitnesses::new(host_state.clone())));
    let performer = Performer {
        policy,
        secrets: Arc::new(SecretStore::new(configuration.secret_places(credentials()))),
        host,
        bind: Arc::new(action::bind),
    };
    let options = executor::Options {
        host_name: host_name.clone(),
        state_directory: state.clone(),
        performer: performer.clone(),
        clock: clock.clone(),
        tasks_max: configuration.tasks_max,
        observations_max: OBSERVATIONS_MAX,
        crash: Arc::new(crash::Never),
        host_state: host_state.clone(),
    };
    let confirmations = Confirmations::default();
    let has_pages = configuration.http.is_some();
    // This comes before the guard. Once the guard feeds the watchdog, an agent that gives up could reset the host.
    if let Some(http) = configuration.http {
        let listener = TcpListen::bind(http.listen).await;
        let listener = listener.with_context(|| format!("listen for load balancers on {}", http.listen))?;
        let metrics = http.metrics.then(|| Metrics::new(material.clone(), path.clone(), clock.now_unix_ms()));
        let pages =
            HttpStatus::new(host_state.clone(), host_name.clone(), confirmations.clone(), clock.clone(), metrics);
        tasks.spawn("HTTP server", baton_web::serve(listener, pages, stop.clone()));
    }
    let watchdog = Watchdog::new(configuration.watchdog);
    tasks.spawn("shutdown", end(told_to_end, configuration.on_stop, host_state.clone(), stop.clone()));
    tasks.spawn("start conditions", conditions::keep(options.clone(), permits.clone(), stop.clone()));
    tasks.spawn("restart status", serving::keep(host_state.clone(), state.clone(), stop.clone()));
    let (executor, handle) = Executor::new(options, journal);
    let guard = guard::Options {
        host_name: host_name.clone(),
        performer,
        clock: clock.clone(),
        executor: handle.clone(),
        permits: Some(permits),
        random: random.fork(),
        watchdog,
    };
    let guard_stop = CancellationToken::new();
    let guard = guard::start(guard, host_state.clone(), guard_stop.clone()).context("start the guard")?;
    let heartbeat_max = configuration.heartbeat_max.to_std();
    let session_options = session::Options {
        connector,
        clock: clock.clone(),
        boot: format!("{:016x}", random.next_u64()),
        random,
        backoff: BackoffOptions::default(),
        cluster: configuration.cluster.clone(),
        heartbeat_max: if has_pages { heartbeat_max.min(confirmations::PERIOD_MAX) } else { heartbeat_max },
        state_directory: state.clone(),
        host_state: host_state.clone(),
        confirmations,
        gauge: Gauge::of_this_host(),
        directory,
        distrust: Distrust::new(configuration.coordinators.len()),
    };
    let mut sessions = Vec::new();
    for address in &configuration.coordinators {
        let session = session::hold(session_options.clone(), address.clone(), handle.clone(), stop.clone());
        sessions.push(tasks.spawn("session", session));
    }
    let file = configuration.coordinators.clone();
    sessions.push(tasks.spawn("coordinator discovery", directory::keep(session_options, file, handle, stop.clone())));
    tracing::info!(host = %host_name, coordinators = configuration.coordinators.len(), "agent started");

    // Without its journal the agent must not act, so the process ends with the executor.
    let executing = async {
        let _stops = stop.clone().drop_guard();
        executor.run(stop.clone()).await.with_context(|| format!("write the journal {}", path.display()))
    };
    let supervising = async {
        let _stops = stop.clone().drop_guard();
        stop.run_until_cancelled(supervision::failed_and_safe_to_exit(&tasks, &host_state)).await
    };
    let running = async {
        let (executed, failure) = tokio::join!(executing, supervising);
        let ended = failure.map_or(executed, |failure| Err(failure.into()));
        let deadline = tokio::time::Instant::now() + STOP_PATIENCE;
        for session in sessions {
            let _ = tokio::time::timeout_at(deadline, session).await;
        }
        // Without sessions no lease is renewed. The agent stays until its exclusive components have stopped, because
        // nobody would stop them afterwards.
        if let Err(error) = &ended {
            tracing::error!("the agent ends when nothing exclusive runs here any more: {error:#}");
            guard::until_harmless(&host_state).await;
        }
        ended
    };
    let ended = tokio::select! {
        ended = running => ended,
        // Waiting would not help: only a new process can enforce leases again. The watchdog stays armed.
        () = guard_stop.cancelled() => bail!(TaskFailure { task: "guard", cause: FailureCause::Ended }),
    };
    guard_stop.cancel();
    let _ = guard.join();
    tracing::info!("agent ended");
    ended
}

fn doors(configuration: &Configuration) -> Host {
    let mut host = Host { bus: configuration.bus.clone(), ..Host::default() };
    if let Some(directory) = &configuration.init_scripts {
        host.init_scripts = directory.clone();
    }
    host
}

fn credentials() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

/// If the agent is not installed yet, secrets are read from where the sample configuration has them.
async fn test(config: &Path, asked: SelfTest) -> anyhow::Result<()> {
    if asked.product == service::SELF_TEST {
        let configuration: Configuration = Source::read(config)?.parse()?;
        println!("{}", service::measure(&configuration.state).await?);
        return Ok(());
    }
    let (secrets, doors) = match config.exists() {
        true => {
            let configuration: Configuration = Source::read(config)?.parse()?;
            (configuration.secret_places(credentials()), doors(&configuration))
        }
        false => {
            let directory = Some(Path::new(system::AGENT_CONFIGURATION).with_file_name("secrets"));
            (SecretStoreOptions { directory, ..SecretStoreOptions::default() }, Host::default())
        }
    };
    let options = self_test::Options {
        product: asked.product,
        group: asked.group,
        host: asked.host,
        secrets: Arc::new(SecretStore::new(secrets)),
        doors,
        now: Moment(SystemClock::new().now_unix_ms()),
    };
    let self_test::Outcome { evidence, known } = self_test::perform(&options).await?;
    let name = || PathBuf::from(format!("self-test-{}-{}.json", evidence.product, evidence.host));
    let path = asked.to.unwrap_or_else(name);
    let only_mine = WriteOptions { mode: Some(0o600), ..WriteOptions::default() };
    atomic_file::write(&path, evidence.to_json(&known).as_bytes(), &only_mine)?;
    evidence.doubts.iter().for_each(|doubt| println!("{doubt}"));
    let (answers, doubts) = (evidence.answers.len(), evidence.doubts.len());
    println!("{answers} answers are in {}, and {doubts} doubts. Read it before you give it away.", path.display());
    Ok(())
}

/// When the agent is told to stop, it first stops the components that nobody could stop afterwards, then everything
/// else.
async fn end(told: CancellationToken, on_stop: OnStop, host_state: SharedHostState, stop: CancellationToken) {
    told.cancelled().await;
    if on_stop == OnStop::StopComponents {
        host_state.retire();
        let patience = host_state.farewell().to_std() + FORCE_PATIENCE;
        if tokio::time::timeout(patience, guard::until_harmless(&host_state)).await.is_err() {
            tracing::error!(
                "the agent ends, and something exclusive may still run: nobody will stop it when its lease is over"
            );
        }
    }
    stop.cancel();
}

fn init_log(configuration: &Configuration) -> anyhow::Result<()> {
    let log = &configuration.log;
    let defaults = LogOptions::default();
    let target = service::log_target(log.file.clone());
    let filter = log.filter.clone().unwrap_or(defaults.filter);
    telemetry::init(&LogOptions { format: log.format, target, filter })?;
    Ok(())
}
