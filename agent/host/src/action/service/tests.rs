//! Tests of the `service.*` actions, using real init scripts that start real processes. systemd is covered by the
//! system tests, which boot a real one.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use baton_model::outcome::DryRunObservation;
use baton_test_kit::poll::wait_for;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use crate::test_support::ActionTestFixture;
use crate::{
    action::{ActionFailure, HostAction},
    system::StrayProcessDetector,
    test_binder::action,
};

const LONG: Duration = Duration::from_secs(20);

/// A SysV init script with a real process, which is killed when the test ends.
struct SysvServiceFixture(ActionTestFixture);

impl SysvServiceFixture {
    fn new(run: &str) -> Self {
        let mut fixture = ActionTestFixture::new();
        fixture.host.init_scripts = fixture.path("");
        let body = r#"d=${0%/*}; p=$d/pid
running() { [ -s $p ] && grep -q '^State:.[^Z]' /proc/$(cat $p)/status 2>/dev/null; }
echo $1 >> $d/asked
case $1 in
start) running && exit 0; RUN ;;
stop) running && kill $(cat $p); n=0; while running && [ $n -lt 500 ]; do sleep 0.01; n=$((n+1)); done; rm -f $p ;;
status) [ -e $d/broken ] && exit 4; running || exit 3; echo is running ;;
esac
exit 0"#;
        fixture.script("pom", &body.replace("RUN", run));
        Self(fixture)
    }
    fn long_running() -> Self {
        Self::new("setsid sleep 1000 >/dev/null 2>&1 & echo $! > $p")
    }
    fn action(&self, name: &str, extra: Value) -> Box<dyn HostAction> {
        let mut params = json!({ "name": "pom", "manager": "sysv" });
        params.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        action(name, params)
    }
    fn call_count(&self, verb: &str) -> usize {
        std::fs::read_to_string(self.0.path("asked")).unwrap_or_default().lines().filter(|line| *line == verb).count()
    }
}

impl Drop for SysvServiceFixture {
    fn drop(&mut self) {
        let pid = std::fs::read_to_string(self.0.path("pid")).ok().and_then(|text| text.trim().parse().ok());
        if let Some(observed) = pid.and_then(crate::system::processes::read_process)
            && let Ok(Some(handle)) = crate::system::processes::ProcessHandle::open(&observed)
        {
            let _ = handle.signal(rustix::process::Signal::KILL);
        }
    }
}

fn code(failure: &ActionFailure) -> &str {
    match failure {
        ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault) => &fault.code,
    }
}

