//! Tests the guard of a component. The test decides what the stop sees, what the probe answers, and what time it is.

use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use baton_model::{
    assignment::{Assignment, Part, Stop},
    fence::LeaderTerm,
    group::{ComponentProbe, FIRST_WORD, Lease},
    ids::Epoch,
    time::Span,
};
use baton_platform::clock::ManualClock;
use serde_json::json;
use tokio::sync::mpsc;

use super::*;
use crate::{
    action::{Context, Effect, Failure},
    host::{Host, Respond},
    ledger::{Assigned, Leader, Ledger},
    policy::Policy,
    secrets::SecretStore,
    trial::{Server, exclusive, wait_for},
};

mod refused;

const WITHIN: Span = Span::from_secs(10);

#[derive(Clone)]
struct Scene {
    clock: ManualClock,
    play: Arc<Mutex<Play>>,
}

struct Play {
    /// Whether the component's stop sees it run.
    is_seen: bool,
    /// The answer of its probe. None if the probe hangs.
    answer: Option<Answer>,
    /// Whether a stop that has begun ends.
    stop_ends: bool,
    /// What was done to the component, in order.
    deeds: Vec<&'static str>,
}

impl Scene {
    fn new(is_seen: bool, answer: Answer) -> Self {
        let play = Play { is_seen, answer: Some(answer), stop_ends: true, deeds: Vec::new() };
        Self { clock: ManualClock::default(), play: Arc::new(Mutex::new(play)) }
    }

    fn play(&self) -> MutexGuard<'_, Play> {
        self.play.lock().expect("nobody broke it")
    }

    /// The guard of a component that must not run: the role is elsewhere, or its first renewal has not arrived.
    fn component_guard(&self, part: Part, probe: ComponentProbe) -> (ComponentGuard, SharedHostState, Duty) {
        let watched = Watched {
            probe: Ok(probe),
            every: Span(20),
            timeout: Span(2_000),
            stop: Some(Stop { action: "service.stop".to_owned(), params: json!({ "name": "pg-a" }) }),
            ..exclusive()
        };
        let key = ("g".parse().expect("a name"), watched.component.clone());
        let assignment = Assignment {
            group: "g".parse().expect("a name"),
            epoch: Epoch(3),
            index: 10,
            member: None,
            part,
            lease: Some(Lease { lasts: Span(5_000), stop_within: WITHIN }),
            components: vec![watched.clone()],
            forced: false,
        };
        let leader = Leader { term: LeaderTerm { generation: 1, term: 2 }, coordinator: "c1".into() };
        let assigned = Arc::new(Assigned { generation: 1, index: 10, list: vec![assignment] });
        let clock = Arc::new(self.clock.clone());
        let host_state = SharedHostState::new(clock.clone(), &Ledger { leader, assigned, ..Ledger::default() });
        self.clock.advance_ms(FIRST_WORD.0);
        let allowed = "services = ['*']\nprograms = ['/**']\npostgres = ['15/main']";
        let policy = Policy::parse(Path::new("policy"), allowed).expect("a policy");
        let scene = self.clone();
        let performer = Performer {
            policy: Arc::new(ArcSwap::from_pointee(policy)),
            secrets: Arc::new(SecretStore::new(Default::default())),
            host: Host { respondent: Some(Arc::new(self.clone())), ..Host::default() },
            bind: Arc::new(move |_: &Action| Ok(Box::new(scene.clone()) as Box<dyn Perform>)),
        };
        // Nobody reads the journal's requests.
        let (journal, _) = mpsc::channel(1);
        let host = "h1".parse().expect("a name");
        let recorder = Recorder { key, host, clock, journal, open: None };
        let component_guard =
            ComponentGuard::new(recorder, watched, performer, host_state.clone(), Random::from_seed(1));
        let duty = host_state.read(|state, now_ms| state.duties(now_ms))[0].2;
        (component_guard, host_state, duty)
    }
}

#[async_trait]
impl Perform for Scene {
    async fn observe(&self, _: &Context) -> Result<Observation, Fault> {
        Ok(match self.play().is_seen {
            true => Observation::Differs { change: "its unit runs".to_owned() },
            false => Observation::InPlace { note: "its unit is down".to_owned() },
        })
    }

    async fn act(&self, _: &Context) -> Result<Effect, Failure> {
        self.play().deeds.push("stop");
        wait_for(|| self.play().stop_ends).await;
        Ok(Effect::new("stopped"))
    }

    fn repeatable(&self) -> bool {
        true
    }
}

