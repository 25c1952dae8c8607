//! The `pg.*` and `replica.*` actions and the probes of one agent, on the model servers.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use async_trait::async_trait;
use baton_agent::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction},
    probe::ProbeResult,
    runner::ActionFactory,
    system::HostSimulator,
};
use baton_model::{
    action::{
        Action,
        pg::{PgRejoinMethod, PgRole},
    },
    group::ComponentProbe,
    outcome::{DryRunObservation, Fault},
    replication::{CommitQuorum, REPLICA_KEY, ReplicaState, ReplicationPosition},
};
use serde_json::{Value, json};

use super::{
    ModelDatabase, ModelServers,
    reports::{offset_after, position_after},
};
use crate::incarnation::SimulatedProcessInstance;

/// A change takes this long before and after its effect, so that faults can interrupt it.
const DURATION: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub struct DatabaseHost {
    pub database: ModelDatabase,
    pub process: Arc<SimulatedProcessInstance>,
}

struct DatabaseAction {
    host: DatabaseHost,
    action: Action,
    /// Tells the executor how it may repeat the action.
    real: Box<dyn HostAction>,
}

impl DatabaseHost {
    pub fn bind(self) -> ActionFactory {
        Arc::new(move |action| {
            Ok(Box::new(DatabaseAction {
                host: self.clone(),
                action: action.clone(),
                real: baton_agent::bind(action)?,
            }))
        })
    }
}

#[async_trait]
impl HostSimulator for DatabaseHost {
    async fn answer(&self, probe: &ComponentProbe) -> ProbeResult {
        match (self.database.lock().servers[&self.process.name].is_running, probe) {
            (true, _) => ProbeResult::Healthy("the server runs".to_owned()),
            (false, ComponentProbe::Process(_)) => ProbeResult::Died("no process".to_owned()),
            (false, _) => ProbeResult::Unhealthy("no response".to_owned()),
        }
    }

    async fn kill(&self, _: &str) -> Result<(), Fault> {
        self.database.lock().crash(&self.process.name);
        Ok(())
    }
}

impl DatabaseAction {
    fn perform(&self, context: &ActionContext) -> Result<Value, Fault> {
        let DatabaseHost { database, process } = &self.host;
        let result = match process.is_dead() {
            true => Ok(Value::Null),
            false => {
                let mut servers = database.lock();
                if let (Action::PgFollow(follow), Some(permits)) = (&self.action, context.discard_permits())
                    && servers.has_protected_wal(&process.name, &follow.upstream.host, permits)
                {
                    return Err(Fault::new("BTN-0870", "no permit covers its diverged WAL", ""));
                }
                servers.perform(&process.name, &self.action, context.task().map_or(0, |task| task.run.number))
            }
        };
        result.map_err(|error| Fault::new("BTN-0498", format!("{}: {error}", self.action.name()), ""))
    }
}

#[async_trait]
impl HostAction for DatabaseAction {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let name = self.action.name().to_owned();
        if self.action.is_check() {
            return Ok(match self.perform(context) {
                Ok(_) => DryRunObservation::InPlace { note: name },
                Err(fault) => DryRunObservation::Differs { change: fault.message },
            });
        }
        let run = context.task().map_or(0, |task| task.run.number);
        Ok(match self.host.database.lock().is_in_place(&self.host.process.name, &self.action, run) {
            true => DryRunObservation::InPlace { note: name },
            false => DryRunObservation::Differs { change: name },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let name = self.action.name().to_owned();
        if self.action.is_check() {
            return Ok(ActionSuccess::unchanged(name, self.perform(context)?));
        }

        tokio::time::sleep(DURATION).await;
        let changed = matches!(self.observe(context).await?, DryRunObservation::Differs { .. });
        let data = self.perform(context)?;
        tokio::time::sleep(DURATION).await;
        Ok(ActionSuccess::changed_if(changed, name, data))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        if matches!(self.action, Action::ReplicaStop(_)) { self.perform(context) } else { Ok(json!({})) }
    }

    fn repeatable_without_check(&self) -> bool {
        self.real.repeatable_without_check()
    }

    fn acts_when_in_place(&self) -> bool {
        self.real.acts_when_in_place()
    }

    fn verifies_effect(&self) -> bool {
        self.real.verifies_effect()
    }
}

impl ModelServers {
    fn is_in_place(&self, host: &str, action: &Action, run: u64) -> bool {
        let own = &self.servers[host];
        match action {
            Action::PgStop(_) | Action::ReplicaStop(_) => own.has_standby_signal,
            Action::PgStart(start) => own.is_running && own.is_in_recovery == (start.role == PgRole::Standby),
            Action::PgFollow(follow) => self.streams_from(host) == Some(follow.upstream.host.as_str()),
            Action::ReplicaStopReplication(_) => own.is_standby() && own.upstream.is_none(),
            Action::ReplicaResumeReplication(_) => own.saved_upstream.as_ref().is_none_or(|(_, by)| *by != run),
            Action::ReplicaCatchUp(params) => params.until.as_ref().is_some_and(|until| own.position().covers(until)),
            Action::ReplicaPromote(_) | Action::ReplicaForcePromote(_) => own.is_primary(),
            Action::ReplicaSetSynchronous(params) => own.is_primary() && params.quorum.as_ref() == Some(&own.quorum),
            _ => true,
        }
    }

