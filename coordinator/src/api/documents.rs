//! The documents that operators ask for, made from a copy of the state outside of its lock.
//!
//! The service decides who may see them. Work that grows with hosts and steps waits for its turn
//! with other long work.

use std::collections::BTreeSet;

use async_trait::async_trait;
use baton_engine::state::Run;
use baton_model::{
    audit::Line,
    author::Actor,
    ids::{GroupName, HostName, RunId, StepId},
    matter::{self, Matter},
    quarter::Quarter,
    time::Moment,
    view::{AuditView, GroupView, QuarterView, RunView, StatusView},
};
use baton_wire::{fault::to_status, length::ANSWER_BYTES_MAX};
use bytes::Bytes;
use serde::Serialize;
use tonic::Status;

use super::{
    host_access,
    operator::OperatorApi,
    refusal::{bad, name, no_run},
    rights::{About, Call, Sight},
    room,
};
use crate::{
    adoption, aside, definitions,
    leader::{notifier::Watch, reachability::Survey},
    recovery::RecoveryStatus,
    replica::Replica,
    views,
};

/// Room in an answer for everything around the document.
const AROUND_BYTES: usize = 64 << 10;
/// Lines of the audit trail in one answer.
const AUDIT_BYTES: usize = 4 << 20;

pub(super) fn json<T: Serialize>(value: &T) -> Bytes {
    serde_json::to_vec(value).expect("views have string keys and no failing serializers").into()
}

/// The value as JSON, if it fits into an answer.
pub(super) fn document<T: Serialize>(value: &T) -> Result<Bytes, Status> {
    let json = json(value);
    if json.len() + AROUND_BYTES <= ANSWER_BYTES_MAX {
        return Ok(json);
    }
    let message = format!("the answer would be {} bytes long; {ANSWER_BYTES_MAX} fit.", json.len());
    Err(bad("BTN-0159", message, "Ask for less at once: one group, or one run."))
}

/// `pom-17`, or `pom-17 4 db1` for a run in which that task's output is not shortened.
pub(super) fn run_and_task(text: &str) -> Result<(RunId, Option<(StepId, HostName)>), Status> {
    let Some((run, task)) = text.split_once(' ') else { return Ok((name(text)?, None)) };
    let (step, host) = task.rsplit_once(' ').unwrap_or((task, ""));
    Ok((name(run)?, Some((StepId(step.to_owned()), name(host)?))))
}

impl OperatorApi {
    /// The refusal for a run that never existed, or that is no longer kept.
    pub(super) fn no_run(&self, id: &RunId) -> Status {
        self.log.with(|replica| no_run(&replica.state, id))
    }

    /// Everything about a run. This takes long if the run has many hosts.
    fn run_view(&self, id: &RunId) -> Result<RunView, Status> {
        let now = self.proposer.now();
        let state = self.log.with(|replica| replica.run(id)).ok_or_else(|| self.no_run(id))?;
        let run = &state.runs[id];
        let mut view = views::run::view(run, state.level, &self.sessions, now);
        if let Some(awaited) = views::holders::awaited(&state, run) {
            let term = self.log.leadership().borrow().term;
            awaited.show(&mut view, &self.sessions, |group, host| self.lease_renewal.surely_over(term, group, host));
        }
        Ok(view)
    }

    /// A run, shortened until it fits into an answer. The output of the task in `wanted` stays complete.
    pub(super) fn run_that_fits(
        &self,
        who: &Actor,
        id: &RunId,
        wanted: Option<&(StepId, HostName)>,
    ) -> Result<RunView, Status> {
        let mut view = self.run_view(id)?;
        self.mark_refused_commands(who, &mut view);
        room::fit_run(&mut view, wanted);
        Ok(view)
    }

    pub(super) async fn group(&self, group: &GroupName) -> Result<Bytes, Status> {
        // This gives the error that lists the known groups.
        self.with_group(group, |_| Ok(()))?;
        let (survey, ()) = tokio::join!(self.reachability.survey(), self.sampler.refresh_outdated(group));
        let now = self.proposer.now();
        aside::in_turn(|| match self.group_view(group, &survey, now) {
            Some(mut view) => {
                view.matters = matter::of_group(&view);
                document(&view)
            }
            None => Err(bad("BTN-0110", format!("there is no group {group}."), "")),
        })
        .await
    }

