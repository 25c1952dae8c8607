//! Assembles a coordinator: the Raft log, agent sessions, leader tasks, and the gRPC services on one port.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use baton_log::{LeadershipState, RaftLog, RaftNode, RaftOptions, StorageOptions, node_id};
use baton_model::{
    group::AGENT_RECONNECT_TIME,
    time::{Moment, TimeSpan},
};
use baton_platform::{
    address::HostPort,
    clock::Clock,
    dial::Dialer,
    identity::{Identity, require_coordinator},
    listen::ConnectionListener,
    path_checks,
    private_files::UserId,
    supervisor::TaskSupervisor,
    tls::{IncomingTlsConnections, MtlsConnector, ReloadableTlsIdentity, TlsAcceptOptions},
};
use baton_proto::v1::{
    agent_sessions_server::AgentSessionsServer, certificates_server::CertificatesServer,
    coordinators_server::CoordinatorsServer, operator_server::OperatorServer,
};
use baton_web::HostRoleProvider as _;
use baton_wire::length::{COMPONENT_REPORTS_BYTES_MAX, FROM_AGENT_BYTES_MAX, REQUEST_BYTES_MAX, RESPONSE_BYTES_MAX};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::{Request, service::InterceptorLayer};
use tonic_health::{ServingStatus, server::HealthReporter};

use crate::{
    admission::readiness_task::RunbookReadinessChecker,
    agents::sessions::AgentSessionRegistry,
    api::{
        agent::AgentApi, certificates::CertificatesApi, operator::OperatorApi, operator_service::OperatorService,
        peer::PeerApi,
    },
    cluster::{
        backup, bootstrap,
        feature_upgrade::{FeatureLevelUpgradeTask, publish_live_leadership},
        leader_transfer::LeaderTransferTask,
        membership_repair::MembershipRepairTask,
        missing_agent_transfer::MissingAgentTransferTask,
        quarantine,
        recovery::ClusterRecovery,
        restore,
    },
    config::CoordinatorConfig,
    dispatch::dispatcher::{AgentTaskDispatcher, DispatcherDeps},
    http::{metrics::CoordinatorMetrics, status::HttpStatusProvider},
    leader_task::LeaderTaskDriver,
    leases::renewal::LeaseRenewalManager,
    monitoring::{
        config_drift::ConfigDriftChecker, emergency::EmergencyRecorder, outage_timer::OutageTimer,
        sampler::HostStatusSampler,
    },
    notifications::{
        delivery::NotificationSender,
        notifier::{AlertNotifier, AlertNotifierTask},
    },
    peers::{
        address_book::PeerAddressBook,
        audit_backfill,
        clients::PeerClients,
        discovery::{CoordinatorAddressAnnouncer, PeerAnnouncements},
        raft_connections::RaftConnectionMonitor,
        reachability::ReachabilityPoller,
        tcp_probe::TcpProber,
    },
    proposer::RaftProposer,
    state::{
        audit_files::AuditTrail,
        log_errors,
        replica::{ApplyObserver, StateReplica},
        revocation,
    },
    triggers::{
        decisions::{AssessedGroups, DecisionTask, GroupObserver},
        scheduler::SchedulerTask,
    },
};

/// The name of the Raft log file in the data directory.
const LOG_FILE: &str = "log.redb";
/// Interval for checking the identity files for a renewed certificate.
const CERTIFICATE_RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for copying the `/health` result to the gRPC health service.
const HEALTH_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long connections may take to close after their sessions have ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the Raft log's own error after a task fails. Tasks fail when the log does, and the log's error
/// names the real cause.
const LOG_FAILURE_GRACE: Duration = Duration::from_millis(250);

/// The coordinator's external dependencies. They are injected so that the same code runs in a simulation.
pub struct CoordinatorDependencies {
    pub clock: Arc<dyn Clock>,
    pub tls: Arc<ReloadableTlsIdentity>,
    pub connector: MtlsConnector,
    /// Opens the TCP connections for the connection checks in runbooks.
    pub dial: Arc<dyn Dialer>,
    pub listener: Box<dyn ConnectionListener>,
    pub storage: StorageOptions,
    /// The data directory, which holds the Raft log and related files. `None` if the log is only in memory.
    pub data: Option<PathBuf>,
    /// The HTTP listener for load balancers and scripts, if enabled.
    pub http_listener: Option<Box<dyn ConnectionListener>>,
    /// Observes every state change in a simulation. `None` in production.
    pub observer: Option<Arc<dyn ApplyObserver>>,
}

