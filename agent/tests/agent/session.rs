//! Tests an in-process session and executor, with a controllable clock and network.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use baton_agent::{
    executor::{self, TaskExecutor, failpoints},
    policy::Policy,
    runner::ActionRunner,
    secrets::SecretStore,
    session::{self, revoked_coordinators::RevokedCoordinators},
    state::{journal::Journal, shared_state::SharedHostState},
    system::HostServiceEnvironment,
};
use baton_model::{
    assignment::{HostRole, RoleAssignment},
    group::Lease,
    outcome::TaskOutcome,
    time::TimeSpan,
};
use baton_platform::{
    address::HostPort,
    backoff::BackoffOptions,
    ca::CertificateAuthority,
    clock::{Clock, SystemClock},
    dial::TcpDialer,
    random::RandomSource,
    tls::{ConnectOptions, MtlsConnector, ReloadableTlsIdentity},
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    daemon::assignment,
    support::{MockCoordinator, agent_identity, create_ca, order},
};

const LEASE_DURATION: TimeSpan = TimeSpan(60_000);

/// The system clock plus a simulated suspend time.
#[derive(Clone)]
struct SuspendableClock {
    system: SystemClock,
    slept_ms: Arc<AtomicU64>,
}

impl Clock for SuspendableClock {
    fn now_unix_ms(&self) -> u64 {
        self.system.now_unix_ms()
    }
    fn monotonic_ms(&self) -> u64 {
        self.system.monotonic_ms()
    }
    fn boot_ms(&self) -> u64 {
        self.system.boot_ms() + self.slept_ms.load(Ordering::SeqCst)
    }
}

pub fn executor_options(
    directory: &Path,
    clock: Arc<dyn Clock>,
    host_state: SharedHostState,
) -> executor::ExecutorOptions {
    let policy = Policy::parse(&directory.join("policy.toml"), "programs = ['/bin/sh']").expect("a policy");
    executor::ExecutorOptions {
        host_name: "db1".parse().expect("a name"),
        state_directory: directory.to_owned(),
        runner: ActionRunner {
            policy: Arc::new(ArcSwap::from_pointee(policy)),
            secrets: Arc::new(SecretStore::new(Default::default())),
            host: HostServiceEnvironment::default(),
            bind: Arc::new(baton_agent::bind),
        },
        clock,
        tasks_max: 4,
        observations_max: 4,
        crash: Arc::new(failpoints::NoFailpoints),
        host_state,
    }
}

/// Runs an executor, and its session with `address`, until the result is dropped.
fn start_agent(
    authority: &CertificateAuthority,
    directory: &Path,
    address: HostPort,
    clock: Arc<dyn Clock>,
) -> DropGuard {
    let tls_identity = ReloadableTlsIdentity::load(agent_identity(authority, directory, "db1")).expect("an identity");
    let journal = Journal::open(&directory.join("journal.redb")).expect("a journal");
    let host_state = SharedHostState::new(clock.clone(), journal.ledger());
    let options = executor_options(directory, clock.clone(), host_state.clone());
    let (executor, handle) = TaskExecutor::new(options, journal);
    let stop = CancellationToken::new();
    tokio::spawn(executor.run(stop.clone()));
    // Keepalives must not end a silent connection before the session does.
    let connect_options = ConnectOptions { keepalive_timeout: Duration::from_secs(3600), ..ConnectOptions::default() };
    let session = session::CoordinatorSessionOptions {
        connector: MtlsConnector::new(Arc::new(TcpDialer), tls_identity, connect_options),
        clock,
        random: RandomSource::from_seed(1),
        backoff: BackoffOptions::default(),
        cluster: String::new(),
        boot: "1".into(),
        heartbeat_max: Duration::from_secs(10),
        state_directory: directory.to_owned(),
        host_state,
        confirmations: Default::default(),
        gauge: Default::default(),
        directory: Default::default(),
        revoked_coordinators: RevokedCoordinators::new(1),
    };
    tokio::spawn(session::maintain_session(session, address, handle, stop.clone()));
    stop.drop_guard()
}

/// Forwards connections to `target`. The first one stays open, but carries nothing once `cut` is cancelled.
async fn relay(listener: TcpListener, target: HostPort, mut cut: CancellationToken) {
    loop {
        let (mut client, _) = listener.accept().await.expect("a connection");
        let mut server = TcpStream::connect(target.to_string()).await.expect("the coordinator listens");
        let cut = std::mem::take(&mut cut);
        tokio::spawn(async move {
            if cut.run_until_cancelled(copy_bidirectional(&mut client, &mut server)).await.is_none() {
                std::future::pending::<()>().await;
            }
        });
    }
}

/// After a partition, TCP's backoff can keep a connection silent for as long again as the partition has lasted.
#[tokio::test]
async fn silent_session_is_replaced_over_a_new_connection() {
    baton_platform::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let authority = create_ca(directory.path());
    let mut coordinator = MockCoordinator::start(&authority, directory.path(), "c1").await;

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string().parse().expect("a host and port");
    let cut = CancellationToken::new();
    tokio::spawn(relay(listener, coordinator.address.clone(), cut.clone()));
    let _agent = start_agent(&authority, directory.path(), address, Arc::new(SystemClock::new()));

    let mut first = coordinator.accept_session().await;
    first.announce_leader(1).await;
    cut.cancel();
    assert!(coordinator.accept_session().await.announce_leader(1).await.open_tasks.is_empty());
}

#[tokio::test]
async fn task_delayed_by_system_suspend_runs_only_after_being_resent() {
    baton_platform::tls::install_crypto_provider();
    let directory = tempfile::tempdir().expect("a directory");
    let authority = create_ca(directory.path());
    let mut coordinator = MockCoordinator::start(&authority, directory.path(), "c1").await;
    let clock = SuspendableClock { system: SystemClock::new(), slept_ms: Arc::default() };
    let _agent = start_agent(&authority, directory.path(), coordinator.address.clone(), Arc::new(clock.clone()));

    let mut peer = coordinator.accept_session().await;
    peer.announce_leader(1).await;
    let lease = Some(Lease { lasts: LEASE_DURATION, stop_within: TimeSpan(1_000) });
    let standby = assignment(HostRole::Standby, 10, lease, Vec::new());
    peer.confirmed_term = 1;
    peer.assign_and_wait(RoleAssignment { member: None, ..standby }).await;
    let effects = directory.path().join("effects").display().to_string();
    let script = format!("echo done >> {effects}");
    let before = order("1", (1, 10), &script, LEASE_DURATION);
    assert_eq!(peer.run(&before).await.outcome, TaskOutcome::Changed);

    // Simulate a system suspend that is longer than the lease. The agent's pause detection does not notice it. The
    // agent must still reject the next message, because its last heartbeat response is now too old.
    clock.slept_ms.store(LEASE_DURATION.0 + 1_000, Ordering::SeqCst);
    let late = order("2", (1, 11), &script, LEASE_DURATION);
    peer.execute(&late).await;
    let mut new_peer = coordinator.accept_session().await;
    assert!(!new_peer.announce_leader(1).await.open_tasks.contains(&late.task), "the stale task was not accepted");
    new_peer.confirmed_term = 1;
    assert_eq!(new_peer.run(&late).await.outcome, TaskOutcome::Changed);
    assert_eq!(std::fs::read_to_string(&effects).expect("read").lines().count(), 2);
}