    pub(super) async fn status(&self, sight: &Sight) -> Result<Bytes, Status> {
        self.with_status(sight, |status| document(&status)).await
    }

    /// Makes something from the status that a caller may see, in one turn of the long work.
    pub(crate) async fn with_status<T>(&self, sight: &Sight, make: impl FnOnce(StatusView) -> T) -> T {
        let (recovery, survey) = (self.recovery().status().await, self.reachability.survey().await);
        aside::in_turn(|| make(self.status_view(&survey, recovery, sight))).await
    }

    /// The status that a caller may see. This takes long if there are many groups.
    fn status_view(&self, survey: &Survey, recovery: RecoveryStatus, sight: &Sight) -> StatusView {
        let now = self.proposer.now();
        let seen = |replica: &Replica| {
            replica.state.groups.keys().filter(|group| sight.has(group)).cloned().collect::<Vec<GroupName>>()
        };
        let names = self.log.with(seen);
        let groups = names.iter().filter_map(|name| self.group_view(name, survey, now)).collect();
        let mut cluster = recovery.add_to(views::cluster::view(&self.log, &self.greetings, survey, now));
        cluster.mute = self.notifier.mute();
        StatusView::new(cluster, groups)
    }

    /// The state's lock is only held while this one group is copied.
    fn group_view(&self, name: &GroupName, survey: &Survey, now: Moment) -> Option<GroupView> {
        let state = self.log.with(|replica| replica.group(name));
        let group = state.groups.get(name)?;
        let mut view = views::group::view(&state, name, group, survey, &self.sessions, now);
        view.warnings.extend(self.sampler.warnings(name, now));
        let access = self.access();
        view.warnings.extend(self.log.with(|replica| host_access::warning(&replica.state, access.as_deref(), name)));
        if let Ok(definition) = definitions::group_of(group) {
            view.alike = self.comparer.differences(&definition, &group.primary);
            if definition.looked_at_every().is_some() {
                self.readiness.show(name, group, &mut view.runbooks);
            }
        }
        // If an aborted run has moved the role half way, the run already reports that.
        let drift = self.sampler.drift(name).filter(|drift| !adoption::was_begun(&state, name, drift));
        view.drift = drift.map(|drift| drift.view());
        let moved = view.drift.iter().filter(|drift| !drift.both);
        view.limits.extend(moved.map(|drift| format!("somebody else has moved the role: {}", drift.says)));
        let back = self.sampler.back(name);
        let mut replication = self.sampler.replication(name);
        for member in &mut view.members {
            member.follows = back.contains(&member.name);
            member.replication = replication.remove(&member.name);
        }
        views::group::mark_runbooks_without_target(&mut view, group);
        Some(view)
    }

    /// The audit trail from this line on.
    pub(super) async fn audit(&self, from: &str) -> Result<Bytes, Status> {
        let from: u64 = name(from)?;
        let (head, trail) = self.log.with(|replica| (replica.state.audit.trail.clone(), replica.audit.clone()));
        let none = || {
            let remedy =
                "It begins when every coordinator is upgraded: \"baton cluster members\" names those that are not.";
            bad("BTN-0220", "there is no audit trail yet.", remedy)
        };
        let head = head.ok_or_else(none)?;
        let part = aside::in_turn(|| trail.read(from, AUDIT_BYTES)).await.map_err(|fault| to_status(&fault))?;
        Ok(json(&AuditView { head, lines: part.lines, next: part.next }))
    }

    /// `2026-Q4`, or `2026-Q4 pom dm` for these groups only.
    pub(super) async fn quarter(&self, who: &Actor, wanted: &str) -> Result<Bytes, Status> {
        let mut words = wanted.split(' ');
        let quarter: Quarter = name(words.next().unwrap_or_default())?;
        let mut groups: Vec<GroupName> = words.map(name).collect::<Result<_, _>>()?;
        for group in &groups {
            self.allow(who, Call::See, About::group(group))?;
            self.with_group(group, |_| Ok(()))?;
        }
        let (sight, now) = (self.sight(who), self.proposer.now());
        if groups.is_empty() {
            let seen = |group: &&GroupName| sight.has(group);
            groups = self.log.with(|replica| replica.state.groups.keys().filter(seen).cloned().collect());
        }
        aside::in_turn(|| {
            let line = |name: &GroupName| {
                let group = self.log.with(|replica| replica.state.groups.get(name).cloned())?;
                let definition = definitions::group_of(&group).ok();
                let objective = definition.as_ref().and_then(|definition| definition.objective.as_ref());
                Some(views::quarter::line(name, &group, objective, quarter, now))
            };
            let groups = groups.iter().filter_map(line).collect();
            document(&QuarterView { quarter: quarter.to_string(), groups, now })
        })
        .await
    }

