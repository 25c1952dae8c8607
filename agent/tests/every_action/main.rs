//! Tests every action for idempotency and crash recovery: runs it twice, kills the agent at each failpoint, undoes it
//! and runs it again. The external state is compared after each step.
//!
//! The test cases are checked against the action catalogue, so an action without one fails the first test. Tasks run on
//! the real executor and journal, in a separate process that is killed at the chosen failpoint ([`agent_process`]).

#[path = "../../actions/tests/log_shipping/fixture.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod instances;
#[path = "../../actions/tests/slony/appliances.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod appliances;

use baton_agent::{host, policy, secrets};

/// Declares tests together with the actions they cover. Each test receives the action names as arguments, so none can
/// be listed without being used. Tests that mostly wait for servers run concurrently as one test.
macro_rules! rows {
    (side by side; $($test:ident($($action:literal),+);)+) => {
        pub const ROWS: &[&str] = &[$($($action),+),+];

        #[test]
        fn rows() {
            $crate::side_by_side(&[$((stringify!($test), || $crate::wait_for($test($($action),+)))),+]);
        }
    };
    ($($test:ident($($action:literal),+);)+) => {
        pub const ROWS: &[&str] = &[$($($action),+),+];

        mod rows {
            $(
                #[test]
                fn $test() {
                    $crate::wait_for(super::$test($($action),+));
                }
            )+
        }
    };
}

mod action;
mod agent;
mod cycle;
mod files;
mod groups;
mod agent_process;
mod logical;
mod pg;
mod snapshot;
mod programs;
mod case;
mod services;
mod shipping;
mod slony;
mod sql;
mod waits;

use std::{collections::BTreeSet, future::Future, sync::Mutex, thread};

/// The names of all actions that have a test case.
fn rows() -> Vec<&'static str> {
    [
        files::ROWS,
        groups::ROWS,
        logical::ROWS,
        pg::ROWS,
        programs::ROWS,
        services::ROWS,
        shipping::ROWS,
        slony::ROWS,
        sql::ROWS,
        waits::ROWS,
    ]
    .concat()
}

/// Runs one test case on its own runtime.
fn wait_for(row: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(row);
}

/// Number of test cases that run concurrently. They mostly wait for servers, and a small machine can run this many.
const CONCURRENCY: usize = 3;

/// Runs each test case on its own thread, continuing after failures.
fn side_by_side(rows: &[(&'static str, fn())]) {
    let (next, failed) = (Mutex::new(rows.iter()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                loop {
                    let Some(&(name, row)) = next.lock().expect("whole").next() else { return };
                    let thread = thread::Builder::new().name(name.to_owned()).spawn(row).expect("a thread");
                    if thread.join().is_err() {
                        failed.lock().expect("whole").push(name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("whole");
    assert!(failed.is_empty(), "failed: {failed:?}");
}

#[test]
fn action_catalogue_matches_test_cases() {
    let registered: BTreeSet<&str> = baton_model::action::catalogue().iter().map(|entry| entry.name).collect();
    let with_a_row: BTreeSet<&str> = rows().into_iter().collect();
    let without: Vec<_> = registered.difference(&with_a_row).collect();
    assert!(without.is_empty(), "no test case in agent/tests/every_action: {without:?}");
    let unknown: Vec<_> = with_a_row.difference(&registered).collect();
    assert!(unknown.is_empty(), "the agent does not know {unknown:?}");
}

/// Not a test: the entry point of an agent child process (see [`agent_process`]).
#[test]
#[ignore = "an agent's process, started by the tests"]
fn agent_life() {
    agent_process::run_child();
}

/// Not a test: the entry point of a simulated SQL Server process (see [`instances::LogShippingFixture::start`]).
#[test]
#[ignore = "the process of one instance, started by the tests"]
fn instance_process() {
    instances::serve_instance();
}
