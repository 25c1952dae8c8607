//! Detects a leader that keeps its quorum but accepts no connection from this machine, so that a request that
//! times out does not blame the quorum.

use std::{collections::BTreeMap, time::Duration};

use baton_platform::address::HostPort;
use baton_wire::fault::{ACTIVE_LEADER_AGE_MAX, active_leader_name};
use tokio::time::Instant;
use tonic::Status;

use super::{CoordinatorRetryDecision, classify_status};
use crate::{exit::CliExitStatus, failure::CliError};

/// A leader that is still reported as active this long after connections began to fail has not simply died.
const FAILING_FOR_MIN: Duration = ACTIVE_LEADER_AGE_MAX.saturating_add(Duration::from_secs(1));

enum LastAttempt {
    NoConnection { since: Instant, reason: String },
    Redirected { to: HostPort, active_leader: Option<String>, at: Instant },
}

/// The last attempt at each address, during one request.
#[derive(Default)]
pub(super) struct UnreachableLeaderCheck(BTreeMap<HostPort, LastAttempt>);

impl UnreachableLeaderCheck {
    /// Records a failed attempt that lasted from `sent` to `ended`.
    pub fn record(&mut self, address: &HostPort, status: &Status, sent: Instant, ended: Instant) {
        let since = match self.0.remove(address) {
            Some(LastAttempt::NoConnection { since, .. }) => since,
            Some(LastAttempt::Redirected { .. }) | None => sent,
        };

        let attempt = match classify_status(status) {
            CoordinatorRetryDecision::Redirect(Some(to)) => {
                LastAttempt::Redirected { to, active_leader: active_leader_name(status), at: ended }
            }
            CoordinatorRetryDecision::TryAnother { reason, reached: false } => {
                LastAttempt::NoConnection { since, reason }
            }
            _ => return,
        };
        self.0.insert(address.clone(), attempt);
    }

    /// Returns the error if any of the addresses tried belongs to such a leader.
    pub fn find_error(&self, configured: &[HostPort]) -> Option<CliError> {
        self.0.keys().find_map(|address| self.error_for(address, configured))
    }

    /// Returns the error if `address` belongs to such a leader.
    fn error_for(&self, address: &HostPort, configured: &[HostPort]) -> Option<CliError> {
        let LastAttempt::NoConnection { since, reason } = self.0.get(address)? else { return None };
        let name = self.0.values().find_map(|attempt| match attempt {
            LastAttempt::Redirected { to, active_leader, at } if to == address && *at >= *since + FAILING_FOR_MIN => {
                active_leader.as_ref()
            }
            _ => None,
        })?;

        // Behind NAT or a tunnel, the leader responds at a configured address other than the one that followers name.
        let is_ruled_out = |other: &HostPort| match self.0.get(other) {
            Some(LastAttempt::NoConnection { .. }) => true,
            Some(LastAttempt::Redirected { to, .. }) => to == address,
            None => false,
        };
        if !configured.contains(address) && !configured.iter().all(is_ruled_out) {
            return None;
        }

        Some(CliError::new(
            CliExitStatus::Unreachable,
            btn::NO_LEADER,
            format!(
                "the leader {name} at {address} accepts no connection from this machine, although it has a quorum \
                 ({reason})."
            ),
            format!(
                "Open that port to this machine, the agents and the other coordinators, or correct the certificate of \
                 {name}, which \"baton-coordinator --check-config\" checks. Until then, run \"baton\" on its host. If \
                 that fails too and a service is down, see docs/how-to/emergency.md."
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use baton_wire::fault::{mark_active_leader, not_leader};
    use tonic::ConnectError;

    use super::*;

    const LEADER: &str = "c2:7400";

    fn refused() -> Status {
        Status::from_error(Box::new(ConnectError(Box::new(std::io::Error::other("refused")))))
    }

    fn active() -> Status {
        mark_active_leader(not_leader(Some(LEADER)), "c2")
    }

    /// Each attempt has its time in seconds.
    fn blames_leader(configured: &[&str], attempts: &[(u64, &str, Status)]) -> bool {
        let (mut check, start) = (UnreachableLeaderCheck::default(), Instant::now());
        for (seconds, address, status) in attempts {
            let at = start + Duration::from_secs(*seconds);
            check.record(&address.parse().unwrap(), status, at, at);
        }
        let configured: Vec<HostPort> = configured.iter().map(|address| address.parse().unwrap()).collect();
        check.find_error(&configured).is_some()
    }

    #[test]
    fn client_blames_only_a_leader_that_stays_active() {
        let after = |seconds: u64, redirect: Status| {
            blames_leader(
                &["c3:7400"],
                &[(0, LEADER, refused()), (seconds, "c3:7400", redirect), (9, LEADER, refused())],
            )
        };
        assert!(after(3, active()));
        assert!(!after(2, active()), "the leader may have just died");
        assert!(!after(8, not_leader(Some(LEADER))), "a follower names a dead leader until the election");
    }

    #[test]
    fn client_behind_nat_first_tries_every_configured_address() {
        let attempts = [(0, "nat:1", active()), (0, LEADER, refused()), (3, "nat:3", active()), (3, LEADER, refused())];
        assert!(!blames_leader(&["nat:1", "nat:3", "nat:2"], &attempts));
        assert!(blames_leader(&["nat:1", "nat:3"], &attempts));
    }
}
