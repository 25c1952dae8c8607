//! Tests `assess` and `decide` with a model of a PostgreSQL group, and of the leader that calls them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

use baton_engine::{
    failure_detection::{CoordinatorHealthReport, StandbyLogins},
    state::{AutomaticFailoverLockout, MemberUnavailability, SynchronousSet},
};
use baton_model::{
    assignment::{ComponentHealth, ComponentProbeResult},
    author::{ChangeActor, ChangeAuthor},
    data_loss::{HostSamples, TimestampedHostSample},
    ids::{HostName, MemberName},
    replication::{MemberReplicationStatus, ReplicaState, ReplicationProgress},
    time::{Moment, TimeSpan},
};
use baton_planner::expand::{BuiltInProduct, ExpansionFileSources, NEWEST_LEVEL, expand_group};
use baton_test_kit::{products, repository};
use serde_json::json;

use crate::{
    admission::RunTrigger,
    evidence::{CheckedPlan, Evidence, EvidenceRequest, GatheredEvidence},
    fixtures::{snapshot_of, stored_files},
    *,
};

mod failover_choice;
mod forecasts;
mod generated;
mod leader;
mod open_runs;
mod proving_standbys;
mod product_forecasts;
mod repair_conditions;
mod slots;
mod subscriptions;

const LOSS_TIME: Moment = Moment(10_000_000);
/// Each member has the name of its host.
const SERVERS: [&str; 3] = ["a", "b", "c"];

pub(crate) static BUILT_IN_PRODUCTS: LazyLock<Vec<BuiltInProduct>> = LazyLock::new(|| {
    let load = |(id, directory): (String, std::path::PathBuf)| {
        let files = products::product_files(&directory).unwrap().into_iter();
        let files = Vec::from_iter(files.map(|(name, path)| (&*name.leak(), &*repository::read(path).leak())));
        BuiltInProduct { id: id.leak(), revision: 0, files: files.leak() }
    };
    products::versions().into_iter().map(load).collect()
});

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// What the log says about the group, whose primary is `a`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Setup {
    servers: usize,
    version: u8,
    is_synchronous: bool,
    automation: Automation,
    /// The last this many standbys are detached.
    detached: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Automation {
    On,
    InCooldown,
    Observe,
    Paused,
    Disarmed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Server {
    /// Holds the lag in seconds.
    Running(u64),
    /// It runs, but its connection pool is full, for example.
    Impaired,
    /// It runs, but may have lost WAL.
    Restarted,
    Paused,
    /// Its agent is connected, but its samples fail.
    Silent,
    Down,
    HostLost,
}

const USUAL: Setup = Setup { servers: 3, version: 3, is_synchronous: true, automation: Automation::On, detached: 0 };
const UP: Server = Server::Running(0);

impl Setup {
    fn in_service(self) -> &'static [&'static str] {
        &SERVERS[1..self.servers.saturating_sub(self.detached).max(1)]
    }

    fn snapshot(self) -> GroupSnapshot {
        self.snapshot_with("")
    }

    /// Appends `extra` to the group file, which ends with its `vars`.
    fn snapshot_with(self, extra: &str) -> GroupSnapshot {
        let hosts = &SERVERS[..self.servers];
        let list = |line: fn(&str) -> String| String::from_iter(hosts.iter().map(|host| line(host)));
        let file = format!(
            "group: orders\nuse: postgresql@{}\nprimary: a\nmembers:\n{}hosts:\n{}\
             automatic: {{ mode: {} }}\nreplication: {{ synchronous: {{ count: {} }} }}\n\
             vars:\n  version: 15\n{extra}",
            self.version,
            list(|host| format!("  {host}: {{ hosts: {{ database: {host} }} }}\n")),
            list(|host| format!("  {host}: {{ address: {host} }}\n")),
            if self.automation == Automation::Observe { "observe" } else { "on" },
            u8::from(self.is_synchronous),
        );
        let read_file = |_: &str| Err(String::new());
        let sources = ExpansionFileSources {
            read_file: &read_file,
            built_in: &BUILT_IN_PRODUCTS,
            level: NEWEST_LEVEL,
            stored: &[],
        };
        let (_, mut group) = stored_files(&expand_group("orders.yaml", &file, sources).unwrap().unwrap().files);

        for member in hosts[1..].iter().filter(|host| !self.in_service().contains(host)) {
            let standing =
                MemberUnavailability::Detached { by: name("orders-1"), since: Moment(1), because: String::new() };
            group.standings.insert(name(member), standing);
        }
        if self.is_synchronous && !self.in_service().is_empty() {
            let standbys = self.in_service().iter().map(|host| (name(host), Some("1".to_owned()))).collect();
            group.replication.set = SynchronousSet { required_acks: 1, standbys, ..SynchronousSet::default() };
        }
        let automatic = &mut group.automatic;
        match self.automation {
            Automation::On | Automation::Observe => {}
            Automation::InCooldown => automatic.fired = Some(Moment(LOSS_TIME.0 - 10_000)),
            Automation::Paused => {
                let who = ChangeActor::Operator("ana".to_owned());
                automatic.paused = Some(ChangeAuthor { who, when: Moment(1), why: "audit".to_owned() });
            }
            Automation::Disarmed => {
                automatic.limited =
                    Some(AutomaticFailoverLockout { by: name("orders-1"), since: Moment(1), why: String::new() });
            }
        }
        snapshot_of(group)
    }
}

