//! Runs the cases of the conformance kit (`tests/support/sqlserver-kit`) against the simulator, through each of three
//! clients. Where SQL Server's real behaviour is unconfirmed, both alternatives are tested.
//!
//! Each instance is a real process, and each case gets its own simulation.

use baton_sqlserver::world::SqlServerBehaviorAssumptions;
use baton_sqlserver_kit::{cases::all_cases, evidence::CaseStatus, runner::run_case};
use futures::StreamExt as _;
use serde_json::json;

mod command;
mod driver;
mod durability;
mod fixture;
mod slow_operations;

use crate::clients::SqlClientDriver;
use fixture::SimulatedServers;

/// Number of cases that run concurrently.
const CONCURRENT_CASES: usize = 4;

/// Runs each case with the first cluster type that it supports. The agent's cases do not depend on the client, so only
/// the tests in [`command`] run them.
async fn run_all_cases(client: SqlClientDriver, behavior: SqlServerBehaviorAssumptions) {
    let (behavior, configured) = (&behavior, &json!(behavior));
    let cases = all_cases().into_iter().filter(|case| !case.name.starts_with("agent_"));
    let runs = futures::stream::iter(cases).map(|case| async move {
        let simulated = SimulatedServers::start(behavior.clone());
        let servers = simulated.connect().await;
        let cluster = case.needs.cluster_types.first().copied();
        let run = simulated.serve_faults(run_case(&servers, &client, &case, cluster)).await;
        let mut failures = Vec::from_iter((run.result.status != CaseStatus::Passed).then(|| run.result.to_string()));
        for (name, observed) in run.findings.assumptions {
            if configured[&name] != observed {
                failures.push(format!("{}: observed {name} = {observed} instead of {}", case.name, configured[&name]));
            }
        }
        failures
    });
    let failures: Vec<String> = runs.buffer_unordered(CONCURRENT_CASES).concat().await;
    assert!(failures.is_empty(), "{client:?}:\n{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_tiberius_client() {
    run_all_cases(SqlClientDriver::Tiberius, SqlServerBehaviorAssumptions::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pytds_client() {
    run_all_cases(SqlClientDriver::PyTds, SqlServerBehaviorAssumptions::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conformance_cases_pass_with_pymssql_client() {
    run_all_cases(SqlClientDriver::PyMsSql, SqlServerBehaviorAssumptions::default()).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn conformance_cases_pass_with_tiberius_when_unverified_server_behavior_is_inverted() {
        run_all_cases(SqlClientDriver::Tiberius, SqlServerBehaviorAssumptions::opposite()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn conformance_cases_pass_with_pytds_when_unverified_server_behavior_is_inverted() {
        run_all_cases(SqlClientDriver::PyTds, SqlServerBehaviorAssumptions::opposite()).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn conformance_cases_pass_with_pymssql_when_unverified_server_behavior_is_inverted() {
        run_all_cases(SqlClientDriver::PyMsSql, SqlServerBehaviorAssumptions::opposite()).await;
    }
}