#[tokio::test]
async fn service_start_and_stop_are_verified_by_status() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    let (start, stop) = (service.action("service.start", json!({})), service.action("service.stop", json!({})));
    assert!(matches!(stop.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    assert!(matches!(start.observe(&context).await.unwrap(), DryRunObservation::Differs { .. }));
    start.act(&context).await.unwrap();
    assert!(
        matches!(start.observe(&context).await.unwrap(), DryRunObservation::InPlace { note } if note.contains("is running"))
    );
    service.action("service.running", json!({})).act(&context).await.unwrap();
    let failure = service.action("service.stopped", json!({})).act(&context).await.unwrap_err();
    assert_eq!(code(&failure), "BTN-0507");
    stop.act(&context).await.unwrap();
    assert!(matches!(stop.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    assert_eq!((service.call_count("start"), service.call_count("stop")), (1, 1));
}

/// Scenario: the run is aborted just after the stop began. The init script still reports the service as running, but it
/// is about to exit.
#[tokio::test]
async fn undoing_interrupted_stop_waits_for_exit_then_starts_service() {
    let service = SysvServiceFixture::new("setsid $d/daemon >/dev/null 2>&1 & echo $! > $p");
    let slow_exit_script = "trap 'trap \"\" TERM; : > $0.told; until [ -e $0.may_end ]; do sleep 0.05; done; exit' TERM
while :; do sleep 0.05; done";
    service.0.script("daemon", slow_exit_script);
    let context = service.0.context("1", LONG);
    let (start, stop) = (service.action("service.start", json!({})), service.action("service.stop", json!({})));
    start.act(&context).await.unwrap();
    let message = service.0.path("daemon.told");
    tokio::select! {
        ended = stop.act(&context) => panic!("the stop should have been interrupted: {ended:?}"),
        () = wait_for(|| message.exists()) => {}
    }
    let undo_context = service.0.context("1/undo", LONG);
    let observed = start.observe(&undo_context).await.unwrap();
    assert!(
        matches!(&observed, DryRunObservation::Differs { change } if change.contains("interrupted")),
        "{observed:?}"
    );
    let (started, ()) = tokio::join!(start.act(&undo_context), async {
        wait_for(|| service.call_count("stop") == 2).await;
        service.0.file("daemon.may_end", "");
    });
    started.unwrap();
    assert!(matches!(start.observe(&undo_context).await.unwrap(), DryRunObservation::InPlace { .. }));
    assert_eq!((service.call_count("start"), service.call_count("stop")), (2, 2));
}

#[tokio::test]
async fn undo_of_failed_stop_leaves_service_running() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    service.action("service.start", json!({})).act(&context).await.unwrap();
    let (fails, status) = (json!({ "argv": ["/bin/false"] }), json!({ "argv": [service.0.path("pom"), "status"] }));
    let manager = json!({ "commands": { "start": fails, "stop": fails, "status": status } });
    let of = |name: &str| action(name, json!({ "name": "pom", "manager": manager }));
    assert_eq!(code(&of("service.stop").act(&context).await.unwrap_err()), "BTN-0504");
    let undo_context = service.0.context("1/undo", LONG);
    of("service.start").act(&undo_context).await.unwrap();
    assert!(matches!(of("service.start").observe(&undo_context).await.unwrap(), DryRunObservation::InPlace { .. }));
}

/// A fake `StrayProcessDetector` with a preset result. The real one finds service processes that were started outside
/// the service manager.
#[derive(Debug)]
struct FakeStrayProcessDetector(Mutex<Option<&'static str>>);

#[async_trait]
impl StrayProcessDetector for FakeStrayProcessDetector {
    async fn find_stray(&self, service: &str) -> Option<String> {
        assert_eq!(service, "pom");
        self.0.lock().unwrap().map(str::to_owned)
    }
}

/// An init script only knows about the process that it started, so it reports the service as stopped even while a
/// manually started process runs.
#[tokio::test]
async fn service_stopped_check_fails_while_manually_started_process_runs() {
    let mut service = SysvServiceFixture::long_running();
    let detector = Arc::new(FakeStrayProcessDetector(Mutex::new(Some("process 7 of user pom runs"))));
    service.0.host.stray_process_detector = Some(detector.clone());
    let context = service.0.context("1", LONG);
    let stopped = service.action("service.stopped", json!({}));
    let ActionFailure::Failed(fault) = stopped.act(&context).await.unwrap_err() else {
        panic!("the stray process should fail the check")
    };
    assert!(fault.code == "BTN-0507" && fault.message.contains("process 7 of user pom runs"), "{fault}");
    *detector.0.lock().unwrap() = None;
    stopped.act(&context).await.unwrap();
}

#[tokio::test]
async fn unknown_service_state_is_neither_running_nor_stopped() {
    let service = SysvServiceFixture::long_running();
    service.0.file("broken", "");
    let context = service.0.context("1", LONG);
    for name in ["service.start", "service.stop"] {
        assert!(matches!(
            service.action(name, json!({})).observe(&context).await.unwrap(),
            DryRunObservation::CannotTell { .. }
        ));
    }
    for name in ["service.running", "service.stopped"] {
        assert_eq!(code(&service.action(name, json!({})).act(&context).await.unwrap_err()), "BTN-0506");
    }
}

#[tokio::test]
async fn missing_service_is_not_treated_as_stopped() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    let stop = action("service.stop", json!({ "name": "pim", "manager": "sysv" }));
    assert_eq!(stop.observe(&context).await.unwrap_err().code, "BTN-0502");
    let path = baton_model::action::Action::parse("service.stop", &json!({ "name": "../pom" })).unwrap();
    assert_eq!(crate::test_binder::bind(&path).err().unwrap().code, "BTN-0508");
}

#[tokio::test]
async fn service_start_fails_if_service_exits_immediately() {
    let service = SysvServiceFixture::long_running();
    // This init script reports the service as running on the first status check after a start, and as stopped
    // afterwards.
    service
        .0
        .script("pom", "d=${0%/*}; case $1 in start) : > $d/once ;; status) rm $d/once 2>/dev/null || exit 3 ;; esac");
    let failure = service.action("service.start", json!({})).act(&service.0.context("1", LONG)).await.unwrap_err();
    assert!(code(&failure) == "BTN-0503" && failure.to_string().contains("exited immediately"), "{failure}");
}

#[tokio::test]
async fn service_stop_times_out_if_service_keeps_running() {
    let service = SysvServiceFixture::long_running();
    service.action("service.start", json!({})).act(&service.0.context("1", LONG)).await.unwrap();
    let no_op = json!({ "argv": ["/bin/true"] });
    let script = service.0.path("pom");
    let status = json!({ "argv": [script, "status"] });
    let stop = action(
        "service.stop",
        json!({ "name": "pom", "manager": { "commands": { "start": no_op, "stop": no_op, "status": status } } }),
    );
    let failure = stop.act(&service.0.context("2", Duration::from_secs(2))).await.unwrap_err();
    assert_eq!(code(&failure), "BTN-0504");
}

#[tokio::test]
async fn failing_stop_command_is_ignored_if_service_already_stopped() {
    let service = SysvServiceFixture::long_running();
    let script = service.0.path("pom");
    let commands = json!({ "commands": {
        "start": { "argv": ["/bin/true"] }, "stop": { "argv": ["/bin/false"] }, "status": { "argv": [script, "status"] }
    } });
    let stop = action("service.stop", json!({ "name": "pom", "manager": commands }));
    stop.act(&service.0.context("1", LONG)).await.expect("the service is already stopped");
    service.action("service.start", json!({})).act(&service.0.context("2", LONG)).await.expect("started");
    let failure =
        stop.act(&service.0.context("3", LONG)).await.expect_err("the service is running and its stop command fails");
    assert_eq!(code(&failure), "BTN-0504");
}

#[tokio::test]
async fn service_is_not_considered_stopped_when_status_command_fails() {
    let service = SysvServiceFixture::long_running();
    let exits_with = |code: u8| json!({ "argv": ["/bin/sh", "-c", format!("exit {code}")] });
    for (ended, is_stopped) in [(3, true), (1, false), (2, false), (127, false)] {
        let commands =
            json!({ "commands": { "start": exits_with(0), "stop": exits_with(0), "status": exits_with(ended) } });
        let stopped = action("service.stopped", json!({ "name": "pom", "manager": commands }));
        let observed = stopped.observe(&service.0.context("1", LONG)).await.expect("the status command runs");
        assert_eq!(matches!(observed, DryRunObservation::InPlace { .. }), is_stopped, "{ended}: {observed:?}");
    }
}

#[tokio::test]
async fn service_start_waits_for_readiness_and_reports_progress() {
    let service = SysvServiceFixture::long_running();
    let test = json!({ "command": { "argv": ["/usr/bin/test", "-e", service.0.path("ready")] } });
    let start = service.action("service.start", json!({ "ready": { "probe": test, "within": "15s" } }));
    let (context, mut notes) = service.0.context_with_notes("1", LONG);
    let (effect, ()) = tokio::join!(start.act(&context), async {
        assert_eq!(notes.recv().await.unwrap().note, "starting pom");
        assert!(notes.recv().await.unwrap().note.contains("not ready yet"));
        service.0.file("ready", "");
    });
    effect.unwrap();
    std::fs::remove_file(service.0.path("ready")).unwrap();
    assert!(
        matches!(start.observe(&context).await.unwrap(), DryRunObservation::Differs { change } if change.contains("wait until it is ready"))
    );
    let short_timeout = service.action("service.start", json!({ "ready": { "probe": test, "within": "300ms" } }));
    assert_eq!(code(&short_timeout.act(&context).await.unwrap_err()), "BTN-0505");
    assert_eq!(service.call_count("start"), 1, "the service was already running, so only readiness was awaited");
}

#[tokio::test]
async fn service_start_waits_for_listed_dependent_services() {
    let service = SysvServiceFixture::long_running();
    for part in ["director", "manager"] {
        service.0.script(part, "[ -e ${0%/*}/up-PART ] || exit 3; echo runs".replace("PART", part).as_str());
    }
    service.0.file("up-director", "");
    let ready = json!({ "services": ["director", "manager"], "within": "15s" });
    let start = service.action("service.start", json!({ "ready": ready }));
    let (context, mut notes) = service.0.context_with_notes("1", LONG);
    let (effect, ()) = tokio::join!(start.act(&context), async {
        notes.recv().await.unwrap();
        let message = notes.recv().await.unwrap().note;
        assert!(message.contains("manager is ") && !message.contains("director"), "{message}");
        service.0.file("up-manager", "");
    });
    effect.unwrap();
    let running = service.action("service.running", json!({ "ready": { "services": ["director", "manager"] } }));
    assert!(matches!(running.observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    std::fs::remove_file(service.0.path("up-director")).unwrap();
    assert_eq!(code(&running.act(&context).await.unwrap_err()), "BTN-0507");
}

#[tokio::test]
async fn service_check_waits_for_readiness_only_if_timeout_is_set() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    let probe = json!({ "command": { "argv": ["/usr/bin/test", "-e", service.0.path("ready")] } });
    let check = |within: Value| {
        let mut ready = json!({ "probe": probe });
        ready.as_object_mut().unwrap().extend(within.as_object().unwrap().clone());
        service.action("service.running", json!({ "ready": ready }))
    };
    let long_timeout = check(json!({ "within": "15s" }));
    assert_eq!(code(&long_timeout.act(&context).await.unwrap_err()), "BTN-0507", "the service is not running");
    service.action("service.start", json!({})).act(&context).await.unwrap();
    assert_eq!(code(&check(json!({})).act(&context).await.unwrap_err()), "BTN-0507");
    assert_eq!(code(&check(json!({ "within": "50ms" })).act(&context).await.unwrap_err()), "BTN-0505");
    let (context, mut notes) = service.0.context_with_notes("2", LONG);
    let (effect, ()) = tokio::join!(long_timeout.act(&context), async {
        assert!(notes.recv().await.unwrap().note.contains("not ready yet"));
        service.0.file("ready", "");
    });
    effect.unwrap();
}

/// Regression test: the readiness probe was repeated after it had passed. On a busy machine, a VMware Horizon endpoint
/// returned 200 and then 503, and the second response failed the runbook.
#[tokio::test]
async fn readiness_probe_is_not_repeated_after_success() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    service.action("service.start", json!({})).act(&context).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move {
        let mut status_line = "200 OK";
        loop {
            let (mut caller, _) = listener.accept().await.unwrap();
            let _ = caller.read(&mut [0; 1024]).await;
            let text = format!("HTTP/1.1 {status_line}\r\nContent-Length: 0\r\n\r\n");
            let _ = caller.write_all(text.as_bytes()).await;
            status_line = "503 Busy";
        }
    });
    let ready = json!({ "probe": { "http": { "url": format!("http://127.0.0.1:{port}/") } }, "within": "15s" });
    let check = service.action("service.running", json!({ "ready": ready }));
    assert_eq!(check.act(&context).await.expect("the first probe succeeded").changed, Some(false));
    server.abort();
}

#[tokio::test]
async fn service_restart_is_not_idempotent() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    service.action("service.start", json!({})).act(&context).await.unwrap();
    let before = std::fs::read_to_string(service.0.path("pid")).unwrap();
    let restart = service.action("service.restart", json!({}));
    assert!(!restart.repeatable());
    assert!(matches!(restart.observe(&context).await.unwrap(), DryRunObservation::CannotTell { .. }));
    restart.act(&context).await.unwrap();
    assert_ne!(std::fs::read_to_string(service.0.path("pid")).unwrap(), before);
}

