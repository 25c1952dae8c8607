//! Tests that the agent detects a crash of its fencing supervisor.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use baton_agent::{
    executor::{self, TaskExecutor, failpoints},
    fencing::{
        supervisor,
        watchdog::{SimulatedWatchdog, Watchdog},
    },
    policy::Policy,
    runner::ActionRunner,
    secrets::SecretStore,
    state::{journal::Journal, shared_state::SharedHostState},
    system::HostServiceEnvironment,
};
use baton_model::time::TimeSpan;
use baton_platform::{clock::SystemClock, random::RandomSource};
use tokio_util::sync::CancellationToken;

struct PanickingWatchdogTimer;

impl SimulatedWatchdog for PanickingWatchdogTimer {
    fn feed(&mut self, _: TimeSpan) {
        panic!("a bug in the guard");
    }

    fn close(&mut self) {
        panic!("a bug in the guard");
    }
}

#[tokio::test]
async fn fencing_supervisor_signals_shutdown_when_it_panics() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = Journal::open(&directory.path().join("journal.redb")).expect("a journal");
    let clock = Arc::new(SystemClock::new());
    let host_state = SharedHostState::new(clock.clone(), journal.ledger());
    let policy = Policy::parse(&directory.path().join("policy.toml"), "").expect("a policy");
    let performer = ActionRunner {
        policy: Arc::new(ArcSwap::from_pointee(policy)),
        secrets: Arc::new(SecretStore::new(Default::default())),
        host: HostServiceEnvironment::default(),
        bind: Arc::new(baton_agent::bind),
    };
    let options = executor::ExecutorOptions {
        host_name: "db1".parse().expect("a name"),
        state_directory: directory.path().to_owned(),
        runner: performer.clone(),
        clock: clock.clone(),
        tasks_max: 1,
        observations_max: 1,
        crash: Arc::new(failpoints::NoFailpoints),
        host_state: host_state.clone(),
    };
    let host_name = options.host_name.clone();
    let (_executor, executor) = TaskExecutor::new(options, journal);
    let (random, watchdog) = (RandomSource::from_seed(1), Watchdog::simulated(Box::new(PanickingWatchdogTimer)));
    let options =
        supervisor::FencingSupervisorOptions { host_name, performer, clock, executor, permits: None, random, watchdog };
    let stop = CancellationToken::new();
    let guard = supervisor::start(options, host_state, stop.clone()).expect("it starts");
    tokio::time::timeout(Duration::from_secs(30), stop.cancelled()).await.expect("the token is cancelled");
    assert!(guard.join().is_err());
}
