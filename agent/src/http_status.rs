//! What this agent tells load balancers about its own host.
//!
//! A host is called primary only while its lease is valid. Without a lease, a coordinator must have confirmed the role
//! recently.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_model::{
    action::pg::Place,
    assignment::{Assignment, Part},
    ids::HostName,
    time::{Moment, Span},
};
use baton_platform::clock::Clock;
use baton_web::{RoleSource, UNCONFIRMED_MAX};

use crate::{
    assignments::{is_former, server_of},
    confirmations::Confirmations,
    host::postmaster::Server,
    metrics::Metrics,
    shared_state::SharedHostState,
};

/// How long the files of a PostgreSQL server may take to be read.
const PATIENCE: Duration = Duration::from_secs(1);

/// The pages, made from the state of this host.
pub struct HttpStatus {
    host_state: SharedHostState,
    host: HostName,
    confirmations: Confirmations,
    clock: Arc<dyn Clock>,
    metrics: Option<Metrics>,
}

impl HttpStatus {
    /// `clock` must be the one of `host_state`. `metrics` is None if they are not wanted.
    pub fn new(
        host_state: SharedHostState,
        host: HostName,
        confirmations: Confirmations,
        clock: Arc<dyn Clock>,
        metrics: Option<Metrics>,
    ) -> Arc<Self> {
        Arc::new(Self { host_state, host, confirmations, clock, metrics })
    }

    /// Why this host may have lost the role without having heard of it. None if the role was confirmed recently.
    fn doubt(&self, assignment: &Assignment, confirmed_ms: Option<u64>, now_ms: u64) -> Option<String> {
        let Some(confirmed_ms) = confirmed_ms else {
            return Some("no coordinator heard since this agent was started that confirms it".to_owned());
        };
        let silence = Span(now_ms.saturating_sub(confirmed_ms));
        let longest = assignment.lease.map_or(UNCONFIRMED_MAX, |lease| lease.lasts.to_std().min(UNCONFIRMED_MAX));
        if silence.to_std() < longest {
            return None;
        }
        let since = Moment(self.clock.now_unix_ms().saturating_sub(silence.0)).utc();
        let ago = Span::from_secs(silence.0 / 1_000);
        Some(format!("no coordinator heard since {since} ({ago} ago) that confirms it"))
    }
}

#[async_trait]
impl RoleSource for HttpStatus {
    async fn of(&self, group: &str, host: Option<&str>) -> Option<baton_web::RoleStatus> {
        if host.is_some_and(|host| host != self.host.as_str()) {
            return None;
        }
        let confirmed_ms = self.confirmations.last(group);
        self.host_state.read(|state, now_ms| {
            let assignment = state.assigned().list.iter().find(|of| of.group.as_str() == group)?;
            // A former group is still guarded, but no client needs it.
            if is_former(assignment) {
                return None;
            }
            let lease_report =
                state.lease_reports(now_ms).into_iter().find(|lease_report| lease_report.group == assignment.group)?;
            Some(told(assignment, lease_report.lease_left.0, || self.doubt(assignment, confirmed_ms, now_ms)))
        })
    }

    /// This reads the server's files and processes. A load balancer's question must not cause a login.
    async fn takes_writes(&self, group: &str) -> Result<(), String> {
        let servers: Vec<Place> = self.host_state.read(|state, _| {
            let assignment = state.assigned().list.iter().find(|of| of.group.as_str() == group);
            let components = assignment.into_iter().flat_map(|of| &of.components);
            components.filter(|watched| watched.exclusive).filter_map(server_of).collect()
        });
        if servers.is_empty() {
            return Err(
                "no exclusive component here is stopped by pg.stop: nothing tells whether it takes writes".into()
            );
        }
        for place in &servers {
            let server = Server::find(place, PATIENCE).await.map_err(|fault| fault.message)?;
            let look = server.look(PATIENCE).await.map_err(|fault| fault.message)?;
            if !look.takes_writes() {
                return Err(format!("{}: {}", server.name, look.told()));
            }
        }
        Ok(())
    }

