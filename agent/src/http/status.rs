//! HTTP status endpoints that report this host's role to load balancers.
//!
//! If the group uses a lease, the host is reported as primary only while its lease is valid. If the group uses no
//! lease, the host is reported as primary only if a coordinator has recently confirmed that role, or a commit
//! that its synchronous standbys have flushed.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use baton_agent_mysql as mysql;
use baton_agent_postgresql::{pg, postmaster::LocalPgServer};
use baton_model::{
    assignment::{AssignedComponent, HostRole, RoleAssignment},
    ids::HostName,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;
use baton_web::{HostRoleProvider, UNCONFIRMED_MAX};
use tokio::sync::Semaphore;

use crate::{
    assignments::{is_former, mysql_server_of, server_of},
    http::metrics::AgentMetrics,
    runner::ActionRunner,
    state::{role_confirmations::RoleConfirmations, shared_state::SharedHostState},
};

/// Timeout for reading a PostgreSQL server's files.
const FILE_READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Below the HTTP server's own timeout, so that the response has a reason.
const LOGIN_TIMEOUT: Duration = Duration::from_millis(1800);
/// Anyone can send a request, and each login takes one of the server's connections.
const LOGINS_MAX: usize = 2;

/// Serves the HTTP status endpoints from this host's state.
pub struct HttpStatusSource {
    host_state: SharedHostState,
    host: HostName,
    confirmations: RoleConfirmations,
    clock: Arc<dyn Clock>,
    metrics: Option<AgentMetrics>,
    runner: ActionRunner,
    logins: Semaphore,
}

impl HttpStatusSource {
    /// `clock` must be the clock that `host_state` uses. `metrics` is `None` if metrics are disabled.
    pub fn new(
        host_state: SharedHostState,
        host: HostName,
        confirmations: RoleConfirmations,
        clock: Arc<dyn Clock>,
        metrics: Option<AgentMetrics>,
        runner: ActionRunner,
    ) -> Arc<Self> {
        let logins = Semaphore::new(LOGINS_MAX);
        Arc::new(Self { host_state, host, confirmations, clock, metrics, runner, logins })
    }

    /// The group's components on this host that are database servers. `purpose` completes the error if there is none.
    fn servers_of(&self, group: &str, purpose: &str) -> Result<Vec<AssignedComponent>, String> {
        let is_server = |own: &&AssignedComponent| server_of(own).is_some() || mysql_server_of(own).is_some();
        let servers: Vec<AssignedComponent> = self.host_state.read(|state, _| {
            let assignment = state.assigned().list.iter().find(|of| of.group.as_str() == group);
            let components = assignment.into_iter().flat_map(|of| &of.components);
            components.filter(|watched| watched.exclusive).filter(is_server).cloned().collect()
        });
        match servers.is_empty() {
            true => Err(format!(
                "cannot check for {purpose}: no exclusive component on this host uses pg.stop or mysql.stop"
            )),
            false => Ok(servers),
        }
    }

    /// Returns the reason why this host's primary role may be stale, or `None` if a coordinator confirmed the role
    /// recently.
    fn unconfirmed_reason(
        &self,
        assignment: &RoleAssignment,
        confirmed_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<String> {
        let Some(confirmed_ms) = confirmed_ms else {
            return Some("no coordinator has confirmed the role since this agent started".to_owned());
        };
        let elapsed = TimeSpan(now_ms.saturating_sub(confirmed_ms));
        let max_age = assignment.lease.map_or(UNCONFIRMED_MAX, |lease| lease.lasts.to_std().min(UNCONFIRMED_MAX));
        if elapsed.to_std() < max_age {
            return None;
        }
        let since = Moment(self.clock.now_unix_ms().saturating_sub(elapsed.0)).utc();
        let ago = TimeSpan::from_secs(elapsed.0 / 1_000);
        Some(format!("no coordinator has confirmed the role since {since} ({ago} ago)"))
    }
}

#[async_trait]
impl HostRoleProvider for HttpStatusSource {
    async fn role_status(&self, group: &str, host: Option<&str>) -> Option<baton_web::HostRoleStatus> {
        if host.is_some_and(|host| host != self.host.as_str()) {
            return None;
        }
        self.host_state.record_role_request(group);
        let confirmed_ms = self.confirmations.last(group);
        self.host_state.read(|state, now_ms| {
            let assignment = state.assigned().list.iter().find(|of| of.group.as_str() == group)?;
            // This host was removed from the group, so report no role to load balancers. The role assignment is kept
            // only so that the group's components stay stopped.
            if is_former(assignment) {
                return None;
            }
            let lease_report =
                state.lease_reports(now_ms).into_iter().find(|lease_report| lease_report.group == assignment.group)?;
            let mut status = role_status(assignment, lease_report.lease_left.0, || {
                match state.is_role_confirmed(&assignment.group, now_ms) {
                    Some(true) => None,
                    Some(false) => {
                        Some("neither a coordinator nor a commit has confirmed the role recently".to_owned())
                    }
                    // The role cannot move until this agent or an operator says that the host has stopped.
                    None if assignment.is_lease_suspended() => None,
                    None => self.unconfirmed_reason(assignment, confirmed_ms, now_ms),
                }
            });
            // With quorum fencing, another member may become primary while this host's lease is still valid.
            if let Some(detection) = assignment.fast_detection
                && detection.needs_leader_contact
                && status.primary
                && is_leased(assignment)
                && !state.has_leader_contact(detection.unreachable_after, now_ms)
                && state.heartbeat_age(&assignment.group, now_ms).is_none_or(|age| age >= detection.unreachable_after)
            {
                status.why_not = Some(format!("no leader has confirmed the role for {}", detection.unreachable_after));
                (status.primary, status.in_doubt) = (false, true);
            }
            if state.emergency().get(&assignment.group).is_some_and(|own| own.promoted_in.is_none()) {
                status = baton_web::HostRoleStatus { primary: true, in_doubt: false, why_not: None, ..status };
            }
            Some(status)
        })
    }

    /// PostgreSQL's files and processes show whether it is writable. MariaDB and MySQL need a login.
    async fn check_writable(&self, group: &str) -> Result<(), String> {
        let servers = self.servers_of(group, "writability")?;
        for server in servers.iter().filter_map(mysql_server_of) {
            let _permit = self.logins.acquire().await.map_err(|error| error.to_string())?;
            mysql::check_writable(&server, &self.runner.context(LOGIN_TIMEOUT)).await?;
        }
        for location in &Vec::from_iter(servers.iter().filter_map(server_of)) {
            let server = LocalPgServer::find(location, FILE_READ_TIMEOUT).await.map_err(|fault| fault.message)?;
            let status = server.inspect_postmaster(FILE_READ_TIMEOUT).await.map_err(|fault| fault.message)?;
            if !status.accepts_writes() {
                return Err(format!("{}: {}", server.name, status.describe()));
            }
        }
        Ok(())
    }

    async fn check_readable(&self, group: &str, max_lag: Duration) -> Result<(), String> {
        let is_drained = self.host_state.read(|state, _| {
            state.assigned().list.iter().any(|of| of.group.as_str() == group && of.supervision.is_drained)
        });
        if is_drained {
            return Err("the member is out of service for maintenance".to_owned());
        }

        let _permit = self.logins.acquire().await.map_err(|error| error.to_string())?;
        let servers = self.servers_of(group, "readability")?;
        for server in servers.iter().filter_map(mysql_server_of) {
            mysql::check_readable(&server, max_lag, &self.runner.context(LOGIN_TIMEOUT)).await?;
        }
        let max_lag = TimeSpan(max_lag.as_millis().try_into().unwrap_or(u64::MAX));
        for location in servers.iter().filter_map(server_of) {
            pg::check_readable(&location, max_lag, &self.runner.context(LOGIN_TIMEOUT)).await?;
        }
        Ok(())
    }

    async fn healthy(&self) -> Result<(), String> {
        Ok(())
    }

    async fn metrics(&self) -> Option<String> {
        self.metrics.as_ref().map(|metrics| metrics.render(&self.host_state))
    }
}

/// Whether this host needs a lease to be primary. That is the case if the group uses leases, and the host has a
/// primary-only component that must be stopped when the lease expires.
pub(crate) fn is_leased(assignment: &RoleAssignment) -> bool {
    assignment.lease.is_some()
        && !assignment.is_lease_suspended()
        && assignment.components.iter().any(|watched| watched.exclusive)
}

fn role_status(
    assignment: &RoleAssignment,
    lease_left_ms: u64,
    unconfirmed: impl FnOnce() -> Option<String>,
) -> baton_web::HostRoleStatus {
    // Without a lease, the host is reported as primary only if a coordinator has recently confirmed the role.
    let leased = is_leased(assignment);
    let unconfirmed = if assignment.part == HostRole::Primary && !leased { unconfirmed() } else { None };
    let in_doubt = unconfirmed.is_some();
    let why_not = match assignment.part {
        HostRole::Primary if leased && lease_left_ms == 0 => Some("the lease has expired".to_owned()),
        HostRole::Primary => unconfirmed,
        HostRole::Yielding => Some("this host is giving up the primary role".to_owned()),
        HostRole::Standby => Some("another member is primary".to_owned()),
        HostRole::Shared => Some("this host does not belong to any member".to_owned()),
    };
    baton_web::HostRoleStatus {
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

    fn runner() -> ActionRunner {
        let policy = crate::policy::Policy::parse(std::path::Path::new("/policy"), "").expect("a policy");
        ActionRunner {
            policy: Arc::new(arc_swap::ArcSwap::from_pointee(policy)),
            secrets: Arc::new(crate::secrets::SecretStore::new(Default::default())),
            host: Default::default(),
            bind: Arc::new(crate::bind),
        }
    }
    use crate::ledger::{JournalContents, StoredRoleAssignments};

    /// Returns the role status of a primary host that has no primary-only component.
    async fn primary(source: &HttpStatusSource) -> baton_web::HostRoleStatus {
        source.role_status("g", None).await.expect("the group is known")
    }

    #[tokio::test]
    async fn status_endpoint_reports_primary_only_while_coordinators_confirm_the_role() {
        const LASTS: TimeSpan = TimeSpan::from_secs(5);
        let lease = Lease { lasts: LASTS, stop_within: TimeSpan::from_secs(1) };
        for (lease, max_age) in [(None, TimeSpan(UNCONFIRMED_MAX.as_millis() as u64)), (Some(lease), LASTS)] {
            let clock = ManualClock::at_unix_ms(1_800_000_000_000);
            clock.advance_ms(100_000);
            let group = "g".parse().expect("a name");
            let (epoch, index, member, part) = (Epoch(1), 1, None, HostRole::Primary);
            let assignment = RoleAssignment {
                group,
                epoch,
                index,
                member,
                part,
                lease,
                components: Vec::new(),
                forced: false,
                fast_detection: None,
                failsafe_standbys: Default::default(),
                supervision: Default::default(),
            };
            let assigned = Arc::new(StoredRoleAssignments { generation: 1, index, list: vec![assignment] });
            let host_state = SharedHostState::new(
                Arc::new(clock.clone()),
                &JournalContents { assigned, ..JournalContents::default() },
            );
            let confirmations = RoleConfirmations::default();
            let host = "h1".parse().expect("a name");
            let source = HttpStatusSource::new(
                host_state.clone(),
                host,
                confirmations.clone(),
                Arc::new(clock.clone()),
                None,
                runner(),
            );

            // The stored assignment says primary, but the role may have moved while the host was offline.
            let status = primary(&source).await;
            assert!(!status.primary && status.in_doubt, "{status:?}");
            let confirmation = baton_proto::v1::Confirmation { groups: vec!["g".to_owned()], ..Default::default() };
            confirmations.record_response(host_state.now_ms(), confirmation, ["g".parse().expect("a name")]);
            clock.advance_ms(max_age.0 - 1);
            assert!(primary(&source).await.primary);
            clock.advance_ms(1);
            let status = primary(&source).await;
            assert!(!status.primary && status.in_doubt, "{status:?}");
            let reason = status.why_not.expect("a reason");
            let since = format!("no coordinator has confirmed the role since 2027-01-15 08:01 UTC ({max_age} ago)");
            assert!(reason.starts_with(&since), "{reason}");
        }
    }
}