    pub(super) async fn hosts(&self, sight: &Sight) -> Result<Bytes, Status> {
        let survey = self.reachability.survey().await;
        let now = self.proposer.now();
        aside::in_turn(|| {
            let mut state = self.log.with(|replica| replica.groups());
            state.groups.retain(|group, _| sight.has(group));
            let mut hosts = views::group::hosts(&state, &survey, &self.sessions, now);
            // Hosts without a group may belong to others, so only callers who see everything get them.
            hosts.retain(|host| sight.is_whole() || !host.groups.is_empty());
            document(&hosts)
        })
        .await
    }

    /// Whether the audit trail has such a line about `name`. What cannot be read says nothing about it.
    pub(super) async fn has_line(&self, name: &str, is_such: fn(&Line, &str) -> bool) -> bool {
        let trail = self.log.with(|replica| replica.audit.clone());
        aside::in_turn(|| {
            let (mut next, mut found) = (1, false);
            while !found {
                let part = trail.read(next, AUDIT_BYTES).ok().filter(|part| !part.lines.is_empty());
                let Some(part) = part else { break };
                let mut lines = part.lines.iter().filter_map(|line| serde_json::from_str::<Line>(line).ok());
                found = lines.any(|line| is_such(&line, name));
                next = part.next;
            }
            found
        })
        .await
    }

    /// The runs of one group, or of all groups.
    pub(super) fn runs(&self, group: Option<&GroupName>, sight: &Sight) -> Result<Bytes, Status> {
        let now = self.proposer.now();
        // Only a summary of each run is made under the lock, which is less than a copy of the runs.
        let runs: Vec<_> = self.log.with(|replica| {
            let is_meant = |run: &&Run| group.is_none_or(|group| run.id.group == *group) && sight.has(&run.id.group);
            let runs = replica.state.runs.values().filter(is_meant);
            runs.map(|run| views::run::summary(run, now)).collect()
        });
        document(&runs)
    }
}

/// Notices report the same problems as `baton status`.
#[async_trait]
impl Watch for OperatorApi {
    async fn matters(&self) -> Vec<Matter> {
        self.with_status(&Sight::default(), |status| status.matters).await
    }

