//! Puts a coordinator together: log, sessions, the leader's duties, and the services on one port.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use baton_log::{Log, Node, Options, Storage, node_id};
use baton_model::{
    group::AGENT_BACK,
    time::{Moment, Span},
};
use baton_platform::{
    clock::Clock,
    dial::Dial,
    identity::{Identity, require_coordinator},
    listen::Listen,
    named_files,
    private::UserId,
    supervisor::Supervisor,
    tls::{AcceptOptions, Connector, Incoming, ReloadableTls},
};
use baton_proto::v1::{
    agent_sessions_server::AgentSessionsServer, certificates_server::CertificatesServer,
    coordinators_server::CoordinatorsServer, operator_server::OperatorServer,
};
use baton_web::RoleSource as _;
use baton_wire::length::{ANSWER_BYTES_MAX, FROM_AGENT_BYTES_MAX, REQUEST_BYTES_MAX, SEEN_BYTES_MAX};
use tokio_util::sync::CancellationToken;
use tonic::{Request, service::InterceptorLayer};
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    addresses::Addresses,
    anew,
    api::{agent::AgentApi, certificates::CertificatesApi, operator::OperatorApi, peer::PeerApi},
    audit::{Trail, backfill},
    backup, bootstrap,
    config::Config,
    estranged,
    greetings::{Greetings, Introduction},
    http_status::HttpStatus,
    leader::{
        AutomaticFailover, Booker, BookerTask, Comparer, Dispatcher, Fellows, Handover, LeaderTaskDriver, LeaseRenewal,
        Leveller, Means, Notifier, NotifierTask, Reachability, ReadinessCheck, Sampler, Steward,
    },
    log_failure,
    metrics::Metrics,
    notices::Courier,
    probes::Probes,
    proposer::Proposer,
    recovery::Recovery,
    replica::{ApplyObserver, Replica},
    revocation,
    sessions::Sessions,
    stopwatch::Stopwatch,
};

/// The file of the log in the data folder.
const LOG: &str = "log.redb";
/// How often the identity's files are looked at for a renewal.
const RELOAD_EVERY: Duration = Duration::from_secs(10);
/// How often gRPC's health service takes over the answer of `/health`.
const HEALTH_EVERY: Duration = Duration::from_secs(1);
/// How long connections may take to end after their sessions were ended.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);
/// Tasks fail when the log does. It gets this long to report its own failure, which names the cause.
const LOG_FAILURE_GRACE: Duration = Duration::from_millis(250);

/// Everything that comes from outside. It is injected, so that the same node runs in a simulation.
pub struct World<L: Listen> {
    pub clock: Arc<dyn Clock>,
    pub tls: Arc<ReloadableTls>,
    pub connector: Connector,
    /// For the connection checks of runbooks.
    pub dial: Arc<dyn Dial>,
    pub listener: L,
    pub storage: Storage,
    /// The folder of the log and of the files beside it. `None` if the log is only in memory.
    pub data: Option<PathBuf>,
    /// The listener for load balancers and scripts, if they are wanted.
    pub pages: Option<L>,
    /// Sees every change in a simulation. `None` in production.
    pub observer: Option<Arc<dyn ApplyObserver>>,
}

/// The storage that the configuration asks for: one redb file.
pub fn storage(data: &Path) -> Result<Storage> {
    std::fs::create_dir_all(data).map_err(|error| anyhow::Error::msg(log_failure::no_folder(data, &error)))?;
    Ok(Storage::file(data.join(LOG)))
}

/// Tries whether `user` can write in the data folder. Returns a warning, or an error if no coordinator can start there.
pub fn try_data(data: &Path, user: UserId) -> Result<Option<String>> {
    let Some(found) = named_files::unwritable(data, LOG, user) else { return Ok(None) };
    let told = log_failure::unwritable(data, &found.why);
    if found.prevents_start { Err(anyhow::Error::msg(told)) } else { Ok(Some(told)) }
}

