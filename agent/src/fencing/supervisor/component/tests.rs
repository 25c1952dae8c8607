//! Tests the component supervisor with a mock stop action, probe and clock.

use std::{
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use arc_swap::ArcSwap;
use async_trait::async_trait;
use baton_model::{
    assignment::{HostRole, RoleAssignment, StopAction},
    group::{ComponentProbe, FIRST_MESSAGE_TIMEOUT, Lease},
    time::TimeSpan,
};
use baton_platform::clock::ManualClock;
use baton_test_kit::poll::wait_for;
use serde_json::json;
use tokio::sync::mpsc;

use super::*;
use crate::{
    action::{ActionContext, ActionFailure, ActionSuccess},
    ledger::StoredRoleAssignments,
    policy::Policy,
    secrets::SecretStore,
    system::{HostServiceEnvironment, HostSimulator},
    test_support::{DummyServerProcess, exclusive_component, journal_with, leased_assignment},
};

mod refused;

const STOP_TIMEOUT: TimeSpan = TimeSpan::from_secs(10);

#[derive(Clone)]
struct MockComponent {
    clock: ManualClock,
    state: Arc<Mutex<MockComponentState>>,
}

struct MockComponentState {
    /// Whether the stop action's check sees the component running.
    is_seen: bool,
    /// The probe result. `None` makes the probe hang.
    answer: Option<ProbeResult>,
    /// Whether a stop completes or hangs.
    stop_ends: bool,
    is_replaced: bool,
    /// Operations performed on the component, in order.
    calls: Vec<&'static str>,
}

impl MockComponent {
    fn new(is_seen: bool, answer: ProbeResult) -> Self {
        let state = MockComponentState {
            is_seen,
            answer: Some(answer),
            stop_ends: true,
            is_replaced: false,
            calls: Vec::new(),
        };
        Self { clock: ManualClock::default(), state: Arc::new(Mutex::new(state)) }
    }

    fn state(&self) -> MutexGuard<'_, MockComponentState> {
        self.state.lock().expect("the lock is not poisoned")
    }

    /// Builds the supervisor of a component that must not run: the host is not primary, or has not received its first
    /// lease renewal.
    fn supervisor(
        &self,
        part: HostRole,
        probe: ComponentProbe,
    ) -> (ComponentSupervisor, SharedHostState, ComponentSupervisorAction) {
        let watched = AssignedComponent {
            probe: Ok(probe),
            every: TimeSpan(20),
            timeout: TimeSpan(2_000),
            stop: Some(StopAction { action: "service.stop".to_owned(), params: json!({ "name": "pg-a" }) }),
            ..exclusive_component()
        };
        let key = ("g".parse().expect("a name"), watched.component.clone());
        let mut assignment = RoleAssignment {
            lease: Some(Lease { lasts: TimeSpan(5_000), stop_within: STOP_TIMEOUT }),
            components: vec![watched.clone()],
            ..leased_assignment(part)
        };
        if self.state().is_replaced {
            assignment.supervision.replaced_only.insert(watched.component.clone());
        }

        let clock = Arc::new(self.clock.clone());
        let host_state = SharedHostState::new(clock.clone(), &journal_with(vec![assignment]));
        self.clock.advance_ms(FIRST_MESSAGE_TIMEOUT.0);
        let allowed = "services = ['*']\nprograms = ['/**']\npostgres = ['15/main']";
        let policy = Policy::parse(Path::new("policy"), allowed).expect("a policy");
        let component = self.clone();
        let performer = ActionRunner {
            policy: Arc::new(ArcSwap::from_pointee(policy)),
            secrets: Arc::new(SecretStore::new(Default::default())),
            host: HostServiceEnvironment {
                simulator: Some(Arc::new(self.clone())),
                ..HostServiceEnvironment::default()
            },
            bind: Arc::new(move |_: &Action| Ok(Box::new(component.clone()) as Box<dyn HostAction>)),
        };
        // Journal requests are discarded.
        let (journal, _) = mpsc::channel(1);
        let host = "h1".parse().expect("a name");
        let recorder = ComponentStopRecorder { key, host, clock, journal, open: None };
        let component_supervisor =
            ComponentSupervisor::new(recorder, watched, performer, host_state.clone(), RandomSource::from_seed(1));
        let duty = host_state.read(|state, now_ms| state.supervisor_actions(now_ms))[0].2;
        (component_supervisor, host_state, duty)
    }
}