/// Returns what the leader and two more coordinators see of these servers, the primary first.
fn observe(base: &GroupSnapshot, servers: &[Server]) -> GroupSnapshot {
    let mut snapshot = base.clone();
    (snapshot.now, snapshot.clock, snapshot.voters) = (LOSS_TIME, LOSS_TIME, 3);
    let standbys =
        SERVERS[1..servers.len()].iter().filter(|host| base.group().standings.keys().all(|own| own.as_str() != **host));
    let downstreams = BTreeSet::from_iter(standbys.map(|host| host.to_string()));

    for (text, server) in SERVERS.into_iter().zip(servers) {
        let (host, is_primary): (HostName, bool) = (name(text), text == "a");
        let mut status = match server {
            Server::Running(_) if is_primary => json!({ "role": "primary" }),
            Server::Down if is_primary => json!({ "role": "down" }),
            Server::Running(lag) if *lag > 30 => json!({ "role": "standby", "problem": "lagging" }),
            Server::Running(_) | Server::Restarted => json!({ "role": "standby", "state": "replicating" }),
            Server::Impaired => json!({ "role": "standby", "state": "replicating", "assessment": "not_ready" }),
            Server::Paused => json!({ "role": "standby", "state": "paused", "problem": "paused" }),
            Server::Down => json!({ "role": "down", "problem": "down" }),
            Server::Silent | Server::HostLost => json!({ "problem": "no_answer" }),
        };
        (status["sample"], status["host"]) = (json!("replication"), json!(text));
        if let Server::Running(lag) = server {
            status["lag"] = json!(TimeSpan::from_secs(*lag));
        }
        if base.group().replication.set.standbys.contains_key(&host) {
            status["mode"] = json!("synchronous");
        }
        snapshot.observed.replication.insert(name(text), serde_json::from_value(status).unwrap());

        let replica = ReplicaState {
            is_primary,
            incarnation: match server {
                Server::Down => None,
                Server::Restarted => Some("2".to_owned()),
                _ => Some("1".to_owned()),
            },
            is_streaming: downstreams.contains(text) && *server != Server::Down,
            is_paused: *server == Server::Paused,
            downstreams: if is_primary { downstreams.clone() } else { BTreeSet::new() },
            quorum: is_primary.then(|| base.group().replication.set.quorum()),
            ..ReplicaState::default()
        };
        let mut sample = TimestampedHostSample::new(LOSS_TIME, json!({ "replica": replica }));
        if is_primary {
            sample.progress = ReplicationProgress::of_primary();
        }
        snapshot
            .observed
            .samples
            .entry(name("replication"))
            .or_default()
            .insert(host.clone(), HostSamples::new(sample));

        let probe = ComponentProbeResult {
            group: name("orders"),
            component: name("writes"),
            health: ComponentHealth::Failed,
            since: LOSS_TIME,
            at: LOSS_TIME,
            what: "no process".to_owned(),
            repairable: false,
            evidence: Default::default(),
        };
        let is_lost = *server == Server::HostLost;
        let agent = AgentState {
            connected_for: (!is_lost).then_some(TimeSpan::from_secs(100)),
            last_heartbeat: is_lost.then_some(LOSS_TIME),
            lease: None,
            probes: Vec::from_iter((is_primary && *server == Server::Down).then_some(probe)),
        };
        snapshot.agents.insert(host.clone(), agent);
        if is_lost {
            snapshot.observed.connected.remove(&host);
        }
    }

    let report = |coordinator: &str| CoordinatorHealthReport {
        coordinator: coordinator.to_owned(),
        is_warmed_up: true,
        connected: snapshot.observed.connected.clone(),
        observations: snapshot.agents.iter().map(|(host, agent)| (host.clone(), agent.probes.clone())).collect(),
    };
    snapshot.reports = ["c1", "c2", "c3"].map(report).into();
    snapshot
}

fn group_mut(snapshot: &mut GroupSnapshot) -> &mut baton_engine::state::Group {
    Arc::make_mut(&mut snapshot.state).groups.get_mut(&snapshot.definition.name).unwrap()
}

