//! A coordinator is throttled to 1 % of its CPU time with SIGSTOP and SIGCONT. The other processes must not wait for
//! it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use baton_lab::processes::{PidWithStartTime, signal};
use baton_system_tests::{
    TestInstallation, WAIT_TIMEOUT, eventually,
    fault_target::ProcessUnderTest,
    procedure::{HOSTS, define},
};
use rustix::process::Signal;

use crate::{assert_caught_up, assert_recovered, finish_run, follower, start_next_run, work};

/// Slows a process down by repeatedly suspending and resuming it, until this value is dropped.
struct ProcessThrottle {
    stop: Arc<AtomicBool>,
    rounds: Arc<AtomicU64>,
    thread: Option<thread::JoinHandle<()>>,
}

impl ProcessThrottle {
    fn start(process: PidWithStartTime, awake: Duration) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let rounds = Arc::new(AtomicU64::new(0));
        let (stop_flag, counted) = (stop.clone(), rounds.clone());
        let thread = thread::spawn(move || {
            while !stop_flag.load(Ordering::Relaxed) {
                signal(process, Signal::STOP);
                thread::sleep(awake * 99);
                signal(process, Signal::CONT);
                thread::sleep(awake);
                counted.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { stop, rounds, thread: Some(thread) }
    }

    /// Waits until the process has been stopped and continued a few times, so that the test begins with a slow process.
    fn wait_until_throttled(&self) {
        eventually("the process is throttled", || match self.rounds.load(Ordering::Relaxed) {
            rounds @ 0..3 => Err(format!("{rounds} rounds")),
            _ => Ok(()),
        });
    }

    /// Lets the process run normally again.
    fn end(mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("the throttle thread").join().expect("it does not panic");
    }
}

impl Drop for ProcessThrottle {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// How long the throttled process runs between pauses. Each pause is 99 times as long as this time slice. With 15 ms
/// slices, the process misses heartbeat deadlines. With 1 ms slices, its heartbeats are on time, but all its work takes
/// a hundred times as long.
const TIME_SLICES: [Duration; 2] = [Duration::from_millis(15), Duration::from_millis(1)];

fn check_throttled_coordinator(world: &mut TestInstallation, is_leader: bool, awake: Duration) {
    let run = start_next_run(world);
    let leader = world.cluster.wait_for_leader(WAIT_TIMEOUT).expect("a leader");
    let number = if is_leader { leader } else { follower(world) };
    let process = world.cluster.coordinator_process(number).expect("the coordinator is running");
    let throttle = ProcessThrottle::start(process, awake);
    throttle.wait_until_throttled();
    // Operator commands are accepted, and the run continues.
    let view = finish_run(world, &run);
    let history = view["history"].to_string();
    let output = world.baton(&["status"]);
    assert_eq!(output.code, 0, "{output:?}");
    throttle.end();
    eventually("the throttled coordinator is still running", || {
        let target = ProcessUnderTest::Coordinator(number);
        if target.exit_status(world).is_none() { Ok(()) } else { Err(target.log(world)) }
    });
    assert_recovered(world);
    assert_caught_up(world, number, &run, "succeeded");
    let tasks =
        view["steps"].as_array().expect("steps").iter().flat_map(|step| step["tasks"].as_array().expect("tasks"));
    for task in tasks {
        assert_eq!(task["attempt"], 1, "no task was retried: {history}");
    }
}

#[test]
fn slow_coordinator_does_not_block_run() {
    let mut world = TestInstallation::start(&HOSTS);
    define(&world, &[("work", &work())]);

    for is_leader in [false, true] {
        TIME_SLICES.into_iter().for_each(|awake| check_throttled_coordinator(&mut world, is_leader, awake));
    }
}
