//! `baton cluster recover`, and the recovery checks that precede `baton cluster confirm-primary`.

use std::time::Duration;

use baton_model::{author::Actor, ids::GroupName, outcome::Fault, view::MembersChangeView};
use baton_proto::v1::ClusterRequest;
use baton_wire::fault::to_status;
use tonic::Status;

use super::{
    operator::OperatorApi,
    refusal::{bad, status_of},
};
use crate::{proposer::ProposalError, recovery::Recovery};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most hosts, and the most groups, that the plan names.
const NAMED_MAX: usize = 10;

impl OperatorApi {
    pub(super) fn recovery(&self) -> Recovery {
        let Self { log, proposer, sessions, greetings, .. } = self;
        Recovery {
            log: log.clone(),
            proposer: proposer.clone(),
            sessions: sessions.clone(),
            greetings: greetings.clone(),
        }
    }

    pub(super) async fn recover(&self, who: Actor, request: ClusterRequest) -> Result<MembersChangeView, Status> {
        self.fresh().await?;
        let recovery = self.recovery();
        self.wait_for_agents(|| !recovery.is_provisional() && self.all_hosts_report()).await;
        let hosts_ahead = recovery.check_hosts().await;
        let target = recovery.target();
        let (groups, is_disputed) = self.log.with(|replica| {
            let groups = &replica.state.groups;
            (groups.len(), groups.values().any(|group| group.disputed.is_some()))
        });
        if hosts_ahead.is_empty() && !is_disputed && !recovery.is_provisional() {
            let plan =
                vec!["Nothing to recover: no connected host has seen newer state than the coordinators.".to_owned()];
            return Ok(MembersChangeView { plan, done: true, waits: None, cluster: self.coordinators().await });
        }
        recovery.check_no_other_cluster(request.unheard).await.map_err(|fault| to_status(&fault))?;
        let evidence = hosts_ahead.iter().take(NAMED_MAX).map(|(host, evidence)| format!("{host} {evidence}."));
        let effects = [
            "The cluster continues with its present state, above the numbers that the agents report. Changes that it lacks stay lost."
                .to_owned(),
            format!("Every group ({groups}) then needs its primary confirmed. Until then no run starts, and services with a lease stop."),
        ];
        let unknown = recovery.unknown_groups().into_iter().take(NAMED_MAX);
        let unknown =
            unknown.map(|group| format!("Hosts know a group {group} that the cluster lacks: apply its file."));
        let plan = evidence.chain(unknown).chain(effects).collect();
        if !request.dry_run {
            self.check_typed_name(&request.typed)?;
            let id = (!request.request_id.is_empty()).then_some(request.request_id);
            recovery.recover(who, &request.reason, id, target).await.map_err(status_of)?;
        }
        Ok(MembersChangeView { plan, done: !request.dry_run, waits: None, cluster: self.coordinators().await })
    }

    pub(super) fn check_typed_name(&self, typed: &str) -> Result<(), Status> {
        if typed == self.log.cluster() {
            return Ok(());
        }
        let message = format!("{typed:?} is not the name of this cluster.");
        Err(bad("BTN-0299", message, "Nothing was changed. The name is \"cluster\" in coordinator.toml."))
    }

    /// A primary can be confirmed only in a cluster that the group's hosts obey. `anyway` accepts disconnected hosts.
    pub(super) async fn check_recovered(
        &self,
        who: &Actor,
        why: &str,
        group: &GroupName,
        anyway: bool,
    ) -> Result<(), Status> {
        let recovery = self.recovery();
        // The engine reports an unknown group.
        let Some(definition) = self.log.with(|replica| Some(replica.state.groups.get(group)?.definition.clone()))
        else {
            return Ok(());
        };
        self.wait_for_agents(|| !recovery.is_provisional()).await;
        if recovery.is_provisional() {
            let unheard = if anyway { u32::MAX } else { 0 };
            recovery.take_over(who.clone(), why, unheard).await.map_err(|error| match error {
                ProposalError::Refused(fault) => to_status(&Fault {
                    message: format!("the restored backup has not taken over: {}", fault.message),
                    remedy: format!(
                        "To take over all the same, run \"baton cluster recover --reason …\". {}",
                        fault.remedy
                    ),
                    ..fault
                }),
                error => status_of(error),
            })?;
        }
        let mut hosts_ahead = recovery.check_hosts().await.into_iter();
        match hosts_ahead.find(|(host, _)| definition.hosts.contains(host)) {
            None => Ok(()),
            Some((host, evidence)) => Err(bad(
                "BTN-0203",
                format!("cannot confirm the primary of {group}: {host} {evidence}."),
                "Run \"baton cluster recover --reason …\" first.",
            )),
        }
    }

    fn all_hosts_report(&self) -> bool {
        let hosts: Vec<_> = self.log.with(|replica| {
            replica.state.groups.values().flat_map(|group| group.definition.hosts.iter().cloned()).collect()
        });
        !hosts.is_empty() && hosts.iter().all(|host| !self.sessions.about(host).hears.is_empty())
    }

    /// Waits until `is_enough`, but no longer than agents need to connect to a coordinator that has just started.
    async fn wait_for_agents(&self, is_enough: impl Fn() -> bool) {
        while !self.sessions.is_settled() && !is_enough() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
