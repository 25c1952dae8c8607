//! Decides whether the coordinators' connection attempts prove that a set of endpoints is unreachable.
//!
//! Every node makes this decision when it applies the Raft log entry with the results. The leader that requested the
//! checks does not decide alone.

use std::collections::BTreeSet;

use baton_encoding::truncate_bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of coordinator results in one log entry.
pub const CONNECTION_CHECKS_MAX: usize = 32;
/// Maximum length of one connection error message.
pub const REASON_BYTES_MAX: usize = 200;

/// Maximum length of the summary of connection results in a run's history. The Raft log entry keeps the full results.
const SUMMARY_BYTES_MAX: usize = 4096;

/// One coordinator's connection results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CoordinatorConnectivityReport {
    pub coordinator: String,
    /// The connection result for each endpoint, in the same sequence as in the request.
    pub endpoints: Vec<EndpointConnectionResult>,
}

/// The result of one connection attempt to an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointConnectionResult {
    pub endpoint: String,
    pub connection: ConnectionOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", tag = "connection")]
pub enum ConnectionOutcome {
    /// The connection succeeded.
    Made,
    /// The connection was refused or timed out.
    NotMade { why: String },
    /// The check failed locally, for example in name resolution. This proves nothing about the endpoint.
    CannotTell { why: String },
}

/// Checks that the endpoints are unreachable: no coordinator connected to any of them, and enough coordinators failed
/// to connect to all of them. `from` is the required number of coordinators.
///
/// Both the `Ok` and the `Err` text explain the decision and list the coordinators' results.
pub fn verify_unreachable(
    endpoints: &[String],
    checks: &[CoordinatorConnectivityReport],
    from: u32,
    coordinators: u32,
) -> Result<String, String> {
    let format_checks = || checks.iter().map(format_check).collect::<Vec<_>>().join("; ");
    let summary = || truncate_bytes(&format_checks(), SUMMARY_BYTES_MAX);
    if from > coordinators {
        return Err(format!(
            "the check requires {from} coordinators, but the cluster has {coordinators}; lower \"from\" in \
                 the step"
        ));
    }
    let connected: Vec<String> = checks.iter().filter_map(describe_connected).collect();
    if !connected.is_empty() {
        return Err(format!(
            "an endpoint is still reachable: {connected}. Results: {results}",
            connected = connected.join("; "),
            results = summary()
        ));
    }
    // Collect coordinator names in a set, so that a coordinator that reported twice counts only once.
    let conclusive: BTreeSet<&str> =
        checks.iter().filter(|check| all_failed(check, endpoints)).map(|check| check.coordinator.as_str()).collect();
    let conclusive = conclusive.len();
    if conclusive < from as usize {
        let result = if checks.is_empty() { "no coordinator responded".to_owned() } else { summary() };
        return Err(format!(
            "the check requires {from} coordinators, but only {conclusive} of {coordinators} had a conclusive \
                 result. Results: {result}"
        ));
    }
    Ok(format!(
        "{conclusive} of {coordinators} coordinators could not connect to any endpoint. Results: {results}",
        results = summary()
    ))
}

/// Whether this coordinator tried every endpoint and definitely failed to connect.
fn all_failed(check: &CoordinatorConnectivityReport, endpoints: &[String]) -> bool {
    let failed = |endpoint: &String| {
        let result = check.endpoints.iter().find(|result| result.endpoint == *endpoint);
        result.is_some_and(|result| matches!(result.connection, ConnectionOutcome::NotMade { .. }))
    };
    endpoints.iter().all(failed)
}

fn describe_connected(check: &CoordinatorConnectivityReport) -> Option<String> {
    let made = check.endpoints.iter().filter(|result| result.connection == ConnectionOutcome::Made);
    let made: Vec<&str> = made.map(|result| result.endpoint.as_str()).collect();
    (!made.is_empty()).then(|| format!("{} connects to {}", check.coordinator, made.join(", ")))
}