/// Creates the data directory and returns the production storage: one redb file.
pub fn storage(data: &Path) -> Result<StorageOptions> {
    std::fs::create_dir_all(data)
        .map_err(|error| anyhow::Error::msg(log_errors::cannot_create_directory(data, &error)))?;
    Ok(StorageOptions::file(data.join(LOG_FILE)))
}

/// Checks whether `user` can write to the data directory. Returns a warning, or an error if a coordinator could not
/// start there.
pub fn check_data_directory(data: &Path, user: UserId) -> Result<Option<String>> {
    let Some(found) = path_checks::check_data_directory(data, LOG_FILE, user) else { return Ok(None) };
    let message = log_errors::unwritable(data, &found.reason);
    if found.prevents_start { Err(anyhow::Error::msg(message)) } else { Ok(Some(message)) }
}

/// Runs until `stop`, then transfers leadership, ends the sessions and closes the log.
///
/// The future is boxed so that it is compiled here once, and not again in every binary and test that calls this.
pub fn run(
    config: CoordinatorConfig,
    env: CoordinatorDependencies,
    should_bootstrap: bool,
    stop: CancellationToken,
) -> futures::future::BoxFuture<'static, Result<()>> {
    Box::pin(serve(config, env, should_bootstrap, stop))
}

async fn serve(
    config: CoordinatorConfig,
    env: CoordinatorDependencies,
    should_bootstrap: bool,
    stop: CancellationToken,
) -> Result<()> {
    let name = check_identity(&config, &env.tls)?;
    let members = members(&config)?;
    if let Ok(address) = local_node(&config)?.address.parse::<HostPort>() {
        env.tls.require_host(address.host());
    }
    let options = log_options(&config, &name);
    if let Some(data) = &env.data {
        if let Some(reason) = quarantine::read_excluded_marker(data) {
            bail!(reason);
        }
        let (node, now) = (local_node(&config)?, Moment(env.clock.now_unix_ms()));
        let returned = restore::returned_peers(&config, &node, &env.connector, now).await;
        restore::execute_pending(&config, node, &returned).await?;
    }
    let announcements = PeerAnnouncements::default();
    let addresses = PeerAddressBook::new(env.connector.clone(), members.clone(), announcements.clone());
    let replica =
        StateReplica::new(env.observer, AuditTrail::in_directory(env.data.as_ref().map(|data| data.join("audit"))));
    let log = RaftLog::open(options, env.storage, replica, addresses).await;
    let log = log.map_err(|error| anyhow::Error::msg(log_errors::cannot_open_log(&name, &config.data, &error)))?;
    // Validate the configured members only if the Raft log has no membership yet, because only then will they be used.
    if should_bootstrap
        && let Some(warning) = config.bootstrap_problems().first()
        && !log.is_initialized().await?
    {
        bail!(
            "BTN-0323 cannot bootstrap a cluster from these members: {}. Correct [members] and restart the coordinator.",
            warning.message
        );
    }
    let (sessions, events) = AgentSessionRegistry::new();
    let probes = TcpProber::new(env.dial.clone());
    let reachability =
        ReachabilityPoller::new(log.clone(), sessions.clone(), name.clone(), env.clock.clone(), probes.clone());
    let peer_clients = PeerClients::new(log.clone(), env.connector.clone());
    let reachability =
        reachability.with_tls(env.tls.clone()).with_peers(peer_clients.clone()).with_site(config.site.clone());
    let proposer = RaftProposer::new(log.clone(), env.clock.clone(), name.clone(), reachability.clone());
    let (lease_renewal, lease_renewal_task) =
        LeaseRenewalManager::new(log.clone(), sessions.clone(), env.clock.clone());
    let sampler = HostStatusSampler::new(log.clone(), proposer.clone(), sessions.clone());
    let drift_checker = ConfigDriftChecker::new(log.clone(), proposer.clone(), sessions.clone());
    let readiness = RunbookReadinessChecker::new(
        log.clone(),
        proposer.clone(),
        sessions.clone(),
        sampler.clone(),
        drift_checker.clone(),
    );
    let observer = GroupObserver {
        proposer: proposer.clone(),
        reachability: reachability.clone(),
        readiness: readiness.clone(),
        clock: env.clock.clone(),
        reconnect_time: TimeSpan(config.delivery.unreachable_after_ms).min(AGENT_RECONNECT_TIME),
        rechecking: Arc::default(),
    };
    let deps = DispatcherDeps {
        log: log.clone(),
        proposer: proposer.clone(),
        sessions: sessions.clone(),
        reachability: reachability.clone(),
        lease_renewal: lease_renewal.clone(),
        observer: observer.clone(),
    };
    let dispatcher = AgentTaskDispatcher::new(deps, events, TimeSpan(config.delivery.unreachable_after_ms));
    let background = CancellationToken::new();
    let tasks = TaskSupervisor::new(stop.clone());
    let any_level =
        LeaderTaskDriver { supervisor: tasks.clone(), leadership: log.leadership(), stop: background.clone() };
    any_level.start(FeatureLevelUpgradeTask { log: log.clone(), proposer: proposer.clone() });
    let (sender, leadership) = watch::channel(LeadershipState::default());
    tasks.spawn("leadership", publish_live_leadership(log.clone(), sender, background.clone()));
    let leader_tasks = LeaderTaskDriver { supervisor: tasks.clone(), leadership, stop: background.clone() };
    leader_tasks.start(dispatcher);
    leader_tasks.start(lease_renewal_task);
    let assessed = AssessedGroups::default();
    leader_tasks.start(DecisionTask::new(observer.clone(), assessed.clone()));
    leader_tasks.start(EmergencyRecorder {
        log: log.clone(),
        proposer: proposer.clone(),
        observer,
        sampler: sampler.clone(),
        sessions: sessions.clone(),
    });
    let leader_transfer = LeaderTransferTask {
        log: log.clone(),
        sessions: sessions.clone(),
        reachability: reachability.clone(),
        local_name: name.to_owned(),
        heartbeat: Duration::from_millis(config.delivery.heartbeat_ms),
        last_attempt: None,
    };
    leader_tasks.start(leader_transfer);
    leader_tasks.start(MissingAgentTransferTask {
        log: log.clone(),
        reachability: reachability.clone(),
        local_name: name.to_owned(),
        last_failure: None,
    });

    let announcer = CoordinatorAddressAnnouncer {
        log: log.clone(),
        cluster: config.cluster.clone(),
        node_id: log.id(),
        node: members.get(&config.id).context("cannot find this coordinator in [members]")?.clone(),
    };
    let membership_repair = MembershipRepairTask {
        log: log.clone(),
        announcements: announcements.clone(),
        connector: env.connector.clone(),
        announcer: announcer.clone(),
    };
    // The coordinators may need it to reach each other.
    any_level.start(membership_repair);
    let discovery =
        announcer.clone().run(env.connector.clone(), members.clone(), announcements.clone(), background.clone());
    tasks.spawn("peer discovery", discovery);
    if should_bootstrap {
        tasks.spawn_finite(
            "bootstrap",
            bootstrap::create_cluster(announcer.clone(), env.connector.clone(), members, background.clone()),
        );
    }
    tasks.spawn_finite("bootstrap reminder", bootstrap::warn_until_joined(log.clone(), background.clone()));
    if let Some(data) = &env.data {
        tasks.spawn(
            "daily backup",
            backup::run_daily(log.clone(), env.clock.clone(), data.join("backups"), background.clone()),
        );
        tasks.spawn("audit trail backfill", audit_backfill::run(log.clone(), peer_clients.clone(), background.clone()));
    }
    tasks.spawn(
        "quarantine warnings",
        quarantine::log_quarantined(log.clone(), (log.id(), name.clone()), background.clone()),
    );
    let recovery = ClusterRecovery {
        log: log.clone(),
        proposer: proposer.clone(),
        sessions: sessions.clone(),
        announcements: announcements.clone(),
    };
    leader_tasks.start(recovery);
    leader_tasks.start(OutageTimer::new(log.clone(), proposer.clone(), sessions.clone()));
    leader_tasks.start(sampler.clone());
    leader_tasks.start(drift_checker.clone());
    leader_tasks.start(readiness.clone());
    tasks.spawn("certificate reload", env.tls.clone().watch(CERTIFICATE_RELOAD_INTERVAL, background.clone()));
    tasks.spawn("revocation", revocation::propagate(log.clone(), env.tls.clone(), background.clone()));
    tasks.spawn("clock polling", reachability.clone().poll_clocks(background.clone()));
    let raft_connections = RaftConnectionMonitor::default();
    tasks.spawn("Raft connections", raft_connections.clone().run(log.clone(), background.clone()));

    let accept = TlsAcceptOptions::default();
    // The gRPC server has its own cancellation token, which is cancelled after the Raft log has shut down. If the
    // server used `stop`, it would start draining connections at once. No other future is polled while the server
    // drains, so the log would never shut down.
    let closed = CancellationToken::new();
    let incoming = IncomingTlsConnections::start(env.listener, env.tls.clone(), accept.clone(), closed.clone());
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
    let sender = NotificationSender::new(&config, env.dial.clone(), env.clock.clone());
    let notifier =
        AlertNotifier::new(log.clone(), proposer.clone(), sender.clone(), name.clone()).with_peers(peer_clients);
    let operators = OperatorApi {
        notifier: notifier.clone(),
        log: log.clone(),
        proposer,
        sessions: sessions.clone(),
        reachability,
        sampler,
        comparer: drift_checker,
        readiness,
        assessed,
        lease_renewal,
        greetings: announcements.clone(),
        election_max: TimeSpan(config.raft.election_max_ms),
        home: restore::DisasterRecoveryHandle { data: env.data.clone(), stop: stop.clone() },
    };
    leader_tasks.start(AlertNotifierTask { notifier, alert_source: Arc::new(operators.clone()) });
    leader_tasks.start(SchedulerTask { scheduler: operators.scheduler(), watch: Arc::new(operators.clone()) });
    let metrics = config.http.filter(|http| http.metrics);
    let metrics = metrics.map(|_| CoordinatorMetrics::new(operators.clone(), env.tls.clone(), env.clock.now_unix_ms()));
    if let Some(metrics) = &metrics {
        tasks.spawn("metrics", metrics.clone().run(background.clone()));
    }
    let http_status = HttpStatusProvider::new(log.clone(), sessions.clone(), env.clock.clone(), metrics);
    if let Some(listener) = env.http_listener {
        tasks.spawn("HTTP server", baton_web::serve(listener, http_status.clone(), background.clone()));
    }
    let (health_reporter, health) = tonic_health::server::health_reporter();
    health_reporter.set_service_status("", ServingStatus::NotServing).await;
    tasks.spawn("gRPC health", report_health(http_status, health_reporter, background.clone()));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(baton_proto::DESCRIPTORS)
        .build_v1()
        .context("cannot start the gRPC reflection service")?;
    let authorize =
        Arc::new(|request: &tonic::Request<()>| require_coordinator(request).map(drop).map_err(tonic::Status::from));
    let admission_tls = env.tls.clone();
    let peers = PeerApi {
        sessions: sessions.clone(),
        clock: env.clock.clone(),
        probes,
        raft_connections,
        site: config.site.clone(),
        tls: env.tls,
        local: announcer,
        greetings: announcements,
        notification_sender: sender,
    };
    let server = accept
        .server()
        .layer(InterceptorLayer::new(move |request: Request<()>| admission_tls.admit(request)))
        .add_service(log.raft_service(authorize))
        .add_service(CoordinatorsServer::new(peers).max_encoding_message_size(COMPONENT_REPORTS_BYTES_MAX))
        .add_service(AgentSessionsServer::new(agents).max_decoding_message_size(FROM_AGENT_BYTES_MAX))
        .add_service(
            OperatorServer::new(OperatorService::new(operators))
                .max_decoding_message_size(REQUEST_BYTES_MAX)
                .max_encoding_message_size(RESPONSE_BYTES_MAX),
        )
        .add_service(CertificatesServer::new(CertificatesApi::new(log.clone(), env.data.as_deref())))
        .add_service(health)
        .add_service(reflection);
    let closing = {
        let (log, sessions, stop, closed) = (log.clone(), sessions.clone(), stop.clone(), closed.clone());
        async move {
            stop.cancelled().await;
            // Give up leadership first, so that another coordinator leads before the agents disconnect from this one.
            log.shutdown().await;
            sessions.end_all();
            closed.cancel();
        }
    };
    tokio::select! {
        served = server.serve_with_incoming_shutdown(incoming, closing) => served.context("the gRPC server failed")?,
        // Stop waiting for connections after a timeout, because a new session or a stalled client may keep one open.
        // The Raft log is closed, so nothing is lost.
        () = async {
            closed.cancelled().await;
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        } => tracing::info!("dropping connections that did not close in time"),
        reason = wait_for_fatal_error(&log, &tasks, &name, &config, env.data.as_deref()) => {
            background.cancel();
            sessions.end_all();
            bail!(reason);
        }
    }
    background.cancel();
    Ok(())
}