#[tokio::test]
async fn service_restart_waits_for_readiness() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    service.action("service.start", json!({})).act(&context).await.unwrap();
    let probe = json!({ "command": { "argv": ["/usr/bin/test", "-e", service.0.path("ready")] } });
    let restart = service.action("service.restart", json!({ "ready": { "probe": probe, "within": "300ms" } }));
    assert_eq!(code(&restart.act(&context).await.unwrap_err()), "BTN-0505");
    service.0.file("ready", "");
    restart.act(&context).await.unwrap();
    assert_eq!((service.call_count("start"), service.call_count("stop")), (3, 2));
}

#[tokio::test]
async fn tcp_and_http_probes_determine_service_readiness() {
    let service = SysvServiceFixture::long_running();
    let context = service.0.context("1", LONG);
    service.action("service.start", json!({})).act(&context).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let server = tokio::spawn(async move {
        loop {
            let (mut caller, _) = listener.accept().await.unwrap();
            // The TCP probe disconnects without sending a request.
            let _ = caller.read(&mut [0; 1024]).await;
            let _ = caller.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await;
        }
    });
    let probes = [
        json!({ "tcp": { "host": "127.0.0.1", "port": port } }),
        json!({ "http": { "url": format!("http://127.0.0.1:{port}/") } }),
    ];
    let checks = probes.map(|probe| service.action("service.running", json!({ "ready": { "probe": probe } })));
    for check in &checks {
        check.act(&context).await.unwrap();
    }
    server.abort();
    assert!(server.await.unwrap_err().is_cancelled());
    for check in &checks {
        assert_eq!(code(&check.act(&context).await.unwrap_err()), "BTN-0507");
    }
}

