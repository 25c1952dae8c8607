//! Operator commands for membership changes and disaster recovery.
//!
//! The Raft log does not record which request caused a membership change. The expected membership therefore comes from
//! the simulated operators' own records.

use std::time::Duration;

use baton_cli::failure::CliError;
use baton_proto::v1::{ActRequest, ClusterRequest};
use baton_status::view::{ClusterView, GroupView, MembershipChangeView, SystemStatusView};
use tokio::time::{Instant, sleep};

use super::SimulatedOperator;
use crate::{coordinator, product};

/// How long an operator retries a command.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl SimulatedOperator {
    pub(super) async fn change(&mut self, verb: &str, names: &[String]) -> Result<(), CliError> {
        let request = ClusterRequest {
            verb: verb.to_owned(),
            names: names.to_vec(),
            reason: self.token(),
            down_to: 3,
            request_id: self.client.request_id(),
            ..ClusterRequest::default()
        };
        let description = format!("{verb} {}", names.join(" "));
        self.trace.record(&self.name, format!("requests a membership change: {description}"));
        let started = Instant::now();
        loop {
            let response: Result<MembershipChangeView, CliError> = self.client.cluster(request.clone()).await;
            match response {
                Ok(view) if view.done => {
                    self.record_members(&view.cluster);
                    let mut cluster_view = self.log.cluster_view();
                    cluster_view.changes += 1;
                    // Determine which of the named coordinators leave the cluster. For `replace`, the last name is the
                    // incoming coordinator, and any name before it is the outgoing one.
                    let leaves = |at: usize| verb == "remove" || verb == "replace" && at + 1 < names.len();
                    cluster_view
                        .expected_membership
                        .extend(names.iter().enumerate().map(|(at, name)| (name.clone(), !leaves(at))));
                    drop(cluster_view);
                    self.trace.record(&self.name, format!("membership change completed: {description}"));
                    return Ok(());
                }
                Err(failure) if started.elapsed() >= RETRY_TIMEOUT => return Err(failure),
                Ok(_) if started.elapsed() >= RETRY_TIMEOUT => return Ok(()),
                Ok(_) | Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    pub(super) async fn force_quorum(&mut self, survivor: &str, lost: &[String]) -> Result<(), CliError> {
        let request = ClusterRequest {
            verb: "force-quorum".to_owned(),
            to: survivor.to_owned(),
            names: lost.to_vec(),
            reason: self.token(),
            typed: coordinator::CLUSTER.to_owned(),
            ..ClusterRequest::default()
        };
        let started = Instant::now();
        loop {
            // Contact the surviving coordinator directly. Trying the two powered-off coordinators first would use up
            // the whole timeout.
            while self.client.current_address().to_string() != format!("{survivor}:{}", coordinator::PORT) {
                self.client.try_next_coordinator();
            }
            let response: Result<MembershipChangeView, CliError> = self.client.cluster(request.clone()).await;
            match response {
                Ok(_) => {
                    self.trace.record(
                        &self.name,
                        format!("force-quorum succeeded: {survivor} continues without {}", lost.join(" and ")),
                    );
                    return Ok(());
                }
                Err(failure) if started.elapsed() >= RETRY_TIMEOUT => return Err(failure),
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
            // List the members to find out whether the request succeeded and only its response was lost.
            let now: Result<ClusterView, CliError> = self.client.list("members", "").await;
            if now.is_ok_and(|view| view.members.len() == 1) {
                return Ok(());
            }
        }
    }

    pub(super) async fn recover(&mut self) -> Result<(), CliError> {
        let request = ClusterRequest {
            verb: "recover".to_owned(),
            reason: self.token(),
            typed: coordinator::CLUSTER.to_owned(),
            request_id: self.client.request_id(),
            ..ClusterRequest::default()
        };
        let started = Instant::now();
        loop {
            let response: Result<MembershipChangeView, CliError> = self.client.cluster(request.clone()).await;
            if response.is_ok() || started.elapsed() >= RETRY_TIMEOUT {
                return response.map(drop);
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn status(&mut self) -> Result<(), CliError> {
        let status: SystemStatusView = self.client.get("status", "").await?;
        self.record_members(&status.cluster);
        self.log.cluster_view().status = Some(status);
        Ok(())
    }

    pub(super) async fn back_up(&mut self) -> Result<(), CliError> {
        let tick = self.ground.tick();
        let backup = self.client.backup().await?;
        let mut cluster_view = self.log.cluster_view();
        (cluster_view.backup, cluster_view.backup_tick) = (Some(backup), tick);
        self.trace.record(&self.name, "took a backup");
        Ok(())
    }

    pub(super) async fn list_members(&mut self) -> Result<(), CliError> {
        let view: ClusterView = self.client.list("members", "").await?;
        self.record_members(&view);
        Ok(())
    }

    fn record_members(&self, view: &ClusterView) {
        self.log.cluster_view().members = view.members.iter().map(|member| member.name.clone()).collect();
    }

    /// Tells the coordinators which member is the primary. Chooses the member whose services are running. If no
    /// member's services are running, chooses the first member that the coordinators accept.
    pub(super) async fn confirm_actual_primary(&mut self, view: &GroupView) -> Result<(), CliError> {
        let exclusive = product::EXCLUSIVE.into_iter().find(|(group, ..)| *group == view.name.as_str());
        let serves = exclusive.and_then(|(_, service, members)| {
            let serving = members.iter().position(|hosts| hosts.iter().any(|host| self.ground.runs(host, service)))?;
            product::MEMBERS.get(serving).copied()
        });
        let first = serves.unwrap_or(view.primary.as_str());
        let result = self.confirm_primary(view, first).await;
        // The coordinators may reject the chosen member as primary if the agents have reported that the other member
        // was primary last. In that case, confirm the other member.
        match product::MEMBERS.into_iter().find(|other| *other != first) {
            Some(other)
                if serves.is_none() && result.as_ref().is_err_and(|failure| failure.fault.code == "BTN-0294") =>
            {
                self.confirm_primary(view, other).await
            }
            _ => result,
        }
    }

    async fn confirm_primary(&mut self, view: &GroupView, member: &str) -> Result<(), CliError> {
        let request = ActRequest { group: view.name.to_string(), member: member.to_owned(), ..self.request("primary") };
        self.act(request, None).await
    }
}