/// Resolves when this process can no longer act as a coordinator: its log has stopped, a background task has failed, or
/// a disaster recovery has excluded it.
async fn wait_for_fatal_error(
    log: &RaftLog<StateReplica>,
    tasks: &TaskSupervisor,
    name: &str,
    config: &CoordinatorConfig,
    data: Option<&Path>,
) -> String {
    let task_failed = async {
        let failure = tasks.failed().await;
        tokio::time::sleep(LOG_FAILURE_GRACE).await;
        failure
    };
    tokio::select! {
        biased;
        failure = log.failed() => log_errors::log_stopped(name, &config.data, &failure),
        reason = quarantine::wait_until_excluded(log, (log.id(), name), data) => reason,
        failure = task_failed => failure.to_string(),
    }
}

/// Builds the Raft log options from the configuration.
fn log_options(config: &CoordinatorConfig, name: &str) -> RaftOptions {
    RaftOptions {
        cluster: config.cluster.clone(),
        heartbeat_ms: config.raft.heartbeat_ms(),
        election_min_ms: config.raft.election_min_ms,
        election_max_ms: config.raft.election_max_ms,
        snapshot_every: config.raft.snapshot_every,
        ..RaftOptions::new(node_id::generate(config.id), name)
    }
}

/// Keeps the gRPC health service in sync with `/health`.
async fn report_health(http_status: Arc<HttpStatusProvider>, reporter: HealthReporter, stop: CancellationToken) {
    let mut reported = ServingStatus::NotServing;
    loop {
        let status =
            if http_status.healthy().await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing };
        // Notify watchers only of changes.
        if status != reported {
            reporter.set_service_status("", status).await;
            reported = status;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(HEALTH_REPORT_INTERVAL) => {}
        }
    }
}