#[tokio::test]
async fn custom_service_commands_run_with_configured_environment_and_directory() {
    let fixture = ActionTestFixture::new();
    let given = |script: &str| json!({ "argv": ["/bin/sh", "-c", script], "environment": { "UP": "up" }, "directory": fixture.path("") });
    let commands = json!({ "commands": {
        "start": given("echo start >> asked; : > $UP"), "stop": given("echo stop >> asked; rm $UP"), "status": given("[ -e $UP ] || exit 3"),
    } });
    let context = fixture.context("1", LONG);
    for name in ["service.start", "service.running", "service.stop", "service.stopped"] {
        let done = action(name, json!({ "name": "pom", "manager": commands })).act(&context).await;
        assert!(done.is_ok(), "{name}: {done:?}");
    }
    assert_eq!(std::fs::read_to_string(fixture.path("asked")).unwrap(), "start\nstop\n");
}

/// Needs a host that runs systemd: `BATON_TEST_SYSTEMD_UNIT=cron cargo nextest run --run-ignored all systemd`.
#[tokio::test]
#[ignore = "needs a host that runs systemd, and a unit that may be stopped"]
async fn systemd_unit_can_be_stopped_and_started() {
    let unit = std::env::var("BATON_TEST_SYSTEMD_UNIT").expect("the name of a unit that may be stopped");
    let fixture = ActionTestFixture::new();
    let context = fixture.context("1", Duration::from_secs(60));
    let of = |name: &str| action(name, json!({ "name": unit, "manager": "systemd" }));
    for (act, check) in [("service.stop", "service.stopped"), ("service.start", "service.running")] {
        of(act).act(&context).await.unwrap();
        of(check).act(&context).await.unwrap();
        assert!(matches!(of(act).observe(&context).await.unwrap(), DryRunObservation::InPlace { .. }));
    }
    let absent = action("service.stop", json!({ "name": "no-such-unit-here", "manager": "systemd" }));
    assert_eq!(absent.observe(&context).await.unwrap_err().code, "BTN-0502");
}
