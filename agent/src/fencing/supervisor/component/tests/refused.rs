//! Tests stop commands that the server rejects: they stop nothing, and the server may still accept writes.

use serde_json::Value;

use super::*;

const REFUSED: &str = "echo \"ERROR 1045 (28000): Access denied for user 'baton'@'db1'\" >&2; exit 1";
const NOT_LISTENING: &str = "echo 'Could not connect to Redis at 127.0.0.1:6379: Connection refused' >&2; exit 1";

/// Builds the supervisor of a component that uses these scripts as its probe and stop action.
fn supervisor_with_scripts(
    part: HostRole,
    probe: Value,
    stop: Value,
) -> (ComponentSupervisor, SharedHostState, ComponentSupervisorAction) {
    let component = MockComponent::new(false, healthy_probe_result());
    let (mut supervisor, host_state, duty) =
        component.supervisor(part, serde_json::from_value(probe).expect("a probe"));
    supervisor.watched.stop = Some(StopAction { action: "exec.run".to_owned(), params: stop });
    supervisor.performer.host.simulator = None;
    supervisor.performer.bind = Arc::new(crate::bind);
    (supervisor, host_state, duty)
}

#[tokio::test]
async fn rejected_stop_command_does_not_count_as_fenced() {
    const PROOF: Option<&str> = Some("stderr.contains('Connection refused')");
    // Without -e, redis-cli exits with 0 even if the server returns an error.
    const REFUSED_WITH_EXIT_ZERO: &str = "echo NOAUTH Authentication required.";
    const SERVER_BUSY: &str =
        "echo BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.";
    let shell = |script: &str| json!(["/bin/sh", "-c", script]);
    for (probe, stopped, stop, codes, is_stopped) in [
        (REFUSED, None, REFUSED, vec![0, 1], false),
        (REFUSED, None, REFUSED_WITH_EXIT_ZERO, vec![0], false),
        ("exit 1", None, SERVER_BUSY, vec![0], false),
        ("exit 1", None, REFUSED, vec![0, 1], false),
        // Both the probe and the stop command fail without any output, so the component does not count as stopped.
        ("exit 1", None, "exit 1", vec![0, 1], false),
        ("exit 1", None, "exit 0", vec![0, 1], true),
        // Exit code 3 is explicitly configured as success, so the component counts as stopped.
        ("exit 1", None, "exit 3", vec![0, 3], true),
        (NOT_LISTENING, None, NOT_LISTENING, vec![0, 1], true),
        (REFUSED, PROOF, REFUSED, vec![0, 1], false),
        // The stop command fails because the server is already down. The probe confirms this, so the component counts
        // as stopped.
        (NOT_LISTENING, PROOF, NOT_LISTENING, vec![0], true),
    ] {
        let probe_config = json!({ "command": { "argv": shell(probe), "stopped": stopped } });
        let stop_params = json!({ "argv": shell(stop), "exit_codes": codes, "repeatable": true });
        let (mut supervisor, host_state, duty) = supervisor_with_scripts(HostRole::Yielding, probe_config, stop_params);
        let ComponentSupervisorAction::Stop(stopping) = duty else {
            panic!("a primary that is being demoted must stop the component")
        };
        let (_sender, duties) = watch::channel(ComponentSupervisorInput::new(duty));
        supervisor.enforce_stop(&stopping, &duties).await;
        let (lease_report, seen) = (host_state.lease_reports().remove(0), host_state.health_since(0).0.remove(0));
        let expected = if is_stopped { ComponentHealth::Stopped } else { ComponentHealth::Unknown };
        assert_eq!((lease_report.quiet, seen.health), (is_stopped, expected), "{probe}; {stop}: {}", seen.what);
    }
}

#[tokio::test]
async fn probe_timeout_does_not_prove_that_stop_command_worked() {
    let component = MockComponent::new(false, healthy_probe_result());
    component.state().answer = None;
    let (mut supervisor, host_state, duty) = component.supervisor(HostRole::Yielding, postgres());
    let stop_params = json!({ "argv": ["/bin/sh", "-c", "exit 1"], "exit_codes": [0, 1], "repeatable": true });
    supervisor.watched.stop = Some(StopAction { action: "exec.run".to_owned(), params: stop_params });
    supervisor.watched.timeout = TimeSpan(50);
    supervisor.performer.bind = Arc::new(crate::bind);
    let ComponentSupervisorAction::Stop(stopping) = duty else {
        panic!("a primary that is being demoted must stop the component")
    };
    let (_sender, duties) = watch::channel(ComponentSupervisorInput::new(duty));
    supervisor.enforce_stop(&stopping, &duties).await;
    assert!(!host_state.lease_reports()[0].quiet, "{}", host_state.health_since(0).0[0].what);
}

#[tokio::test]
async fn host_reports_it_cannot_fence_when_database_refuses_health_probe() {
    let client = json!({ "argv": ["/bin/sh", "-c", REFUSED] });
    // Test the stop action with and without an `unless` command. An `unless` command is usually a database client, like
    // the stop command. Its exit code therefore does not show that the login was rejected.
    for unless in [Value::Null, client.clone()] {
        let probe_config = json!({ "command": client });
        let stop_params = json!({ "argv": client["argv"], "repeatable": true, "unless": unless });
        let (mut supervisor, host_state, _) = supervisor_with_scripts(HostRole::Primary, probe_config, stop_params);
        for (answer, is_able) in [
            (healthy_probe_result(), true),
            (ProbeResult::Unknown("NOAUTH".to_owned()), false),
            (healthy_probe_result(), true),
        ] {
            supervisor.record_probe_result(answer);
            supervisor.run_preflight().await;
            let unable = host_state.lease_reports().remove(0).unable;
            assert_eq!(unable.is_none(), is_able, "{unless}: {unable:?}");
            assert!(unable.is_none_or(|unable| unable.contains("BTN-0561") && unable.contains("NOAUTH")));
        }
    }
}