/// Checks that the configuration matches the certificate. Returns this node's name.
pub fn check_identity(config: &CoordinatorConfig, tls: &ReloadableTlsIdentity) -> Result<String> {
    let name = match tls.identity() {
        Identity::Coordinator { name, .. } => name.as_str().to_owned(),
        other => bail!(
            "BTN-0304 the certificate in {} belongs to {other}, not to a coordinator. Issue one with \
             \"baton ca coordinator NAME --address HOST\", and give the coordinator its own identity \
             directory.",
            config.identity.display()
        ),
    };
    match members(config)?.get(&config.id) {
        Some(member) if member.name == name => Ok(name),
        Some(member) => bail!(
            "BTN-0160 member {} is named {} in the configuration, but the certificate is for {name}. \
             Correct \"identity\" or \"id\" in the configuration.",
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

/// This coordinator's name and address, as its peers see them.
pub fn local_node(config: &CoordinatorConfig) -> Result<RaftNode> {
    members(config)?.remove(&config.id).context("cannot find this coordinator in [members]")
}

fn members(config: &CoordinatorConfig) -> Result<BTreeMap<u64, RaftNode>> {
    config
        .members
        .iter()
        .map(|(id, member)| {
            let id: u64 = id.parse().with_context(|| format!("[members.{id}]: the key must be a numeric member id"))?;
            Ok((id, RaftNode { name: member.name.clone(), address: member.address.trim().to_owned() }))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_options_are_taken_from_configuration_file() {
        let sample = include_str!("../../deploy/samples/coordinator.toml");
        let changed = [
            ("cluster = \"baton\"", "cluster = \"shop\""),
            ("id = 1", "id = 2"),
            ("# heartbeat_ms = 100", "heartbeat_ms = 50"),
            ("election_min_ms = 300", "election_min_ms = 700"),
            ("election_max_ms = 500", "election_max_ms = 900"),
            ("snapshot_every = 2000", "snapshot_every = 5"),
        ];
        let text = changed.iter().fold(sample.to_owned(), |text, (before, after)| text.replace(before, after));
        let config = baton_platform::config::parse(&text, Path::new("coordinator.toml")).expect("read");
        let actual = log_options(&config, "c2");
        assert_eq!(node_id::member_number(actual.node_id), 2);
        let expected = RaftOptions {
            cluster: "shop".to_owned(),
            heartbeat_ms: 50,
            election_min_ms: 700,
            election_max_ms: 900,
            snapshot_every: 5,
            ..RaftOptions::new(actual.node_id, "c2")
        };
        assert_eq!(actual, expected);
    }
}