/// Formats one coordinator's result for each endpoint.
fn format_check(check: &CoordinatorConnectivityReport) -> String {
    let format_result = |result: &EndpointConnectionResult| match &result.connection {
        ConnectionOutcome::Made => format!("{} connected", result.endpoint),
        ConnectionOutcome::NotMade { why: reason } => {
            format!("{endpoint} unreachable ({reason})", endpoint = result.endpoint)
        }
        ConnectionOutcome::CannotTell { why: reason } => {
            format!("{endpoint} inconclusive ({reason})", endpoint = result.endpoint)
        }
    };
    format!("{}: {}", check.coordinator, check.endpoints.iter().map(format_result).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection_check(coordinator: &str, result: &[(&str, char)]) -> CoordinatorConnectivityReport {
        let connection = |symbol: char| match symbol {
            '+' => ConnectionOutcome::Made,
            '-' => ConnectionOutcome::NotMade { why: "refused".to_owned() },
            _ => ConnectionOutcome::CannotTell { why: "no such name".to_owned() },
        };
        let result = result.iter().map(|(endpoint, symbol)| EndpointConnectionResult {
            endpoint: (*endpoint).to_owned(),
            connection: connection(*symbol),
        });
        CoordinatorConnectivityReport { coordinator: coordinator.to_owned(), endpoints: result.collect() }
    }

    fn verify_two_endpoints(
        checks: &[CoordinatorConnectivityReport],
        from: u32,
        coordinators: u32,
    ) -> Result<String, String> {
        verify_unreachable(&["a:1".to_owned(), "b:2".to_owned()], checks, from, coordinators)
    }

    #[test]
    fn endpoint_is_unreachable_only_if_enough_coordinators_fail_to_connect() {
        let dead = |name: &str| connection_check(name, &[("a:1", '-'), ("b:2", '-')]);
        assert_eq!(
            verify_two_endpoints(&[dead("c1"), dead("c3")], 2, 3),
            Ok("2 of 3 coordinators could not connect to any endpoint. Results: c1: a:1 unreachable (refused), b:2 unreachable (refused); c3: a:1 unreachable (refused), b:2 unreachable (refused)".to_owned())
        );
        // One successful connection proves that the endpoint is reachable, even if the other attempts failed or too few
        // coordinators responded.
        for checks in [
            vec![dead("c1"), dead("c2"), connection_check("c3", &[("a:1", '-'), ("b:2", '+')])],
            vec![connection_check("c3", &[("a:1", '?'), ("b:2", '+')])],
        ] {
            let reason = verify_two_endpoints(&checks, 2, 3).expect_err("an endpoint is reachable");
            assert!(reason.starts_with("an endpoint is still reachable: c3 connects to b:2. Results: "), "{reason}");
        }
        // A coordinator's report does not count if it is a duplicate, has a name resolution error or omits an endpoint.
        for checks in [
            vec![dead("c1")],
            vec![dead("c1"), dead("c1")],
            vec![dead("c1"), connection_check("c2", &[("a:1", '-'), ("b:2", '?')])],
            vec![dead("c1"), connection_check("c2", &[("a:1", '-')])],
        ] {
            let reason = verify_two_endpoints(&checks, 2, 3).expect_err("one coordinator is too few");
            assert!(
                reason.starts_with("the check requires 2 coordinators, but only 1 of 3 had a conclusive result. Results: c1: a:1 unreachable"),
                "{reason}"
            );
        }
        assert_eq!(
            verify_two_endpoints(&[], 1, 3),
            Err("the check requires 1 coordinators, but only 0 of 3 had a conclusive result. Results: no coordinator responded".to_owned())
        );
        assert_eq!(
            verify_two_endpoints(&[dead("c1")], 2, 1),
            Err("the check requires 2 coordinators, but the cluster has 1; lower \"from\" in the step".to_owned())
        );
        assert!(verify_two_endpoints(&[dead("c1")], 1, 1).is_ok());
        let many: Vec<CoordinatorConnectivityReport> = (0..300).map(|n| dead(&format!("c{n}"))).collect();
        assert!(
            verify_two_endpoints(&many, 2, 300).expect("the endpoints are unreachable").len() < SUMMARY_BYTES_MAX + 100
        );
    }
}
