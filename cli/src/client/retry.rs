//! Decides from a gRPC status whether to retry, and on which coordinator.

use baton_platform::{address::HostPort, error_chain::sources};
use baton_wire::fault::{LeaderRedirect, from_status, redirect};
use tonic::{Code, ConnectError, Status};

use crate::{exit::CliExitStatus, failure::CliError};

/// What to do after a failed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CoordinatorRetryDecision {
    /// Retry on the leader, if its address is known.
    Redirect(Option<HostPort>),
    /// Retry on another coordinator.
    TryAnother {
        reason: String,
        /// The request may have been delivered, so a change may have been applied.
        reached: bool,
    },
    /// Do not retry; return this error.
    Final(CliError),
}

pub fn classify_status(status: &Status) -> CoordinatorRetryDecision {
    match redirect(status) {
        Some(LeaderRedirect::To(leader)) => return CoordinatorRetryDecision::Redirect(leader.parse().ok()),
        Some(LeaderRedirect::Unknown) => return CoordinatorRetryDecision::Redirect(None),
        None => {}
    }
    if let Some(fault) = from_status(status) {
        return CoordinatorRetryDecision::Final(CliError::from_status(status, fault));
    }
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        let message = "the coordinator runs an older version of Baton, which does not support this command.";
        let remedy = "Upgrade all coordinators: see docs/how-to/upgrade.md.";
        return CoordinatorRetryDecision::Final(CliError::new(
            CliExitStatus::Failed,
            btn::COORDINATOR_FAILED,
            message,
            remedy,
        ));
    }
    let root_cause = sources(status).last().map(ToString::to_string);
    // Only transport errors have a local source error. A status sent by a coordinator has none.
    if root_cause.is_some() || matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::Aborted) {
        let why = root_cause.unwrap_or_else(|| status.message().to_owned());
        return CoordinatorRetryDecision::TryAnother { reason: why, reached: !never_connected(status) };
    }
    CoordinatorRetryDecision::Final(CliError::new(
        CliExitStatus::Failed,
        btn::COORDINATOR_FAILED,
        format!("the coordinator returned an error: {} ({:?}).", status.message(), status.code()),
        "Check the coordinator's log.",
    ))
}

fn never_connected(status: &Status) -> bool {
    sources(status).any(|cause| cause.is::<ConnectError>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use baton_model::outcome::Fault;
    use baton_wire::fault::{not_leader, to_status};

    #[test]
    fn client_follows_redirects_but_never_retries_rejected_requests() {
        let leader = "127.0.0.1:7402".parse().unwrap();
        assert_eq!(
            classify_status(&not_leader(Some("127.0.0.1:7402"))),
            CoordinatorRetryDecision::Redirect(Some(leader))
        );
        assert_eq!(classify_status(&not_leader(None)), CoordinatorRetryDecision::Redirect(None));
        assert_eq!(classify_status(&not_leader(Some("nonsense"))), CoordinatorRetryDecision::Redirect(None));
        // The CLI exits with "refused" for an unknown group member or coordinator, but with "not found" for an unknown
        // group. Scripts rely on this difference.
        let refused = ["BTN-0102", "BTN-0124", "BTN-0132", "BTN-0150"].map(|code| (code, CliExitStatus::Refused));
        let exits = [
            ("BTN-0109", CliExitStatus::NotFound),
            ("BTN-0111", CliExitStatus::NotFound),
            ("BTN-0099", CliExitStatus::Usage),
        ];
        for (code, exit) in refused.into_iter().chain(exits) {
            let fault = Fault::new(code, "a", "b");
            assert_eq!(classify_status(&to_status(&fault)), CoordinatorRetryDecision::Final(CliError { exit, fault }));
        }
    }

    #[test]
    fn retry_decision_records_whether_request_may_have_reached_coordinator() {
        let cut_off = Status::unavailable("no quorum");
        assert_eq!(
            classify_status(&cut_off),
            CoordinatorRetryDecision::TryAnother { reason: "no quorum".into(), reached: true }
        );
        let refused = std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "refused");
        let refused = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert!(
            matches!(classify_status(&refused), CoordinatorRetryDecision::TryAnother { reached: false, .. }),
            "{:?}",
            classify_status(&refused)
        );
        assert!(matches!(
            classify_status(&Status::internal("bug")),
            CoordinatorRetryDecision::Final(CliError { exit: CliExitStatus::Failed, .. })
        ));
    }
}
