//! `baton-coordinator`: one node of the cluster.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use anyhow::{Context as _, Result};
use baton_coordinator::{
    anew,
    config::Config,
    node::{self, World},
    turn,
};
use baton_platform::{
    address::Address,
    ca::KEY_FILE,
    causes,
    clock::SystemClock,
    config::Source,
    dial::TcpDial,
    enrolment,
    listen::TcpListen,
    named_files, private,
    shutdown::Signals,
    supervisor::Supervisor,
    systems,
    telemetry::{self, LogOptions},
    tls::{self, ConnectOptions, Connector, ReloadableTls},
};
use clap::{Parser, Subcommand};
use tokio_util::sync::CancellationToken;

/// One node of the Baton cluster: holds who is primary, and gives ordered, fenced commands.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The configuration file.
    #[arg(long, default_value = "/etc/baton/coordinator.toml")]
    config: PathBuf,
    /// Make the cluster of the configured members. On one of them, once; harmless afterwards.
    #[arg(long)]
    bootstrap: bool,
    /// Read the configuration and the identity, try the data folder, say whether they are good, and exit.
    #[arg(long)]
    check_config: bool,
    /// Wait for this coordinator's turn, say whether the cluster goes on while it is restarted, and exit: 0 for yes. For packages.
    #[arg(long, conflicts_with = "check_config")]
    may_restart: bool,
    /// Begin the cluster anew with a backup, in an empty data folder, and exit. What was done since the backup is not known then. `-` reads it
    /// from the standard input.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["bootstrap", "check_config", "may_restart"])]
    restore: Option<PathBuf>,
    /// Print what was done by the log in this data folder, which no coordinator uses any more, and exit. A JSON document a line.
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["bootstrap", "check_config", "may_restart", "restore"])]
    lost_entries: Option<PathBuf>,
    /// Of that, only what came after this entry.
    #[arg(long, value_name = "ENTRY", default_value_t = 0, requires = "lost_entries")]
    after: u64,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Ask for this coordinator's certificate, with the line that "baton ca invite coordinator NAME --address HOST" has printed.
    Join {
        /// Left out, it is read from the standard input: no list of processes and no history has it then.
        line: Option<String>,
    },
}

