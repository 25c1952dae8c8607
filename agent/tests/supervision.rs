//! The agent notices when its guard is gone.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use baton_agent::{
    action,
    executor::{self, Executor, crash},
    guard,
    host::Host,
    journal::Journal,
    performer::Performer,
    policy::Policy,
    secrets::SecretStore,
    shared_state::SharedHostState,
    watchdog::{Timer, Watchdog},
};
use baton_model::time::Span;
use baton_platform::{clock::SystemClock, random::Random};
use tokio_util::sync::CancellationToken;

struct PanickingTimer;

impl Timer for PanickingTimer {
    fn alive(&mut self, _: Span) {
        panic!("a bug in the guard");
    }

    fn close(&mut self) {
        panic!("a bug in the guard");
    }
}

#[tokio::test]
async fn guard_that_panics_cancels_its_token() {
    let directory = tempfile::tempdir().expect("a directory");
    let journal = Journal::open(&directory.path().join("journal.redb")).expect("a journal");
    let clock = Arc::new(SystemClock::new());
    let host_state = SharedHostState::new(clock.clone(), journal.ledger());
    let policy = Policy::parse(&directory.path().join("policy.toml"), "").expect("a policy");
    let performer = Performer {
        policy: Arc::new(ArcSwap::from_pointee(policy)),
        secrets: Arc::new(SecretStore::new(Default::default())),
        host: Host::default(),
        bind: Arc::new(action::bind),
    };
    let options = executor::Options {
        host_name: "db1".parse().expect("a name"),
        state_directory: directory.path().to_owned(),
        performer: performer.clone(),
        clock: clock.clone(),
        tasks_max: 1,
        observations_max: 1,
        crash: Arc::new(crash::Never),
        host_state: host_state.clone(),
    };
    let host_name = options.host_name.clone();
    let (_executor, executor) = Executor::new(options, journal);
    let (random, watchdog) = (Random::from_seed(1), Watchdog::over(Box::new(PanickingTimer)));
    let options = guard::Options { host_name, performer, clock, executor, permits: None, random, watchdog };
    let stop = CancellationToken::new();
    let guard = guard::start(options, host_state, stop.clone()).expect("it starts");
    tokio::time::timeout(Duration::from_secs(30), stop.cancelled()).await.expect("the token is cancelled");
    assert!(guard.join().is_err());
}
