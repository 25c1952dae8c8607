//! Tests every action for idempotency and crash recovery: runs it twice, kills the agent at each failpoint, undoes it
//! and runs it again. The external state is compared after each step.
//!
//! A test fails if an action in the catalogue has no test case. Tasks run on the real executor and journal, in a
//! separate process that is killed at the chosen failpoint ([`agent_process`]).

#[path = "../../actions/tests/log_shipping/fixture.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod instances;
#[path = "../../actions/tests/slony/appliances.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod appliances;

use std::{collections::BTreeSet, future::Future, sync::Mutex, thread};

/// Declares tests together with the actions that they cover. Each test receives the action names as arguments, so an
/// action cannot be listed without being tested.
///
/// With `side by side`, the listed tests run concurrently inside one test function. This suits tests that mostly wait
/// for servers. That function is in the module that follows, which decides its tier.
macro_rules! rows {
    (side by side in $tier:ident; $($test:ident($($action:literal),+);)+) => {
        pub const ROWS: &[&str] = &[$($($action),+),+];

        mod $tier {
            use super::*;

            #[test]
            fn actions_are_idempotent_and_survive_agent_crash() {
                $crate::run_concurrently(&[$((stringify!($test), || $crate::block_on_test_case($test($($action),+)))),+]);
            }
        }
    };
    ($($test:ident($($action:literal),+);)+) => {
        pub const ROWS: &[&str] = &[$($($action),+),+];

        mod rows {
            $(
                #[test]
                fn $test() {
                    $crate::block_on_test_case(super::$test($($action),+));
                }
            )+
        }
    };
}

#[path = "../../sqlserver/src/test_support.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod lab;
mod agent;
mod cycle;
mod dns;
mod dry_runs;
mod fence;
mod files;
mod groups;
mod http;
mod agent_process;
mod logical;
mod logical_schema;
mod mysql;
mod pg;
mod pg_commits;
mod pg_discard;
mod pg_healing;
mod pg_leftovers;
mod pg_obstructed_moves;
mod pg_rehearse;
mod pg_rejoins;
mod pg_unreplicated;
mod pg_upkeep;
mod pgbouncer;
mod replica;
mod snapshot;
mod programs;
mod case;
mod self_test;
mod services;
mod shipping;
mod slony;
mod sql;
mod virtual_ip;
mod waits;

/// The names of all actions that have a test case.
fn tested_action_names() -> Vec<&'static str> {
    [
        dns::ROWS,
        fence::ROWS,
        files::ROWS,
        groups::ROWS,
        http::ROWS,
        logical::ROWS,
        mysql::ROWS,
        pg::ROWS,
        pg_rehearse::ROWS,
        pg_unreplicated::ROWS,
        pgbouncer::ROWS,
        programs::ROWS,
        replica::ROWS,
        services::ROWS,
        shipping::ROWS,
        slony::ROWS,
        sql::ROWS,
        virtual_ip::ROWS,
        waits::ROWS,
    ]
    .concat()
}

/// Runs one test case on its own runtime.
fn block_on_test_case(case: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(case);
}

/// Number of test cases that run concurrently. They mostly wait for servers, and a small machine can run this many.
const CONCURRENCY: usize = 3;

/// Runs each test case on its own thread, continuing after failures.
fn run_concurrently(rows: &[(&'static str, fn())]) {
    let (next, failed) = (Mutex::new(rows.iter()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..CONCURRENCY {
            scope.spawn(|| {
                loop {
                    let Some(&(name, case)) = next.lock().expect("the lock is not poisoned").next() else { return };
                    let thread = thread::Builder::new().name(name.to_owned()).spawn(case).expect("a thread");
                    if thread.join().is_err() {
                        failed.lock().expect("the lock is not poisoned").push(name);
                    }
                }
            });
        }
    });
    let failed = failed.into_inner().expect("the lock is not poisoned");
    assert!(failed.is_empty(), "failed: {failed:?}");
}

#[test]
fn every_action_has_a_test_case() {
    let registered: BTreeSet<&str> = baton_model::action::SPECS.iter().map(|entry| entry.name).collect();
    let tested: BTreeSet<&str> = tested_action_names().into_iter().collect();
    let without: Vec<_> = registered.difference(&tested).collect();
    assert!(without.is_empty(), "no test case in agent/tests/every_action: {without:?}");
    let unknown: Vec<_> = tested.difference(&registered).collect();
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