#[async_trait]
impl Respond for Scene {
    async fn answer(&self, _: &ComponentProbe) -> Answer {
        let answer = self.play().answer.clone();
        match answer {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }

    async fn kill(&self, _: &str) -> Result<(), Fault> {
        self.play().deeds.push("kill");
        Ok(())
    }
}

fn runs() -> Answer {
    Answer::Healthy("postgres[7] runs".to_owned())
}

fn postgres() -> ComponentProbe {
    serde_json::from_value(json!({ "process": { "program": "postgres" } })).expect("a probe")
}

#[tokio::test]
async fn what_its_probe_has_seen_run_is_down_when_something_says_so_and_not_by_silence() {
    let scene = Scene::new(false, runs());
    let (mut component_guard, _, _) = scene.component_guard(Part::Standby, postgres());
    let (unasked, down) = (Answer::CannotTell("no bus".to_owned()), Answer::Unhealthy("none runs".to_owned()));
    for (answer, expected) in [
        (Some(unasked.clone()), "in place"),
        (Some(runs()), "differs"),
        (None, "cannot tell"),
        (Some(unasked.clone()), "cannot tell"),
        (Some(down), "in place"),
        (Some(unasked), "in place"),
    ] {
        scene.play().answer.clone_from(&answer);
        let told = match component_guard.observe(&scene, Duration::from_secs(60)).await.expect("it can be asked") {
            Observation::InPlace { .. } => "in place",
            Observation::Differs { .. } => "differs",
            Observation::CannotTell { .. } => "cannot tell",
        };
        assert_eq!(told, expected, "{answer:?}");
    }
}

/// A replica also answers, and runs.
#[tokio::test]
async fn a_stop_with_a_condition_of_its_own_says_alone_what_is_stopped() {
    let scene = Scene::new(false, runs());
    let (ready, is_replica) = (json!({ "argv": ["/bin/pg_isready"] }), json!({ "argv": ["/bin/is-replica"] }));
    let service = json!({ "name": "postgresql" });
    for probe in
        [json!({ "command": ready }), json!({ "service": service }), json!({ "process": { "program": "postgres" } })]
    {
        let told = probe.to_string();
        let (mut component_guard, _, _) =
            scene.component_guard(Part::Standby, serde_json::from_value(probe).expect("a probe"));
        let params = json!({ "argv": ["/bin/demote"], "unless": is_replica });
        component_guard.watched.stop = Some(Stop { action: "exec.run".to_owned(), params });
        let observed = component_guard.observe(&scene, Duration::from_secs(60)).await.expect("it can be asked");
        assert!(matches!(observed, Observation::InPlace { .. }), "{told}: {observed:?}");
    }
}

/// An example is a reboot: the agent had stopped the server, and whoever starts it then gets a standby.
#[tokio::test]
async fn a_primary_that_only_answers_is_not_healthy() {
    let scene = Scene::new(false, runs());
    let (mut component_guard, _, _) = scene.component_guard(Part::Primary, postgres());
    assert_eq!(component_guard.ask_where_it_serves().await, runs(), "of a service its probe alone tells");
    component_guard.watched.stop = Some(Stop { action: "pg.stop".to_owned(), params: json!({ "server": "15/main" }) });
    assert_eq!(component_guard.ask_where_it_serves().await, Answer::Unhealthy("its unit is down".to_owned()));
    scene.play().is_seen = true;
    assert_eq!(component_guard.ask_where_it_serves().await, runs());
}

#[tokio::test]
async fn a_host_is_not_quiet_because_a_probe_says_nothing_any_more() {
    let scene = Scene::new(false, runs());
    let (component_guard, host_state, duty) = scene.component_guard(Part::Standby, postgres());
    let (_told, duties) = watch::channel(Told::new(duty));
    tokio::spawn(component_guard.run(duties));
    let health = || host_state.seen_since(0).0[0].health;
    wait_for(|| health() == Health::Intruding).await;
    scene.play().answer = Some(Answer::CannotTell("no bus".to_owned()));
    wait_for(|| health() != Health::Intruding).await;
    assert_eq!((health(), host_state.lease_reports()[0].quiet), (Health::Unknown, false));
    scene.play().answer = Some(Answer::Unhealthy("none runs".to_owned()));
    wait_for(|| host_state.lease_reports()[0].quiet).await;
}

#[tokio::test]
async fn what_a_process_probe_sees_beside_a_stopped_unit_is_told_and_never_killed() {
    let mut foreign = Server::start().await;
    let scene = Scene::new(false, runs());
    let (component_guard, host_state, duty) =
        scene.component_guard(Part::Standby, ComponentProbe::Process(foreign.selector.clone()));
    let (_told, duties) = watch::channel(Told::new(duty));
    tokio::spawn(component_guard.run(duties));
    wait_for(|| !scene.play().deeds.is_empty()).await;
    scene.clock.advance_ms(WITHIN.0);
    // Between two stops there was time to kill it.
    let before = scene.play().deeds.len();
    wait_for(|| scene.play().deeds.len() >= before + 2).await;
    assert!(foreign.runs() && !scene.play().deeds.contains(&"kill"), "{:?}", scene.play().deeds);
    let told = host_state.seen_since(0).0[0].what.clone();
    let (process, cure) = (format!("process {} of user ", foreign.pid()), "add user or arguments_contain to the probe");
    assert!(told.contains(&process) && told.contains("/bin/sleep") && told.contains(cure), "{told}");
    assert_eq!((host_state.seen_since(0).0[0].health, host_state.lease_reports()[0].quiet), (Health::Intruding, false));
}

/// Assigns another group that may run the same unit on this host.
fn beside_another(host_state: &SharedHostState) -> Assignment {
    let own = host_state.read(|state, _| state.assigned().list[0].clone());
    let other = Assignment { group: "other".parse().expect("a name"), part: Part::Primary, lease: None, ..own.clone() };
    host_state.assign(Arc::new(Assigned { generation: 1, index: 11, list: vec![own.clone(), other] }));
    own
}

#[tokio::test]
async fn a_unit_that_another_group_may_run_here_is_left_alone_until_that_may_not() {
    let scene = Scene::new(true, runs());
    let (component_guard, host_state, duty) = scene.component_guard(Part::Standby, postgres());
    let own = beside_another(&host_state);
    let (_told, duties) = watch::channel(Told::new(duty));
    tokio::spawn(component_guard.run(duties));
    let seen = || host_state.seen_since(0).0.into_iter().find(|seen| seen.group == own.group).expect("it is watched");
    wait_for(|| seen().what.contains("BTN-0457")).await;
    assert_eq!((scene.play().deeds.len(), seen().health), (0, Health::Unknown));
    assert!(!host_state.lease_reports()[0].quiet, "it may be this group's server");
    host_state.assign(Arc::new(Assigned { generation: 1, index: 12, list: vec![own.clone()] }));
    wait_for(|| !scene.play().deeds.is_empty()).await;
}

#[tokio::test]
async fn the_end_of_a_lease_stops_what_another_group_may_run_too() {
    let scene = Scene::new(true, runs());
    let (component_guard, host_state, duty) = scene.component_guard(Part::Primary, postgres());
    beside_another(&host_state);
    let (_told, duties) = watch::channel(Told::new(duty));
    tokio::spawn(component_guard.run(duties));
    wait_for(|| !scene.play().deeds.is_empty()).await;
}

#[tokio::test]
async fn what_a_new_lease_let_start_is_stopped_in_order_though_an_older_stop_was_late() {
    let scene = Scene::new(true, runs());
    scene.play().stop_ends = false;
    let (component_guard, _, over) = scene.component_guard(Part::Primary, postgres());
    let (told, duties) = watch::channel(Told::new(over));
    tokio::spawn(component_guard.run(duties));
    wait_for(|| scene.play().deeds == ["stop"]).await;
    // The lease is renewed, and expires again before the stop has ended.
    for duty in [Duty::Ask(10), over] {
        told.send_if_modified(|told| told.take(duty));
    }
    scene.clock.advance_ms(WITHIN.0);
    scene.play().stop_ends = true;
    wait_for(|| scene.play().deeds.len() > 1).await;
    assert_eq!(scene.play().deeds[1], "stop");
}

#[tokio::test]
async fn what_fails_to_stop_as_its_time_ends_is_not_left_alone_before_it_is_killed() {
    let scene = Scene::new(true, runs());
    let (mut component_guard, host_state, duty) = scene.component_guard(Part::Primary, postgres());
    let Duty::Stop(stopping) = duty else { panic!("its first word has not come") };
    component_guard.since_ms = Some(host_state.now_ms());
    scene.clock.advance_ms(WITHIN.0);
    let fault = Fault::new("BTN-0504", "it runs", "");
    assert_eq!(component_guard.fail(&stopping, &fault, false), Duration::ZERO);
    assert_ne!(component_guard.fail(&stopping, &fault, true), Duration::ZERO, "it was killed in vain");
}