/// Runs until `stop`, then hands over the leadership, ends the sessions and closes the log.
pub async fn run<L: Listen>(
    config: Config,
    world: World<L>,
    makes_cluster: bool,
    stop: CancellationToken,
) -> Result<()> {
    let name = check(&config, &world.tls)?;
    let members = members(&config)?;
    let options = options(&config, &name);
    if let Some(data) = &world.data {
        if let Some(why) = estranged::was_left_behind(data) {
            bail!(why);
        }
        let (node, now) = (itself(&config)?, Moment(world.clock.now_unix_ms()));
        let back = anew::back_again(&config, &node, &world.connector, now).await;
        anew::carry_out(&config, node, &back).await?;
    }
    let greetings = Greetings::default();
    let addresses = Addresses::new(world.connector.clone(), members.clone(), greetings.clone());
    let replica = Replica::new(world.observer, Trail::in_folder(world.data.as_ref().map(|data| data.join("audit"))));
    let log = Log::open(options, world.storage, replica, addresses).await;
    let log = log.map_err(|error| anyhow::Error::msg(log_failure::not_opened(&name, &config.data, &error)))?;
    // Members that the log has already are not checked.
    if makes_cluster
        && let Some(doubt) = config.doubts().first()
        && !log.is_initialized().await?
    {
        bail!("BTN-0323 no cluster is made of these members: {}. Correct [members], and start it again.", doubt.what);
    }
    let (sessions, events) = Sessions::new();
    let probes = Probes::new(world.dial.clone());
    let reachability =
        Reachability::new(log.clone(), sessions.clone(), name.clone(), world.clock.clone(), probes.clone());
    let fellows = Fellows::new(log.clone(), world.connector.clone());
    let reachability = reachability.certified(world.tls.clone()).among(fellows.clone());
    let proposer = Proposer::new(log.clone(), world.clock.clone(), name.clone(), reachability.clone());
    let (lease_renewal, lease_renewal_task) = LeaseRenewal::new(log.clone(), sessions.clone(), world.clock.clone());
    let sampler = Sampler::new(log.clone(), proposer.clone(), sessions.clone());
    let automatic_failover = AutomaticFailover::new(
        log.clone(),
        proposer.clone(),
        reachability.clone(),
        sampler.clone(),
        sessions.clone(),
        world.clock.clone(),
        Span(config.delivery.unreachable_after_ms).min(AGENT_BACK),
    );
    let means = Means {
        log: log.clone(),
        proposer: proposer.clone(),
        sessions: sessions.clone(),
        reachability: reachability.clone(),
        lease_renewal: lease_renewal.clone(),
        automatic_failover: automatic_failover.clone(),
    };
    let dispatcher = Dispatcher::new(means, events, Span(config.delivery.unreachable_after_ms));
    let background = CancellationToken::new();
    let tasks = Supervisor::new(stop.clone());
    let leader_tasks =
        LeaderTaskDriver { supervisor: tasks.clone(), leadership: log.leadership(), stop: background.clone() };
    leader_tasks.start(dispatcher);
    let comparer = Comparer::new(log.clone(), proposer.clone(), sessions.clone());
    let readiness =
        ReadinessCheck::new(log.clone(), proposer.clone(), sessions.clone(), sampler.clone(), comparer.clone());
    leader_tasks.start(lease_renewal_task);
    leader_tasks.start(automatic_failover);
    let handover = Handover {
        log: log.clone(),
        sessions: sessions.clone(),
        reachability: reachability.clone(),
        itself: name.to_owned(),
        heartbeat: Duration::from_millis(config.delivery.heartbeat_ms),
        last_attempt: None,
    };
    leader_tasks.start(handover);
    let leveller = Leveller { log: log.clone(), proposer: proposer.clone() };
    leader_tasks.start(leveller);
    let itself = Introduction {
        log: log.clone(),
        cluster: config.cluster.clone(),
        number: log.id(),
        node: members.get(&config.id).context("look this coordinator up among the members")?.clone(),
    };
    let steward = Steward {
        log: log.clone(),
        greetings: greetings.clone(),
        connector: world.connector.clone(),
        itself: itself.clone(),
    };
    leader_tasks.start(steward);
    let greets = itself.clone().run(world.connector.clone(), members.clone(), greetings.clone(), background.clone());
    tasks.spawn("peer discovery", greets);
    if makes_cluster {
        tasks.spawn_finite(
            "bootstrap",
            bootstrap::make(itself.clone(), world.connector.clone(), members, background.clone()),
        );
    }
    tasks.spawn_finite("bootstrap reminder", bootstrap::remind(log.clone(), background.clone()));
    if let Some(data) = &world.data {
        tasks.spawn(
            "daily backup",
            backup::keep(log.clone(), world.clock.clone(), data.join("backups"), background.clone()),
        );
        tasks.spawn("audit trail backfill", backfill::run(log.clone(), fellows.clone(), background.clone()));
    }
    tasks.spawn("quarantine warnings", estranged::tell(log.clone(), (log.id(), name.clone()), background.clone()));
    let recovery = Recovery {
        log: log.clone(),
        proposer: proposer.clone(),
        sessions: sessions.clone(),
        greetings: greetings.clone(),
    };
    leader_tasks.start(recovery);
    let booker = Booker {
        log: log.clone(),
        proposer: proposer.clone(),
        reachability: reachability.clone(),
        sampler: sampler.clone(),
        sessions: sessions.clone(),
    };
    leader_tasks.start(Stopwatch::new(log.clone(), proposer.clone(), sessions.clone()));
    leader_tasks.start(sampler.clone());
    leader_tasks.start(comparer.clone());
    leader_tasks.start(readiness.clone());
    tasks.spawn("certificate reload", world.tls.clone().watch(RELOAD_EVERY, background.clone()));
    tasks.spawn("revocation", revocation::follow(log.clone(), world.tls.clone(), background.clone()));
    tasks.spawn("clock polling", reachability.clone().poll_clocks(background.clone()));

    let accept = AcceptOptions::default();
    // This is not `stop`: while its connections end, the server no longer looks at anything else,
    // and the log would never be shut down.
    let closed = CancellationToken::new();
    let incoming = Incoming::start(world.listener, world.tls.clone(), accept.clone(), closed.clone());
    if let Some(address) = incoming.local_addr() {
        tracing::info!(%address, name, "listening");
    }
    let agents = AgentApi::new(
        name.clone(),
        config.cluster.clone(),
        config.delivery.heartbeat_ms,
        log.clone(),
        proposer.clone(),
        sessions.clone(),
        lease_renewal.clone(),
    );
    let courier = Courier::new(&config, world.dial.clone(), world.clock.clone());
    let notifier = Notifier::new(log.clone(), proposer.clone(), courier.clone(), name.clone()).among(fellows);
    let operators = OperatorApi {
        notifier: notifier.clone(),
        log: log.clone(),
        proposer,
        sessions: sessions.clone(),
        reachability,
        sampler,
        comparer,
        readiness,
        lease_renewal,
        greetings: greetings.clone(),
        election_max: Span(config.raft.election_max_ms),
        home: anew::Home { data: world.data.clone(), stop: stop.clone() },
    };
    leader_tasks.start(NotifierTask { notifier, watch: Arc::new(operators.clone()) });
    leader_tasks.start(BookerTask { booker, watch: Arc::new(operators.clone()) });
    let metrics = config.http.filter(|http| http.metrics);
    let metrics = metrics.map(|_| Metrics::new(operators.clone(), world.tls.clone(), world.clock.now_unix_ms()));
    if let Some(metrics) = &metrics {
        tasks.spawn("metrics", metrics.clone().run(background.clone()));
    }
    let pages = HttpStatus::new(log.clone(), sessions.clone(), world.clock.clone(), metrics);
    if let Some(listener) = world.pages {
        tasks.spawn("HTTP server", baton_web::serve(listener, pages.clone(), background.clone()));
    }
    let (health_reporter, health) = tonic_health::server::health_reporter();
    health_reporter.set_service_status("", ServingStatus::NotServing).await;
    tasks.spawn("gRPC health", report_health(pages, health_reporter, background.clone()));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(baton_proto::DESCRIPTORS)
        .build_v1()
        .context("offer reflection")?;
    let authorize =
        Arc::new(|request: &tonic::Request<()>| require_coordinator(request).map(drop).map_err(tonic::Status::from));
    let admitting = world.tls.clone();
    let peers = PeerApi {
        sessions: sessions.clone(),
        clock: world.clock.clone(),
        probes,
        tls: world.tls,
        itself,
        greetings,
        courier,
    };
    let server = accept
        .server()
        .layer(InterceptorLayer::new(move |request: Request<()>| admitting.admit(request)))
        .add_service(log.raft_service(authorize))
        .add_service(CoordinatorsServer::new(peers).max_encoding_message_size(SEEN_BYTES_MAX))
        .add_service(AgentSessionsServer::new(agents).max_decoding_message_size(FROM_AGENT_BYTES_MAX))
        .add_service(
            OperatorServer::new(operators)
                .max_decoding_message_size(REQUEST_BYTES_MAX)
                .max_encoding_message_size(ANSWER_BYTES_MAX),
        )
        .add_service(CertificatesServer::new(CertificatesApi::new(log.clone(), world.data.as_deref())))
        .add_service(health)
        .add_service(reflection);
    let closing = {
        let (log, sessions, stop, closed) = (log.clone(), sessions.clone(), stop.clone(), closed.clone());
        async move {
            stop.cancelled().await;
            // Leadership first, so that another coordinator is in charge before the agents leave this one.
            log.shutdown().await;
            sessions.end_all();
            closed.cancel();
        }
    };
    tokio::select! {
        served = server.serve_with_incoming_shutdown(incoming, closing) => served.context("serve")?,
        // A session that was opened meanwhile, or a client that does not read, may keep its
        // connection. The log is closed, so nothing is lost.
        () = async {
            closed.cancelled().await;
            tokio::time::sleep(CLOSE_PATIENCE).await;
        } => tracing::info!("connections that did not end are cut"),
        why = is_none_any_more(&log, &tasks, &name, &config, world.data.as_deref()) => {
            background.cancel();
            sessions.end_all();
            bail!(why);
        }
    }
    background.cancel();
    Ok(())
}

