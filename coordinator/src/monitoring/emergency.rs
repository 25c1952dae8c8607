//! Writes to the log which hosts report emergency control, and which groups have lost their primary.

use std::{collections::BTreeMap, time::Duration};

use baton_engine::{
    command::LogCommand,
    lease,
    state::{Group, ReplicatedState},
};
use baton_log::RaftLog;
use baton_model::{
    action::{ActionSpec, Capability},
    assignment::{ComponentHealth, ComponentProbeResult, EmergencyControl, EmergencyHost},
    ids::{GroupName, HostName, RunId},
    replication::ReplicationRole,
    runbook::ADOPT,
    time::TimeSpan,
};
use futures::future::join_all;
use tokio::time::Instant;

use crate::{
    agents::sessions::AgentSessionRegistry,
    leader_task::{LeaderTask, LeaderTaskActivation},
    monitoring::sampler::HostStatusSampler,
    proposer::RaftProposer,
    state::{definitions, replica::StateReplica},
    triggers::decisions::GroupObserver,
};

/// How long a primary without a lease must be gone. An agent that restarts is back sooner.
const LOSS_DELAY: TimeSpan = TimeSpan::from_secs(3);

/// Whether the run's orders must wait, because a host of its group reports emergency control. Its record ends the run.
pub fn holds_back(log: &RaftLog<StateReplica>, sessions: &AgentSessionRegistry, run: &RunId) -> bool {
    log.with(|replica| {
        let mut hosts = replica.state.groups.get(&run.group).into_iter().flat_map(|own| &own.definition.hosts);
        replica.state.runs.get(run).is_some_and(|run| run.plan.runbook.as_str() != ADOPT)
            && hosts.any(|host| sessions.emergency_control(host, &run.group).flatten().is_some())
    })
}

/// Whether a standby becomes primary by a deliberate command. A service may also have been started by its supervisor.
fn has_promotable_servers(group: &Group) -> bool {
    group.definition.replication.is_some()
        || definitions::group_of(group).is_ok_and(|definition| {
            let mut stops =
                definition.components.values().filter(|own| own.exclusive).filter_map(|own| own.stop_action());
            definition.samples.values().any(|sample| sample.identifies_primary())
                && stops.any(|(action, _)| {
                    ActionSpec::of(&action).has_any(&[Capability::StopsServer, Capability::RunsProgram])
                })
        })
}

pub struct EmergencyRecorder {
    pub log: RaftLog<StateReplica>,
    pub proposer: RaftProposer,
    pub observer: GroupObserver,
    pub sampler: HostStatusSampler,
    pub sessions: AgentSessionRegistry,
}

impl LeaderTask for EmergencyRecorder {
    const NAME: &'static str = "emergency control";
    const INTERVAL: Duration = Duration::from_secs(1);
    /// When each group lost contact with its primary, or last checked it from outside.
    type TermState = BTreeMap<GroupName, Instant>;

    async fn tick(&mut self, _: LeaderTaskActivation, gone_since: &mut Self::TermState) -> Duration {
        let changed: BTreeMap<GroupName, Group> = self.log.with(|replica| {
            let changed = replica.state.groups.iter().filter(|(name, group)| {
                !self.changed_hosts(&replica.state, name).is_empty()
                    || self.is_primary_unreachable(group)
                    || group.automatic.paused.is_some()
                    || group.is_primary_lost()
            });
            changed.map(|(name, group)| (name.clone(), group.clone())).collect()
        });
        gone_since.retain(|name, _| changed.contains_key(name));

        for name in changed.keys() {
            self.record_hosts(name).await;
            gone_since.entry(name.clone()).or_insert_with(Instant::now);
        }
        join_all(gone_since.iter_mut().map(|(name, since)| self.record_primary(name, &changed[name], since))).await;
        Self::INTERVAL
    }
}

