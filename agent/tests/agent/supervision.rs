//! Tests that the agent detects a crash of its fencing supervisor.

use std::{sync::Arc, time::Duration};

use baton_agent::{
    executor::TaskExecutor,
    fencing::{
        supervisor,
        watchdog::{SimulatedWatchdog, Watchdog},
    },
    state::{journal::Journal, shared_state::SharedHostState},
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
    let options = crate::session::executor_options(directory.path(), clock.clone(), host_state.clone());
    let (host_name, performer) = (options.host_name.clone(), options.runner.clone());
    let (_executor, executor) = TaskExecutor::new(options, journal);
    let (random, watchdog) = (RandomSource::from_seed(1), Watchdog::simulated(Box::new(PanickingWatchdogTimer)));
    let options =
        supervisor::FencingSupervisorOptions { host_name, performer, clock, executor, permits: None, random, watchdog };
    let stop = CancellationToken::new();
    let guard = supervisor::start(options, host_state, stop.clone()).expect("it starts");
    tokio::time::timeout(Duration::from_secs(30), stop.cancelled()).await.expect("the token is cancelled");
    assert!(guard.join().is_err());
}