/// Resolves when this process is no longer a coordinator, and cannot become one again: its log has
/// stopped, a background task has failed, or the cluster has begun anew without it.
async fn is_none_any_more(
    log: &Log<Replica>,
    tasks: &Supervisor,
    name: &str,
    config: &Config,
    data: Option<&Path>,
) -> String {
    let task_failed = async {
        let failure = tasks.failed().await;
        tokio::time::sleep(LOG_FAILURE_GRACE).await;
        failure
    };
    tokio::select! {
        biased;
        failure = log.failed() => log_failure::stopped(name, &config.data, &failure),
        why = estranged::left_behind(log, (log.id(), name), data) => why,
        failure = task_failed => failure.to_string(),
    }
}

/// The log's options from the configuration file.
fn options(config: &Config, name: &str) -> Options {
    Options {
        cluster: config.cluster.clone(),
        heartbeat_ms: config.raft.heartbeat_ms,
        election_min_ms: config.raft.election_min_ms,
        election_max_ms: config.raft.election_max_ms,
        snapshot_every: config.raft.snapshot_every,
        ..Options::new(node_id::generate(config.id), name)
    }
}

/// Makes gRPC's health service give the same answer as `/health`.
async fn report_health(pages: Arc<HttpStatus>, reporter: HealthReporter, stop: CancellationToken) {
    let mut reported = ServingStatus::NotServing;
    loop {
        let status = if pages.healthy().await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        // Watchers are only told of changes.
        if status != reported {
            reporter.set_service_status("", status).await;
            reported = status;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(HEALTH_EVERY) => {}
        }
    }
}