impl EmergencyRecorder {
    /// Returns the records to write. A recorded host counts too if it returns during its own failover, which a new
    /// record ends.
    fn changed_hosts(&self, state: &ReplicatedState, name: &GroupName) -> Vec<(HostName, Option<EmergencyHost>)> {
        let Some(group) = state.groups.get(name) else { return Vec::new() };
        let has_run = state.open_run(name).is_some_and(|run| run.plan.runbook.as_str() != ADOPT);
        let changed = group.definition.hosts.iter().filter_map(|host| {
            let record = match self.sessions.emergency_control(host, name)? {
                Some(control) => Some(self.build_record(group, host, control)?),
                None => None,
            };
            let is_news = record.as_ref() != group.emergency.get(host) || (has_run && record.is_some());
            is_news.then(|| (host.clone(), record))
        });
        changed.collect()
    }

    fn build_record(&self, group: &Group, host: &HostName, control: EmergencyControl) -> Option<EmergencyHost> {
        // Status has a warning for a stored file that does not parse.
        let definition = definitions::group_of(group).ok()?;
        let is_serving = |probe: &ComponentProbeResult| {
            let is_exclusive = definition.components.get(&probe.component).is_some_and(|own| own.exclusive);
            probe.group == definition.name && is_exclusive && probe.health == ComponentHealth::Healthy
        };

        let has_served = group.emergency.get(host).is_some_and(|own| own.has_served)
            || self.sessions.observations().get(host).is_some_and(|probes| probes.iter().any(is_serving));
        Some(EmergencyHost { member: definition.member_of(host)?.clone(), control, has_served })
    }

    /// A host that this coordinator has never heard from may have no agent yet.
    fn is_primary_unreachable(&self, group: &Group) -> bool {
        // Without managed replication, only a lease fences the primary.
        let mut holders = lease::lease_holders(group);
        let only_holder = holders.next().filter(|_| holders.next().is_none());
        group.primary_database_host().or(only_holder).is_some_and(|host| {
            self.sessions.session_of(host).is_none()
                && (group.last_run > 0
                    || group.is_primary_lost()
                    || group.holding.contains(host)
                    || self.sessions.last_heartbeat(host).is_some())
                && has_promotable_servers(group)
        })
    }

    /// The operator of a paused group may be switching over by hand, and nothing else would end the outage.
    fn is_primary_stopped_during_pause(&self, name: &GroupName, group: &Group) -> bool {
        let is_paused = group.automatic.paused.is_some() && group.open_run.is_none();
        let primary = self.sampler.replication(name).remove(&group.primary).filter(|_| is_paused);
        primary.is_some_and(|own| own.status.role == ReplicationRole::Down) && has_promotable_servers(group)
    }

    async fn record_hosts(&self, name: &GroupName) {
        for (host, record) in self.log.with(|replica| self.changed_hosts(&replica.state, name)) {
            let reason = record.as_ref().map(|own| own.control.cause.clone()).unwrap_or_default();
            self.propose(&reason, LogCommand::RecordEmergency { group: name.clone(), host, record }).await;
        }
    }

    /// A recorded loss is checked again, because the server may return without its agent.
    async fn record_primary(&self, name: &GroupName, group: &Group, checked_at: &mut Instant) {
        let is_unreachable = self.is_primary_unreachable(group);
        let lease = lease::max_lease_validity(group).filter(|_| !group.is_primary_lost());
        if is_unreachable && checked_at.elapsed() < lease.unwrap_or(LOSS_DELAY).to_std() {
            return;
        }

        let Ok(definition) = definitions::group_of(group) else { return };
        let is_lost = match is_unreachable {
            true => !self.observer.may_primary_serve(group, &definition).await,
            false => self.is_primary_stopped_during_pause(name, group),
        };
        *checked_at = Instant::now();
        if is_lost != group.is_primary_lost() {
            let epoch = is_lost.then_some(group.epoch);
            self.propose("", LogCommand::RecordLostPrimary { group: name.clone(), epoch }).await;
        }
    }

    async fn propose(&self, reason: &str, command: LogCommand) {
        if let Err(error) = self.proposer.propose_own(reason, command).await {
            tracing::debug!(%error, "failed to record emergency control or a lost primary; will retry");
        }
    }
}
