//! Asks the standbys and the other coordinators whether the primary's host is lost, or only its agent is silent.

use std::time::Duration;

use baton_decision::{
    GroupSnapshot, admission::unattended_promotion::is_direct_standby, evidence::Evidence, failover::suspect_after,
};
use baton_engine::{
    failure_detection::{StandbyLogins, detect_host_loss},
    progress::changing_tasks,
};
use baton_model::{
    action::{ActionParams as _, ActionSpec, Capability, ReplicaOperation, replica::ReplicaCheckUpstreamParams},
    ids::{GroupName, HostName},
    time::TimeSpan,
};
use futures::future::join_all;
use serde_json::json;

use super::GroupObserver;
use crate::{agents::silence, peers::reachability::ReachabilitySnapshot};

/// A healthy but busy server may need this long to respond to a login.
const LOGIN_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// The login timeout when the primary is probably alive, so that a slow response does not cause a failover.
pub(super) const SLOW_LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// The errors with which a standby's agent, and not the check itself, has failed.
const AGENT_FAULTS: [&str; 4] =
    [btn::HOST_TIMED_OUT, btn::HOST_UNREACHABLE, btn::AGENT_BUSY, btn::TASK_DIRECTORY_FAILED];

impl GroupObserver {
    /// The result has the coordinators' reports only if no standby can log in, and the host has stayed silent for
    /// `unreachable_after`.
    pub(super) async fn check_host(
        &self,
        snapshot: &GroupSnapshot,
        host: &HostName,
        unreachable_after: TimeSpan,
    ) -> Evidence {
        let (sessions, timeout) = (self.sessions(), unreachable_after.to_std());
        // A lost host leaves its connection open. A closed one suggests that only the agent has exited.
        let timeout_min = if sessions.session_of(host).is_some() { LOGIN_TIMEOUT_MIN } else { SLOW_LOGIN_TIMEOUT };
        let logins = self.check_logins(snapshot.name(), timeout_min.max(timeout / 3)).await;
        let is_suspected = sessions.silent_for(host) >= suspect_after(unreachable_after).to_std();
        let Some(policy) = snapshot.policy().filter(|_| logins.have_all_failed() && is_suspected) else {
            return Evidence::HostCheck { began: snapshot.clock, logins, reports: Vec::new() };
        };

        tokio::time::sleep(timeout.saturating_sub(sessions.silent_for(host))).await;
        let input = snapshot.detection_input(&policy.condition);
        let is_lost = |survey: &ReachabilitySnapshot| {
            detect_host_loss(&input, &survey.reports_about(snapshot), host, &logins).is_some()
        };
        // The other coordinators may have received their last heartbeat up to one period later.
        let survey = self.reachability.poll_until(timeout / 2, is_lost).await;
        let reports = if sessions.silent_for(host) >= timeout { survey.reports_about(snapshot) } else { Vec::new() };
        Evidence::HostCheck { began: snapshot.clock, logins, reports }
    }

    /// Asks each direct standby to log in to the primary. A cascading standby would only test its own upstream.
    pub(super) async fn check_logins(&self, name: &GroupName, timeout: Duration) -> StandbyLogins {
        let samples = self.readiness.admission().sampler.samples(name);
        let standbys: Vec<(HostName, bool)> = self.log().with(|replica| {
            let Some(group) = replica.state.groups.get(name) else { return Vec::new() };
            let hosts = group.definition.replication.iter().flat_map(|rule| &rule.hosts);
            // A switchover may already have pointed standbys to its target.
            let moving = replica.state.moving_run(name).filter(|run| !run.transferred);
            let tasks = || moving.into_iter().flat_map(changing_tasks).map(|(_, task)| task);
            let standbys = hosts.filter(|(member, host)| {
                let is_standby = **member != group.primary && !group.standings.contains_key(*member);
                is_standby
                    && !tasks().any(|task| task.host == **host && task.spec().has(Capability::Follows))
                    && is_direct_standby(group, host, &samples)
            });
            standbys.map(|(_, host)| (host.clone(), silence::is_responsive(group, self.sessions(), host))).collect()
        });
        let queries = &self.readiness.admission().sampler.group_queries(name);
        let has_standbys = !standbys.is_empty();
        let attempts = standbys.into_iter().filter(|(_, is_responsive)| *is_responsive).map(|(host, _)| async move {
            let mut actions = queries.iter().filter(|query| query.host == host).flat_map(|query| &query.action);
            let status =
                actions.find(|query| ActionSpec::of(&query.action).replica == Some(ReplicaOperation::Status))?;
            let params = json!({ "server": status.params.get("server")? });
            let response = self.sessions().sample(&host, ReplicaCheckUpstreamParams::SPEC.name, &params, timeout).await;
            let response = response.inspect_err(|fault| tracing::debug!(%host, %fault, "cannot check the upstream"));
            match response {
                // A server that is starting or stopping is neither lost nor serving.
                Ok(found) => Some((host, found["reachable"].as_bool().filter(|_| found["rejecting"] != true))),
                Err(fault) => (!AGENT_FAULTS.contains(&fault.code.as_str())).then_some((host, None)),
            }
        });
        let responses: Vec<(HostName, Option<bool>)> = join_all(attempts).await.into_iter().flatten().collect();

        let hosts_with = |result: bool| {
            responses.iter().filter(|(_, own)| *own == Some(result)).map(|(host, _)| host.clone()).collect()
        };
        StandbyLogins {
            succeeded: hosts_with(true),
            failed: hosts_with(false),
            is_unanswered: has_standbys && responses.is_empty(),
        }
    }
}