    async fn healthy(&self) -> Result<(), String> {
        Ok(())
    }

    async fn metrics(&self) -> Option<String> {
        self.metrics.as_ref().map(|metrics| metrics.page(&self.host_state))
    }
}

/// Whether this host can hold a lease: the group has one, and there is an exclusive component to stop when it expires.
pub(crate) fn is_leased(assignment: &Assignment) -> bool {
    assignment.lease.is_some() && assignment.components.iter().any(|watched| watched.exclusive)
}

fn told(assignment: &Assignment, lease_left_ms: u64, doubt: impl FnOnce() -> Option<String>) -> baton_web::RoleStatus {
    // Without a lease, the confirmation by a coordinator decides.
    let leased = is_leased(assignment);
    let doubt = if assignment.part == Part::Primary && !leased { doubt() } else { None };
    let in_doubt = doubt.is_some();
    let why_not = match assignment.part {
        Part::Primary if leased && lease_left_ms == 0 => Some("its lease is over".to_owned()),
        Part::Primary => doubt,
        Part::Yielding => Some("it is about to lose the role".to_owned()),
        Part::Standby => Some("another member is primary".to_owned()),
        Part::Shared => Some("this host is of no member".to_owned()),
    };
    baton_web::RoleStatus {
        group: assignment.group.to_string(),
        primary: why_not.is_none(),
        member: assignment.member.as_ref().map(ToString::to_string),
        epoch: assignment.epoch.0,
        lease_left_ms: leased.then_some(lease_left_ms),
        why_not,
        in_doubt,
    }
}

#[cfg(test)]
mod tests {
    use baton_model::{group::Lease, ids::Epoch};
    use baton_platform::clock::ManualClock;

    use super::*;
    use crate::ledger::{Assigned, Ledger};

    /// The page of a primary that has no exclusive component.
    async fn primary(pages: &HttpStatus) -> baton_web::RoleStatus {
        pages.of("g", None).await.expect("the group is known")
    }

    #[tokio::test]
    async fn a_primary_without_a_lease_of_its_own_is_called_so_while_coordinators_confirm_it() {
        const LASTS: Span = Span::from_secs(5);
        let lease = Lease { lasts: LASTS, stop_within: Span::from_secs(1) };
        for (lease, longest) in [(None, Span(UNCONFIRMED_MAX.as_millis() as u64)), (Some(lease), LASTS)] {
            let clock = ManualClock::at_unix_ms(1_800_000_000_000);
            clock.advance_ms(100_000);
            let group = "g".parse().expect("a name");
            let (epoch, index, member, part) = (Epoch(1), 1, None, Part::Primary);
            let assignment =
                Assignment { group, epoch, index, member, part, lease, components: Vec::new(), forced: false };
            let assigned = Arc::new(Assigned { generation: 1, index, list: vec![assignment] });
            let host_state = SharedHostState::new(Arc::new(clock.clone()), &Ledger { assigned, ..Ledger::default() });
            let confirmations = Confirmations::default();
            let host = "h1".parse().expect("a name");
            let pages = HttpStatus::new(host_state.clone(), host, confirmations.clone(), Arc::new(clock.clone()), None);

            // The assignment on disk says primary. The role may have moved while the host was away.
            let told = primary(&pages).await;
            assert!(!told.primary && told.in_doubt, "{told:?}");
            confirmations.answered(host_state.now_ms(), None, ["g".parse().expect("a name")]);
            clock.advance_ms(longest.0 - 1);
            assert!(primary(&pages).await.primary);
            clock.advance_ms(1);
            let told = primary(&pages).await;
            assert!(!told.primary && told.in_doubt, "{told:?}");
            let why = told.why_not.expect("a reason");
            let since = format!("no coordinator heard since 2027-01-15 08:01 UTC ({longest} ago)");
            assert!(why.starts_with(&since), "{why}");
        }
    }
}