#[async_trait]
impl HostAction for MockComponent {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match self.state().is_seen {
            true => DryRunObservation::Differs { change: "its unit runs".to_owned() },
            false => DryRunObservation::InPlace { note: "its unit is down".to_owned() },
        })
    }

    async fn act(&self, _: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        self.state().calls.push("stop");
        wait_for(|| self.state().stop_ends).await;
        Ok(ActionSuccess::new("stopped"))
    }
}

#[async_trait]
impl HostSimulator for MockComponent {
    async fn answer(&self, _: &ComponentProbe) -> ProbeResult {
        let answer = self.state().answer.clone();
        match answer {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }

    async fn kill(&self, _: &str) -> Result<(), Fault> {
        self.state().calls.push("kill");
        Ok(())
    }
}

/// Runs the supervisor for as long as the result exists.
fn spawn(supervisor: ComponentSupervisor, duty: ComponentSupervisorAction) -> watch::Sender<ComponentSupervisorInput> {
    let (sender, duties) = watch::channel(ComponentSupervisorInput::new(duty));
    tokio::spawn(supervisor.run(duties));
    sender
}

fn healthy_probe_result() -> ProbeResult {
    ProbeResult::Healthy("postgres[7] runs".to_owned())
}

fn postgres() -> ComponentProbe {
    serde_json::from_value(json!({ "process": { "program": "postgres" } })).expect("a probe")
}

#[tokio::test]
async fn failed_component_is_probed_as_soon_as_a_task_ends() {
    let component = MockComponent::new(true, ProbeResult::Died("postgres[7] has exited".to_owned()));
    let (mut supervisor, host_state, _) = component.supervisor(HostRole::Primary, postgres());
    supervisor.watched.every = TimeSpan::from_secs(3600);
    let _sender = spawn(supervisor, ComponentSupervisorAction::Probe(10));
    let health = || host_state.health_since(0).0[0].health;
    wait_for(|| health() == ComponentHealth::Failed).await;

    host_state.set_task_running(true);
    component.state().answer = Some(healthy_probe_result());
    host_state.set_task_running(false);
    wait_for(|| health() == ComponentHealth::Healthy).await;
}

#[tokio::test]
async fn probe_timeout_does_not_prove_component_stopped() {
    let component = MockComponent::new(false, healthy_probe_result());
    let (mut supervisor, _, _) = component.supervisor(HostRole::Standby, postgres());
    let (inconclusive, down) =
        (ProbeResult::Unknown("no bus".to_owned()), ProbeResult::Unhealthy("none runs".to_owned()));
    for (answer, expected) in [
        (Some(inconclusive.clone()), "in place"),
        (Some(healthy_probe_result()), "differs"),
        (None, "cannot tell"),
        (Some(inconclusive.clone()), "cannot tell"),
        (Some(down), "in place"),
        (Some(inconclusive), "in place"),
    ] {
        component.state().answer.clone_from(&answer);
        let text = match supervisor.observe(&component, Duration::from_secs(60)).await.expect("the check succeeds") {
            DryRunObservation::InPlace { .. } => "in place",
            DryRunObservation::Differs { .. } => "differs",
            DryRunObservation::CannotTell { .. } => "cannot tell",
        };
        assert_eq!(text, expected, "{answer:?}");
    }
}

/// A database that was demoted to a replica still passes the health probe, so a passing probe does not mean that the
/// stop failed.
#[tokio::test]
async fn stop_action_check_takes_precedence_over_passing_health_probe() {
    let component = MockComponent::new(false, healthy_probe_result());
    let (ready, is_replica) = (json!({ "argv": ["/bin/pg_isready"] }), json!({ "argv": ["/bin/is-replica"] }));
    let service = json!({ "name": "postgresql" });
    for probe in
        [json!({ "command": ready }), json!({ "service": service }), json!({ "process": { "program": "postgres" } })]
    {
        let text = probe.to_string();
        let (mut supervisor, _, _) =
            component.supervisor(HostRole::Standby, serde_json::from_value(probe).expect("a probe"));
        let params = json!({ "argv": ["/bin/demote"], "unless": is_replica });
        supervisor.watched.stop = Some(StopAction { action: "exec.run".to_owned(), params });
        let observed = supervisor.observe(&component, Duration::from_secs(60)).await.expect("the check succeeds");
        assert!(matches!(observed, DryRunObservation::InPlace { .. }), "{text}: {observed:?}");
    }
}

/// After a reboot, a PostgreSQL server that the agent had stopped can restart as a read-only standby on the primary's
/// host.
#[tokio::test]
async fn read_only_server_on_primary_host_is_unhealthy() {
    let component = MockComponent::new(false, healthy_probe_result());
    let (mut supervisor, _, _) = component.supervisor(HostRole::Primary, postgres());
    assert_eq!(
        supervisor.probe_as_primary().await,
        healthy_probe_result(),
        "only the probe decides a service's health"
    );
    supervisor.watched.stop = Some(StopAction { action: "pg.stop".to_owned(), params: json!({ "server": "15/main" }) });
    assert_eq!(supervisor.probe_as_primary().await, ProbeResult::Unhealthy("its unit is down".to_owned()));
    component.state().is_seen = true;
    assert_eq!(supervisor.probe_as_primary().await, healthy_probe_result());
}

#[tokio::test]
async fn stop_of_replaced_primary_names_the_ways_out() {
    let component = MockComponent::new(true, healthy_probe_result());
    component.state().is_replaced = true;
    component.state().stop_ends = false;
    let (mut supervisor, host_state, duty) = component.supervisor(HostRole::Standby, postgres());
    let (_sender, duties) = watch::channel(ComponentSupervisorInput::new(duty));
    let ComponentSupervisorAction::Stop(stopping) = duty else { panic!("a standby must stop it") };

    let end_stop = async {
        wait_for(|| !component.state().calls.is_empty()).await;
        let mut state = component.state();
        state.is_seen = false;
        state.answer = Some(ProbeResult::Stopped("none runs".to_owned()));
        state.stop_ends = true;
    };
    tokio::join!(supervisor.enforce_stop(&stopping, &duties), end_stop);

    let text = host_state.health_since(0).0[0].what.clone();
    assert!(text.contains("move the role back") && text.contains("baton-agent take-control g"), "{text}");
}

#[tokio::test]
async fn inconclusive_probe_does_not_mark_host_fenced() {
    let component = MockComponent::new(false, healthy_probe_result());
    let (supervisor, host_state, duty) = component.supervisor(HostRole::Standby, postgres());
    let _sender = spawn(supervisor, duty);
    let health = || host_state.health_since(0).0[0].health;
    wait_for(|| health() == ComponentHealth::Intruding).await;
    component.state().answer = Some(ProbeResult::Unknown("no bus".to_owned()));
    wait_for(|| health() != ComponentHealth::Intruding).await;
    assert_eq!((health(), host_state.lease_reports()[0].quiet), (ComponentHealth::Unknown, false));
    component.state().answer = Some(ProbeResult::Unhealthy("none runs".to_owned()));
    wait_for(|| host_state.lease_reports()[0].quiet).await;
}

#[tokio::test]
async fn process_outside_stopped_systemd_unit_is_reported_but_not_killed() {
    let mut foreign = DummyServerProcess::start().await;
    let component = MockComponent::new(false, healthy_probe_result());
    let (supervisor, host_state, duty) =
        component.supervisor(HostRole::Standby, ComponentProbe::Process(foreign.selector.clone()));
    let _sender = spawn(supervisor, duty);
    wait_for(|| !component.state().calls.is_empty()).await;
    component.clock.advance_ms(STOP_TIMEOUT.0);
    // Wait for two more stop attempts. If the supervisor were going to kill the process, it would do so between them.
    let before = component.state().calls.len();
    wait_for(|| component.state().calls.len() >= before + 2).await;
    assert!(foreign.is_running() && !component.state().calls.contains(&"kill"), "{:?}", component.state().calls);
    let text = host_state.health_since(0).0[0].what.clone();
    let (process, remedy) =
        (format!("process {} of user ", foreign.pid()), "add user or arguments_contain to the probe");
    assert!(text.contains(&process) && text.contains("/bin/sleep") && text.contains(remedy), "{text}");
    assert_eq!(
        (host_state.health_since(0).0[0].health, host_state.lease_reports()[0].quiet),
        (ComponentHealth::Intruding, false)
    );
}

/// Adds a role assignment for another group that may run the same systemd unit on this host.
fn assign_group_sharing_unit(host_state: &SharedHostState) -> RoleAssignment {
    let own = host_state.read(|state, _| state.assigned().list[0].clone());
    let other =
        RoleAssignment { group: "other".parse().expect("a name"), part: HostRole::Primary, lease: None, ..own.clone() };
    host_state.assign(Arc::new(StoredRoleAssignments { generation: 1, index: 11, list: vec![own.clone(), other] }));
    own
}

#[tokio::test]
async fn systemd_unit_needed_by_another_group_is_not_stopped() {
    let component = MockComponent::new(true, healthy_probe_result());
    let (supervisor, host_state, duty) = component.supervisor(HostRole::Standby, postgres());
    let own = assign_group_sharing_unit(&host_state);
    let _sender = spawn(supervisor, duty);
    let seen = || {
        host_state
            .health_since(0)
            .0
            .into_iter()
            .find(|seen| seen.group == own.group)
            .expect("the component is monitored")
    };
    wait_for(|| seen().what.contains("BTN-0457")).await;
    assert_eq!((component.state().calls.len(), seen().health), (0, ComponentHealth::Unknown));
    assert!(
        !host_state.lease_reports()[0].quiet,
        "the host is not fenced, because the unit may run this group's server"
    );
    host_state.assign(Arc::new(StoredRoleAssignments { generation: 1, index: 12, list: vec![own.clone()] }));
    wait_for(|| !component.state().calls.is_empty()).await;
}

#[tokio::test]
async fn lease_expiry_stops_systemd_unit_shared_with_another_group() {
    let component = MockComponent::new(true, healthy_probe_result());
    let (supervisor, host_state, duty) = component.supervisor(HostRole::Primary, postgres());
    assign_group_sharing_unit(&host_state);
    let _sender = spawn(supervisor, duty);
    wait_for(|| !component.state().calls.is_empty()).await;
}

#[tokio::test]
async fn lease_renewal_resets_graceful_stop_timeout() {
    let component = MockComponent::new(true, healthy_probe_result());
    component.state().stop_ends = false;
    let (supervisor, _, lease_expired) = component.supervisor(HostRole::Primary, postgres());
    let sender = spawn(supervisor, lease_expired);
    wait_for(|| component.state().calls == ["stop"]).await;
    // The lease is renewed, then expires again before the stop completes.
    for duty in [ComponentSupervisorAction::Probe(10), lease_expired] {
        sender.send_if_modified(|sender| sender.update(duty));
    }
    component.clock.advance_ms(STOP_TIMEOUT.0);
    component.state().stop_ends = true;
    wait_for(|| component.state().calls.len() > 1).await;
    assert_eq!(component.state().calls[1], "stop");
}

#[tokio::test]
async fn stop_failure_at_deadline_triggers_immediate_kill() {
    let component = MockComponent::new(true, healthy_probe_result());
    let (mut supervisor, host_state, duty) = component.supervisor(HostRole::Primary, postgres());
    let ComponentSupervisorAction::Stop(stopping) = duty else {
        panic!("expected a stop before the first lease renewal")
    };
    supervisor.stop_required_since_ms = Some(host_state.now_ms());
    component.clock.advance_ms(STOP_TIMEOUT.0);
    let fault = Fault::new("BTN-0504", "it runs", "");
    assert_eq!(supervisor.record_stop_failure(&stopping, &fault, false), Duration::ZERO);
    assert_ne!(
        supervisor.record_stop_failure(&stopping, &fault, true),
        Duration::ZERO,
        "the kill has already failed once"
    );
}