    fn perform(&mut self, host: &str, action: &Action, run: u64) -> Result<Value> {
        let needs_no_session = matches!(
            action,
            Action::PgStop(_) | Action::ReplicaStop(_) | Action::PgStart(_) | Action::ReplicaCheckUpstream(_)
        );
        let own = &self.servers[host];
        ensure!(needs_no_session || !(own.is_running && own.refuses_queries), "the query has failed");

        match action {
            Action::ReplicaStatus(_) | Action::PgState(_) => return Ok(json!(self.server_state(host))),
            Action::ReplicaCheckUpstream(_) => {
                let own = &self.servers[host];
                let upstream = own.upstream.as_ref().filter(|_| own.is_standby());
                return Ok(json!({ "reachable": upstream.map(|upstream| self.can_connect(host, upstream)) }));
            }
            Action::PgReady(_) => ensure!(self.streams_from(host).is_some() && !own.is_paused(), "it is not streaming"),
            Action::PgCheckDatabases(_) => return Ok(json!({ "problems": {} })),
            Action::PgReadTls(_) => return Ok(json!({ "options": {} })),
            Action::PgCheckLogin(_)
            | Action::PgCheckUnreplicated(_)
            | Action::PgFinishShutdown(_)
            | Action::PgInheritTls(_)
            | Action::PgArchive(_) => {}
            Action::PgStop(_) | Action::ReplicaStop(_) => return Ok(json!({ REPLICA_KEY: self.stop(host) })),
            Action::PgStart(start) => self.start(host, start.role)?,
            Action::PgFollow(follow) => self.follow(host, &follow.upstream.host, follow.at_worst)?,
            Action::ReplicaStopReplication(_) => return Ok(json!({ REPLICA_KEY: self.stop_replication(host, run)? })),
            Action::ReplicaResumeReplication(_) => {
                let own = self.server(host);
                own.upstream = own.saved_upstream.take().map(|(upstream, _)| upstream).or(own.upstream.take());
                return Ok(json!({ REPLICA_KEY: ReplicaState::default() }));
            }
            Action::ReplicaCatchUp(params) => {
                if let Some(source) = &params.upstream {
                    self.stop_replication(host, run)?;
                    self.server(host).upstream = Some(source.host.clone());
                    self.send_wal(&source.host);
                    self.server(host).upstream = None;
                }
                self.server(host).finish_replay();
                self.check_position(host, params.until.as_ref())?;
            }
            Action::ReplicaPromote(params) => {
                self.promote(host, params.until.as_ref(), params.last_timeline)?;
                self.set_quorum(host, params.quorum.as_ref())?;
            }
            Action::ReplicaForcePromote(params) => {
                self.promote(host, None, params.last_timeline)?;
                self.set_quorum(host, params.quorum.as_ref())?;
            }
            Action::ReplicaSetSynchronous(params) => self.set_quorum(host, params.quorum.as_ref())?,
            _ => bail!("the model does not support it"),
        }

        let own = &self.servers[host];
        Ok(
            json!({ REPLICA_KEY: ReplicaState { is_final: own.is_standby() && own.upstream.is_none(), ..self.replica_state(host) } }),
        )
    }