fn main() -> ExitCode {
    match run(Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Always without a backtrace, because an operator reads this.
            eprintln!("baton-coordinator: {}", causes::told(error.as_ref()));
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: Arguments) -> Result<()> {
    tls::install_crypto_provider();
    // openraft logs every late heartbeat. What matters of that is logged by baton_log.
    telemetry::init(&LogOptions { filter: "info,openraft=error".to_owned(), ..LogOptions::default() })?;
    if let Some(Command::Join { line }) = arguments.command {
        return join(&arguments.config, line);
    }
    if let Some(data) = arguments.lost_entries {
        anew::lost_entries(&data, arguments.after)?.iter().for_each(|line| println!("{line}"));
        return Ok(());
    }
    let source = Source::read(&arguments.config)?;
    let mut config: Config = source.parse()?;
    config.credentials_directory = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    if let Some(fault) = config.faults().into_iter().next() {
        return Err(source.wrong(&fault.keys, fault.what).into());
    }
    let tls = ReloadableTls::load(&config.identity).context("load the identity")?;
    let doubts = config.doubts();
    let doubts = doubts.iter().map(|doubt| format!("BTN-0323 {}: {}", source.place(&doubt.keys), doubt.what));
    let not_certified = config.not_certified();
    let not_certified = not_certified.map(|doubt| format!("BTN-0231 {}: {}", source.place(&doubt.keys), doubt.what));
    let mut doubts: Vec<String> = doubts.chain(not_certified).chain(systems::doubts()).collect();
    // Root may only look at the configuration, and the coordinator run as somebody else.
    let user = match arguments.check_config {
        true => private::user_with(&config.identity.join(KEY_FILE)),
        false => private::this_user(),
    };
    doubts.extend(named_files::doubts(config.named_files(&source), user));
    if arguments.check_config {
        node::check(&config, &tls)?;
        doubts.extend(node::try_data(&config.data, user)?);
        println!("{} is good: {}", arguments.config.display(), tls.identity());
        doubts.iter().for_each(|doubt| println!("{doubt}"));
        return Ok(());
    }
    if arguments.may_restart {
        let name = node::check(&config, &tls)?;
        let connector = Connector::new(Arc::new(TcpDial), tls, ConnectOptions::default());
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
        return Ok(runtime.block_on(turn::may_restart(&config, &name, &connector, &SystemClock::new()))?);
    }
    if let Some(file) = arguments.restore {
        node::check(&config, &tls)?;
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
        let (node, clock) = (node::itself(&config)?, SystemClock::new());
        let connector = Connector::new(Arc::new(TcpDial), tls, ConnectOptions::default());
        let silent = runtime.block_on(anew::survivors(&config, &node, &connector))?;
        println!("{}", runtime.block_on(anew::restore(&config, node, &file, &clock))?);
        if !silent.is_empty() {
            println!("Make certain that these do not come back with their old disks: {}.", silent.join(", "));
        }
        return Ok(());
    }
    doubts.iter().for_each(|doubt| tracing::warn!("{doubt}"));
    loop {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start the runtime")?;
        runtime.block_on(serve(&config, &tls, arguments.bootstrap))?;
        // The majority is gone, and an operator has told this coordinator to go on alone. It starts
        // again for that.
        if !anew::is_wished(&config.data) {
            return Ok(());
        }
    }
}

/// Runs the coordinator until it is told to stop.
async fn serve(config: &Config, tls: &Arc<ReloadableTls>, makes_cluster: bool) -> Result<()> {
    let stop = CancellationToken::new();
    let reload = tls.clone();
    let _signals = Signals::listen(stop.clone(), move || {
        reload.reload();
    })
    .context("listen for signals")?;
    let listener = TcpListen::bind(config.listen).await.with_context(|| format!("listen on {}", config.listen))?;
    let pages = match &config.http {
        Some(http) => {
            let bound = TcpListen::bind(http.listen).await;
            Some(bound.with_context(|| format!("listen for load balancers on {}", http.listen))?)
        }
        None => None,
    };
    let connector = Connector::new(Arc::new(TcpDial), tls.clone(), ConnectOptions::default());
    let addresses = config.members.values().filter_map(|member| member.address.parse::<Address>().ok());
    let coordinators: Vec<Address> = addresses.collect();
    let coordinators = move || coordinators.clone();
    let every = enrolment::RENEW_EVERY;
    let tasks = Supervisor::new(stop.clone());
    tasks.spawn(
        "certificate renewal",
        enrolment::keep(tls.clone(), connector.clone(), coordinators, every, stop.clone()),
    );
    let world = World {
        pages,
        clock: Arc::new(SystemClock::new()),
        dial: Arc::new(TcpDial),
        connector,
        storage: node::storage(&config.data)?,
        data: Some(config.data.clone()),
        listener,
        tls: tls.clone(),
        observer: None,
    };
    tokio::select! {
        ended = node::run(config.clone(), world, makes_cluster, stop) => ended,
        failure = tasks.failed() => Err(failure.into()),
    }
}

/// The identity goes to the place in the configuration file, or beside that file if it does not exist yet.
fn join(config: &Path, line: Option<String>) -> Result<()> {
    let line = enrolment::line(line).context("read the invitation")?;
    let identity = match config.exists() {
        true => Source::read(config)?.parse::<Config>()?.identity,
        false => enrolment::place(config, "coordinator"),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    let joining = enrolment::join(&line, "coordinator", &identity, |waits| eprintln!("{waits}"));
    let joined = runtime.block_on(joining)?;
    println!("{} is in {}", joined.identity, identity.display());
    if private::belongs_to_root(&identity.join(KEY_FILE)) {
        println!("It belongs to root. Where the coordinator runs as baton: chown -R baton: {}", identity.display());
    }
    Ok(())
}