fn status_mut<'a>(snapshot: &'a mut GroupSnapshot, member: &str) -> &'a mut MemberReplicationStatus {
    snapshot.observed.replication.get_mut(&name::<MemberName>(member)).unwrap()
}

fn sample_mut<'a>(snapshot: &'a mut GroupSnapshot, host: &str) -> &'a mut TimestampedHostSample {
    let hosts = snapshot.observed.samples.values_mut().next().unwrap();
    &mut hosts.get_mut(&name::<HostName>(host)).unwrap().latest
}

/// Follows the decisions about one group. Each proposal is applied, but the replicated state does not change.
struct ModelLeader {
    snapshot: GroupSnapshot,
    health: GroupHealth,
    evidence: GatheredEvidence,
    /// Whether the standbys can log in to the primary.
    can_log_in: bool,
    /// The hosts never respond to these requests.
    hangs: fn(&EvidenceRequest) -> bool,
    /// The steps so far, each with the milliseconds since the loss.
    steps: Vec<(u64, NextStep)>,
}

impl ModelLeader {
    fn new(snapshot: GroupSnapshot) -> Self {
        let health = assess(&snapshot, GroupHealth::watched_since(Moment(1)));
        Self { snapshot, health, evidence: BTreeMap::new(), can_log_in: false, hangs: |_| false, steps: Vec::new() }
    }

    /// Continues until a step satisfies `is_awaited`, or until `seconds` after the loss.
    fn run(&mut self, seconds: u64, is_awaited: impl Fn(&NextStep) -> bool) -> Option<&(u64, NextStep)> {
        loop {
            let (clock, decision) = (self.snapshot.clock, decide(&self.snapshot, &self.health, &self.evidence));
            let mut has_progressed = !decision.rejected.is_empty();
            self.evidence.retain(|request, _| decision.needs(request));
            for rejection in decision.rejected {
                self.health.record_rejection(rejection, clock);
            }

            let hangs = self.hangs;
            for request in decision.requests.into_iter().filter(|request| !hangs(request)) {
                let response = self.respond(&request);
                self.evidence.insert(request, response);
                has_progressed = true;
            }

            if let Some(step) = decision.step {
                self.health.record_outcome(&self.snapshot, step.clone(), ProposalOutcome::Applied, clock);
                let is_done = is_awaited(&step);
                self.steps.push((clock.since(LOSS_TIME).0, step));
                if is_done {
                    return self.steps.last();
                }
            } else if !has_progressed {
                self.advance_to(decision.wake.filter(|wake| wake.since(LOSS_TIME).0 <= seconds * 1000)?);
            }
        }
    }

    fn advance_to(&mut self, time: Moment) {
        (self.snapshot.now, self.snapshot.clock) = (time, time);
        self.health = assess(&self.snapshot, std::mem::take(&mut self.health));
    }

    fn respond(&mut self, request: &EvidenceRequest) -> Evidence {
        let standbys = self.snapshot.observed.connected.iter().filter(|host| host.as_str() != "a").cloned().collect();
        let logins = match self.can_log_in {
            true => StandbyLogins { succeeded: standbys, ..StandbyLogins::default() },
            false => StandbyLogins { failed: standbys, ..StandbyLogins::default() },
        };
        let snapshot = &self.snapshot;
        let check = |plan: Arc<_>| CheckedPlan {
            admission: snapshot.observed.decide(&snapshot.state, &plan, RunTrigger::Automatic),
            plan,
        };

        match request {
            EvidenceRequest::HostCheck { unreachable_after, .. } => {
                self.advance_to(self.snapshot.clock.max(LOSS_TIME.plus(*unreachable_after)));
                Evidence::HostCheck { began: self.snapshot.clock, logins, reports: self.snapshot.reports.clone() }
            }
            EvidenceRequest::StandbyLogins => Evidence::StandbyLogins(logins),
            EvidenceRequest::SilentHosts(_) => Evidence::SilentHosts(BTreeMap::new()),
            EvidenceRequest::ReplicationLogins => Evidence::ReplicationLogins(snapshot.findings.clone()),
            EvidenceRequest::FailoverPlan { to, .. } => {
                Evidence::Plan(failover::plan(snapshot, to.clone(), None).map(check))
            }
            EvidenceRequest::RepairPlan { repair, .. } => Evidence::Plan(repairs::plan(snapshot, repair).map(check)),
        }
    }
}

/// Whether the step starts a run that restores the service.
fn is_recovery(step: &NextStep) -> bool {
    matches!(step, NextStep::Start(run) if ["failover", "start"].contains(&run.plan.runbook.as_str()))
}