    /// A standby keeps running, and only a clean shutdown has a final position.
    fn stop(&mut self, host: &str) -> ReplicaState {
        if self.servers[host].is_primary() {
            self.write(host, self.servers[host].timeline());
            self.send_wal(host);
            self.crash(host);
            self.server(host).was_stopped_cleanly = true;
        }

        let own = self.server(host);
        own.has_standby_signal = true;
        let is_final = own.was_stopped_cleanly;
        ReplicaState { position: is_final.then(|| own.position()), is_final, ..ReplicaState::default() }
    }

    fn start(&mut self, host: &str, role: PgRole) -> Result<()> {
        let own = self.server(host);
        match role {
            PgRole::Primary => ensure!(!own.is_in_recovery, "it last ran as a standby"),
            PgRole::Standby => ensure!(!own.is_primary(), "it is running as a primary"),
        }
        own.has_standby_signal = role == PgRole::Standby;
        own.start();
        Ok(())
    }

    /// Whether following a reachable primary would discard a record that no permit covers.
    fn has_protected_wal(&self, host: &str, upstream: &str, permits: &[ReplicationPosition]) -> bool {
        let (own, source) = (&self.servers[host], &self.servers[upstream]);
        let is_permitted = |length: usize| {
            let timeline = u64::from(own.wal[length].timeline);
            let mut streams = permits.iter().flat_map(|permit| permit.streams.values());
            streams.any(|after| after.timeline == timeline && after.offset <= offset_after(length))
        };
        let mut diverged = (0..own.wal.len()).filter(|index| source.wal.get(*index) != own.wal.get(*index));
        source.is_primary() && self.can_connect(host, upstream) && !diverged.all(is_permitted)
    }

    fn follow(&mut self, host: &str, upstream: &str, at_worst: PgRejoinMethod) -> Result<()> {
        ensure!(self.can_connect(host, upstream), "cannot connect to {upstream}");
        self.start(host, PgRole::Standby)?;

        if !self.servers[upstream].has_all_of(&self.servers[host]) {
            ensure!(at_worst > PgRejoinMethod::Follow, "it has diverged from {upstream}");
            self.server(host).wal = self.servers[upstream].wal.clone();
            self.server(host).replay = None;
            self.server(host).starts += 1;
        }

        self.server(host).upstream = Some(upstream.to_owned());
        self.server(host).saved_upstream = None;
        self.send_wal(upstream);
        ensure!(self.streams_from(host).is_some(), "its replay is paused");
        Ok(())
    }

    /// A paused standby has no final position.
    fn stop_replication(&mut self, host: &str, run: u64) -> Result<ReplicaState> {
        self.check_position(host, None)?;
        let own = self.server(host);
        own.saved_upstream = own.upstream.take().map(|upstream| (upstream, run)).or(own.saved_upstream.take());

        let is_final = !own.is_paused();
        let is_replaying = is_final && own.replayed().len() < own.wal.len();
        let position = is_final.then(|| position_after(&own.wal));
        Ok(ReplicaState { is_final, is_replaying, position, ..self.replica_state(host) })
    }

    fn check_position(&self, host: &str, until: Option<&ReplicationPosition>) -> Result<()> {
        let own = &self.servers[host];
        ensure!(own.is_standby(), "it is not a running standby");
        ensure!(until.is_none_or(|until| own.position().covers(until)), "it receives no more WAL");
        Ok(())
    }

    fn promote(&mut self, host: &str, until: Option<&ReplicationPosition>, last_timeline: Option<u32>) -> Result<()> {
        let own = &self.servers[host];
        if self.server_state(host).starts_without_recovery {
            let needs_no_recovery = until.is_some_and(|until| own.position().covers(until))
                && last_timeline.is_some_and(|last| last <= own.timeline());
            self.start(host, if needs_no_recovery { PgRole::Primary } else { PgRole::Standby })?;
        }

        if !self.servers[host].is_primary() {
            self.server(host).finish_replay();
            self.check_position(host, until)?;
            // A promotion ends a pause.
            self.server(host).replay = None;
            self.write(host, self.servers[host].timeline().max(last_timeline.unwrap_or(0)) + 1);
            self.server(host).is_in_recovery = false;
            self.server(host).has_standby_signal = false;
        }
        Ok(())
    }

    fn set_quorum(&mut self, host: &str, quorum: Option<&CommitQuorum>) -> Result<()> {
        ensure!(self.servers[host].is_primary(), "it is not a running primary");
        self.server(host).quorum = quorum.context("the quorum is missing")?.clone();
        self.send_wal(host);
        Ok(())
    }
}