    async fn unverified_keys(&self) -> BTreeSet<String> {
        self.with_status(&Sight::default(), |status| status.groups.iter().flat_map(matter::unverified_keys).collect())
            .await
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::{cell::Cell, rc::Rc, sync::Arc};

    use baton_engine::command::Command;
    use baton_log::{Log, Node, Options, Storage};
    use baton_model::{readiness::Readiness, time::Span};
    use baton_platform::{clock::SystemClock, dial::TcpDial};
    use baton_proto::v1::PlanRequest;

    use super::*;
    use crate::{
        anew::Home,
        aside::tests::meanwhile,
        definitions::tests::{UNFENCED, stored},
        greetings::Greetings,
        leader::{Comparer, LeaseRenewal, Notifier, Reachability, ReadinessCheck, Sampler},
        notices,
        probes::Probes,
        proposer::Proposer,
        sessions::Sessions,
    };

    /// The service of a single coordinator, which leads, with one group.
    pub async fn api(directory: &std::path::Path, file: &str) -> OperatorApi {
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = Storage::file(directory.join("log.redb"));
        let log = Log::open(Options::new(1, "c1"), storage, Replica::default(), nobody).await.expect("it opens");
        let node = Node { name: "c1".to_owned(), address: "127.0.0.1:1".to_owned() };
        log.initialize([(1, node)].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("it leads");
        let (clock, sessions) = (Arc::new(SystemClock::new()), Sessions::new().0);
        let probes = Probes::new(Arc::new(TcpDial));
        let reachability = Reachability::new(log.clone(), sessions.clone(), "c1".to_owned(), clock.clone(), probes);
        let proposer = Proposer::alone(log.clone(), "c1");
        let (group, stored) = stored(file, "runbook: failover\nsteps:\n  - role.transfer: {}\n");
        let definition = (*stored.definition).clone();
        let define = Command::DefineGroup { group: group.name, definition, as_before: None };
        proposer.propose(proposer.itself(), "", None, define).await.expect("it is defined");
        let courier = notices::tests::courier("");
        let sampler = Sampler::new(log.clone(), proposer.clone(), sessions.clone());
        let comparer = Comparer::new(log.clone(), proposer.clone(), sessions.clone());
        OperatorApi {
            notifier: Notifier::new(log.clone(), proposer.clone(), courier, "c1".to_owned()),
            readiness: ReadinessCheck::new(
                log.clone(),
                proposer.clone(),
                sessions.clone(),
                sampler.clone(),
                comparer.clone(),
            ),
            sampler,
            comparer,
            lease_renewal: LeaseRenewal::new(log.clone(), sessions.clone(), clock).0,
            greetings: Greetings::default(),
            log,
            proposer,
            sessions,
            reachability,
            election_max: Span(500),
            home: Home::default(),
        }
    }

    #[tokio::test]
    async fn what_a_look_found_is_shown_at_once_and_recorded_when_every_coordinator_knows_that() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let shop: GroupName = "shop".parse().expect("a name");
        let recorded = || api.log.with(|replica| replica.state.groups[&shop].readiness.len());
        api.readiness.takes_a_turn(&shop).await;
        let status: StatusView =
            serde_json::from_slice(&api.status(&Sight::default()).await.expect("a status")).expect("a document");
        let ready = status.groups[0].runbooks[0].ready.as_ref().expect("somebody has looked");
        assert_eq!((&ready.readiness, recorded()), (&Readiness::Ready, 0));
        api.proposer.raise_level().await.expect("every coordinator knows it");
        for _ in 0..2 {
            api.readiness.takes_a_turn(&shop).await;
            assert_eq!(recorded(), 1);
        }
    }

    /// A status of many groups or a large plan once delayed every entry and lease, until another
    /// coordinator was elected.
    #[test]
    fn entries_are_applied_in_the_middle_of_a_status_and_of_a_plan() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("a runtime");
        let directory = tempfile::tempdir().expect("a directory");
        let api = runtime.block_on(api(directory.path(), UNFENCED));
        let (applied, proposer, handle) = (Rc::new(Cell::new(0)), api.proposer.clone(), runtime.handle().clone());
        let count = applied.clone();
        meanwhile(move || {
            let judged = Command::RecordJudgement { group: "shop".parse().expect("a name"), what: String::new() };
            let answer = handle.block_on(proposer.propose(proposer.itself(), "", None, judged));
            answer.expect("nobody holds the state");
            count.set(count.get() + 1);
        });
        let status = runtime.block_on(api.status(&Sight::default())).expect("a status");
        let status: StatusView = serde_json::from_slice(&status).expect("a document");
        assert_eq!(status.groups.len(), 1);
        assert!(applied.replace(0) > 0);
        let wish = PlanRequest { group: "shop".to_owned(), runbook: "failover".to_owned(), ..PlanRequest::default() };
        let plan = runtime.block_on(aside::in_turn(|| api.make_plan(&wish))).expect("a plan");
        assert_eq!((plan.old.as_str(), applied.get()), ("a", 1));
        // The closure must be dropped before the runtime.
        meanwhile(|| {});
    }

    #[tokio::test]
    async fn the_record_begins_when_every_coordinator_knows_it_and_its_head_is_shown() {
        let directory = tempfile::tempdir().expect("a directory");
        let api = api(directory.path(), UNFENCED).await;
        let none = api.audit("1").await.expect_err("nobody has raised the level");
        assert!(none.message().starts_with("BTN-0220 "), "{none}");
        api.proposer.raise_level().await.expect("an answer");
        let part: AuditView = serde_json::from_slice(&api.audit("1").await.expect("lines")).expect("a document");
        assert_eq!((part.lines.len(), part.next, part.head.lines), (1, 2, 1));
        let status: StatusView =
            serde_json::from_slice(&api.status(&Sight::default()).await.expect("a status")).expect("a document");
        assert_eq!(status.cluster.audit, Some(part.head));
        let beyond: AuditView = serde_json::from_slice(&api.audit("2").await.expect("none")).expect("a document");
        assert_eq!((beyond.lines.len(), beyond.next), (0, 2));
    }
}