/// Compares the configuration with the certificate. Returns this node's name.
pub fn check(config: &Config, tls: &ReloadableTls) -> Result<String> {
    let name = match tls.identity() {
        Identity::Coordinator { name, .. } => name.as_str().to_owned(),
        other => bail!(
            "BTN-0304 the certificate in {} is not a coordinator's but says {other}. Make one with \"baton ca coordinator NAME --address HOST\", and give the coordinator a directory of its own.",
            config.identity.display()
        ),
    };
    match members(config)?.get(&config.id) {
        Some(member) if member.name == name => Ok(name),
        Some(member) => bail!(
            "BTN-0160 member {} is called {} in the configuration, and the certificate says {name}. Use the right identity folder or number.",
            config.id,
            member.name
        ),
        None => bail!(
            "BTN-0161 member {} is not among the configured members ({}). Add it under [members].",
            config.id,
            config.members.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
        ),
    }
}

/// This coordinator's name and address for the others.
pub fn itself(config: &Config) -> Result<Node> {
    members(config)?.remove(&config.id).context("look this coordinator up among the members")
}

fn members(config: &Config) -> Result<BTreeMap<u64, Node>> {
    config
        .members
        .iter()
        .map(|(id, member)| {
            let id: u64 = id.parse().with_context(|| format!("[members.{id}]: a member's key is its number"))?;
            Ok((id, Node { name: member.name.clone(), address: member.address.trim().to_owned() }))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_given_what_the_file_says_of_it() {
        let sample = include_str!("../../deploy/samples/coordinator.toml");
        let changed = [
            ("cluster = \"baton\"", "cluster = \"shop\""),
            ("id = 1", "id = 2"),
            ("heartbeat_ms = 100", "heartbeat_ms = 50"),
            ("election_min_ms = 300", "election_min_ms = 700"),
            ("election_max_ms = 500", "election_max_ms = 900"),
            ("snapshot_every = 2000", "snapshot_every = 5"),
        ];
        let text = changed.iter().fold(sample.to_owned(), |text, (before, after)| text.replace(before, after));
        let config = baton_platform::config::parse(&text, Path::new("coordinator.toml")).expect("read");
        let given = options(&config, "c2");
        assert_eq!(node_id::member_number(given.node_id), 2);
        let wanted = Options {
            cluster: "shop".to_owned(),
            heartbeat_ms: 50,
            election_min_ms: 700,
            election_max_ms: 900,
            snapshot_every: 5,
            ..Options::new(given.node_id, "c2")
        };
        assert_eq!(given, wanted);
    }
}
