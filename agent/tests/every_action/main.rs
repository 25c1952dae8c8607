//! Performs every action of this agent twice, kills the agent at each point between the journal and the effect, undoes
//! the action and performs it again. Each time the world outside is compared with what it was.
//!
//! The rows are compared with the product's own catalogue, so an action without a row fails the first test. The real
//! executor performs the tasks over a real journal, in a process of its own that is killed at a given point ([`life`]).

#[path = "../../actions/tests/log_shipping/world.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod instances;
#[path = "../../actions/tests/slony/appliances.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod appliances;

use baton_agent::{host, policy, secrets};

/// Declares tests, each with the actions that it covers. The test gets their names as arguments, so none can be listed
/// without being used. Tests that mostly wait for servers run side by side as one test.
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
mod life;
mod logical;
mod pg;
mod picture;
mod programs;
mod row;
mod services;
mod shipping;
mod slony;
mod sql;
mod waits;

use std::{collections::BTreeSet, future::Future, sync::Mutex, thread};

/// The actions of all families that have rows.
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

/// Runs one row on a runtime of its own.
fn wait_for(row: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(row);
}

/// How many rows run at once. They mostly wait for servers, and a small machine can carry this many servers.
const SIDE_BY_SIDE: usize = 3;

/// Runs each row on a thread of its own, and all of them to the end.
fn side_by_side(rows: &[(&'static str, fn())]) {
    let (next, failed) = (Mutex::new(rows.iter()), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..SIDE_BY_SIDE {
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
fn every_action_of_the_registry_has_a_row_and_every_row_an_action() {
    let registered: BTreeSet<&str> = baton_model::action::catalogue().iter().map(|entry| entry.name).collect();
    let with_a_row: BTreeSet<&str> = rows().into_iter().collect();
    let without: Vec<_> = registered.difference(&with_a_row).collect();
    assert!(without.is_empty(), "no row in agent/tests/every_action: {without:?}");
    let unknown: Vec<_> = with_a_row.difference(&registered).collect();
    assert!(unknown.is_empty(), "the agent does not know {unknown:?}");
}

/// This is no test, but the process of an agent (see [`life`]).
#[test]
#[ignore = "an agent's process, started by the tests"]
fn agent_life() {
    life::live();
}

/// This is no test, but the process of one simulated SQL Server (see [`instances::World::start`]).
#[test]
#[ignore = "the process of one instance, started by the tests"]
fn instance_process() {
    instances::be_instance();
}
