//! Implements `baton cluster recover`, and the disaster recovery checks that run before `baton cluster
//! confirm-primary`.

use std::time::Duration;

use baton_model::{author::ChangeActor, ids::GroupName, outcome::Fault};
use baton_proto::v1::ClusterRequest;
use baton_status::{alert, view::MembershipChangeView};
use baton_wire::fault::to_status;
use tonic::Status;

use super::{
    errors::{error_status, status_of},
    operator::OperatorApi,
};
use crate::{cluster::recovery::ClusterRecovery, proposer::ProposalError};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of hosts, and of groups, that the recovery preview lists.
const LISTED_MAX: usize = 10;

impl OperatorApi {
    pub(super) fn recovery(&self) -> ClusterRecovery {
        let Self { log, proposer, sessions, greetings, .. } = self;
        ClusterRecovery {
            log: log.clone(),
            proposer: proposer.clone(),
            sessions: sessions.clone(),
            announcements: greetings.clone(),
        }
    }

    pub(super) async fn recover(
        &self,
        actor: ChangeActor,
        request: ClusterRequest,
    ) -> Result<MembershipChangeView, Status> {
        let recovery = self.recovery();
        self.wait_for_agents(|| !recovery.is_provisional() && self.all_hosts_report()).await;
        let hosts_ahead = recovery.check_hosts().await;
        let target = recovery.target();
        let groups = self.log.with(|replica| replica.state.groups.len());
        if hosts_ahead.is_empty() && !recovery.is_disputed() && !recovery.is_provisional() {
            let plan =
                vec!["Nothing to recover: no connected host has seen newer state than the coordinators.".to_owned()];
            return Ok(MembershipChangeView { plan, done: true, waits: None, cluster: self.cluster_view().await });
        }
        recovery.check_no_other_cluster(request.unheard).await.map_err(|fault| to_status(&fault))?;
        let evidence = hosts_ahead.iter().take(LISTED_MAX).map(|(host, evidence)| format!("{host} {evidence}."));
        let effects = [
            "The cluster will continue with its current state, and advance its counters past those that the \
             agents report. Changes missing from that state stay lost."
                .to_owned(),
            format!(
                "Every group ({groups}) then needs its primary confirmed. Until then no run starts, and services with a lease stop."
            ),
        ];
        let unknown = recovery.unknown_groups().into_iter().take(LISTED_MAX);
        let unknown = unknown
            .map(|group| format!("Hosts report a group {group} that the cluster does not have: apply its file."));
        let missed = recovery.recovered_on().await.map(|name| {
            format!(
                "The cluster was already recovered on {name}. Start {name} instead, unless it is permanently lost: \
                 this command discards every change since that recovery."
            )
        });
        let plan = evidence.chain(unknown).chain(effects).chain(missed).collect();
        if !request.dry_run {
            self.check_typed_name(&request.typed)?;
            let id = (!request.request_id.is_empty()).then_some(request.request_id);
            recovery.recover(actor, &request.reason, id, target).await.map_err(status_of)?;
        }
        Ok(MembershipChangeView { plan, done: !request.dry_run, waits: None, cluster: self.cluster_view().await })
    }

    pub(super) fn check_typed_name(&self, typed: &str) -> Result<(), Status> {
        if typed == self.log.cluster() {
            return Ok(());
        }
        let message = format!("cannot recover the cluster: {typed:?} is not the name of this cluster.");
        Err(error_status(
            btn::WRONG_CLUSTER_NAME,
            message,
            "Nothing was changed. Enter the cluster name, which is the value of \"cluster\" in coordinator.toml.",
        ))
    }

    /// Refuses to confirm a group's primary if one of its hosts has seen newer state than this cluster has. If `anyway`
    /// is set, disconnected hosts do not block the confirmation.
    pub(super) async fn check_recovered(
        &self,
        actor: &ChangeActor,
        reason: &str,
        group: &GroupName,
        anyway: bool,
    ) -> Result<(), Status> {
        let recovery = self.recovery();
        // If the group does not exist, leave that error to the engine.
        let Some(definition) = self.log.with(|replica| Some(replica.state.groups.get(group)?.definition.clone()))
        else {
            return Ok(());
        };
        self.wait_for_agents(|| !recovery.is_provisional()).await;
        if recovery.is_provisional() {
            let unheard = if anyway { u32::MAX } else { 0 };
            recovery.take_over(actor.clone(), reason, unheard).await.map_err(|error| match error {
                ProposalError::Refused(fault) => to_status(&Fault {
                    message: format!("the restored cluster has not taken over from the former one: {}", fault.message),
                    remedy: format!("To take over anyway, run \"baton cluster recover --reason …\". {}", fault.remedy),
                    ..fault
                }),
                error => status_of(error),
            })?;
        }
        let mut hosts_ahead = recovery.check_hosts().await.into_iter();
        let Some((host, evidence)) = hosts_ahead.find(|(host, _)| definition.hosts.contains(host)) else {
            return Ok(());
        };
        let (cause, remedy) = match recovery.recovered_on().await {
            Some(name) => (alert::describe_missed_recovery(&name), ""),
            None => (format!("host {host} {evidence}"), "Run \"baton cluster recover --reason …\" first."),
        };
        let message = format!("cannot confirm the primary of group {group}: {cause}.");
        Err(error_status(btn::HOST_SAW_NEWER_STATE, message, remedy))
    }

    fn all_hosts_report(&self) -> bool {
        let hosts: Vec<_> = self.log.with(|replica| {
            replica.state.groups.values().flat_map(|group| group.definition.hosts.iter().cloned()).collect()
        });
        !hosts.is_empty() && hosts.iter().all(|host| !self.sessions.agent_info(host).connected_coordinators.is_empty())
    }

    /// Waits until the condition holds, but no longer than agents need to connect to a newly started coordinator.
    async fn wait_for_agents(&self, is_ready: impl Fn() -> bool) {
        while !self.sessions.is_warmed_up() && !is_ready() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
