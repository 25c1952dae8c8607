//! Conformance tests: the simulator must behave like SQL Server when queried through each of three clients. Where SQL
//! Server's real behaviour is unconfirmed, both alternatives are tested.
//!
//! Each instance is a real process, and the instances share one state directory. Each case gets its own simulation.
//! Queries that only observe the state use tiberius.

use std::time::Duration;

use baton_sqlserver::world::SqlServerBehaviorAssumptions;

mod cases;
mod fixture;
mod durability;

use crate::clients::SqlClientDriver;
use fixture::ConformanceFixture;

/// Number of cases that run concurrently.
const CONCURRENT_CASES: usize = 4;
const DEADLINE: Duration = Duration::from_secs(90);

async fn run_all_cases(client: SqlClientDriver, behavior: SqlServerBehaviorAssumptions) {
    use futures::StreamExt as _;
    let results: Vec<(u8, bool)> = futures::stream::iter(cases::table())
        .map(|case| {
            let behavior = behavior.clone();
            async move {
                let task = tokio::spawn(async move {
                    let fixture = ConformanceFixture::create(client, behavior, case.kind);
                    let run = (case.run)(fixture);
                    tokio::time::timeout(DEADLINE, run)
                        .await
                        .expect("the conformance case finishes before the deadline");
                });
                (case.number, task.await.is_ok())
            }
        })
        .buffer_unordered(CONCURRENT_CASES)
        .collect()
        .await;
    let failed: Vec<u8> = results.iter().filter(|(_, passed)| !passed).map(|(number, _)| *number).collect();
    assert_eq!(results.len(), 25, "every case has run");
    assert!(failed.is_empty(), "{client:?}: cases {failed:?} failed; see the output above");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_tiberius_client() {
    run_all_cases(SqlClientDriver::Tiberius, SqlServerBehaviorAssumptions::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_tiberius_when_unverified_server_behavior_is_inverted() {
    run_all_cases(SqlClientDriver::Tiberius, SqlServerBehaviorAssumptions::opposite()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pytds_client() {
    run_all_cases(SqlClientDriver::PyTds, SqlServerBehaviorAssumptions::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pytds_when_unverified_server_behavior_is_inverted() {
    run_all_cases(SqlClientDriver::PyTds, SqlServerBehaviorAssumptions::opposite()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pymssql_client() {
    run_all_cases(SqlClientDriver::PyMsSql, SqlServerBehaviorAssumptions::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pymssql_when_unverified_server_behavior_is_inverted() {
    run_all_cases(SqlClientDriver::PyMsSql, SqlServerBehaviorAssumptions::opposite()).await;
}
