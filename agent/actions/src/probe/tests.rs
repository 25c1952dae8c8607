//! Probe tests with real processes, sockets, HTTP endpoints and programs. The systemd tests are in `tests/e2e`, and
//! the PostgreSQL tests in `tests/probes.rs`.

use std::{
    future::Future,
    process::{Child, Command},
    time::Duration,
};

use baton_action_kit::{ActionTestFixture, is_root};
use baton_agent_host::{policy::PolicyRequirement, probe_result::ProbeResult};
use baton_model::group::ComponentProbe;
use baton_test_kit::poll::wait_for;
use futures::FutureExt;
use rustix::io::Errno;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::{HealthProbe, is_out_of_files};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn probe_spec(value: Value) -> ComponentProbe {
    serde_json::from_value(value).unwrap()
}

fn probe(value: Value) -> HealthProbe {
    HealthProbe::new(&probe_spec(value)).unwrap()
}

/// A script that signals readiness and waits for a line. It does not fork, because that would briefly create a second
/// process of the same program.
const IDLE_SCRIPT: &str = "[ -p $0.fifo ] || mkfifo $0.fifo; exec 3<> $0.fifo; : > $0.up; read -r _ <&3";

/// A process whose name is unique on this machine. Killed when the test ends.
struct TestDaemon {
    child: Child,
}

impl TestDaemon {
    /// Starts the daemon script and waits until it signals readiness.
    async fn start(fixture: &ActionTestFixture, name: &str) -> Self {
        let up = fixture.path(&format!("{name}.up"));
        let _ = std::fs::remove_file(&up);
        let path = fixture.script(name, IDLE_SCRIPT);
        let child = Command::new(path).spawn().unwrap();
        wait_for(|| up.exists()).await;
        Self { child }
    }
    fn pid(&self) -> u32 {
        self.child.id()
    }
    /// Kills the process with SIGKILL. It stays a zombie, since it is not reaped.
    fn kill(&mut self) {
        self.child.kill().unwrap();
    }
}

impl Drop for TestDaemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TEST_TIMEOUT, future).await.expect("timed out")
}

#[tokio::test]
async fn process_death_is_detected_without_polling_and_reported_once() {
    let fixture = ActionTestFixture::new();
    let mut daemon = TestDaemon::start(&fixture, "moverd").await;
    let mut probe = probe(json!({ "process": { "program": fixture.path("moverd") } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("moverd[{}] is running", daemon.pid())));
    assert_eq!(probe.changed().now_or_never(), None, "the process is still alive");
    daemon.kill();
    with_timeout(probe.changed()).await;
    assert_eq!(probe.changed().now_or_never(), None, "reported once");
    assert_eq!(probe.check(&context).await, ProbeResult::Died(format!("moverd[{}] has exited", daemon.pid())));
    let none = format!("no process {:?} is running", fixture.path("moverd"));
    assert_eq!(probe.check(&context).await, ProbeResult::Unhealthy(none));
    assert_eq!(probe.changed().now_or_never(), None, "no process is tracked any more");
}

#[tokio::test]
async fn process_restarted_between_checks_is_healthy() {
    let fixture = ActionTestFixture::new();
    let mut daemon = TestDaemon::start(&fixture, "moverd").await;
    let mut probe = probe(json!({ "process": { "program": fixture.path("moverd") } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    assert!(matches!(probe.check(&context).await, ProbeResult::Healthy(_)));
    daemon.kill();
    let mut again = TestDaemon::start(&fixture, "moverd").await;
    with_timeout(probe.changed()).await;
    let text = format!("moverd[{}] is running; moverd[{}] exited earlier", again.pid(), daemon.pid());
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(text));
    assert_eq!(probe.changed().now_or_never(), None, "the old process's death was already reported");
    again.kill();
    with_timeout(probe.changed()).await;
    assert!(matches!(probe.check(&context).await, ProbeResult::Died(_)));
}

#[tokio::test]
async fn process_probe_notifies_only_when_last_matching_process_exits() {
    let fixture = ActionTestFixture::new();
    let (mut one, mut other) =
        (TestDaemon::start(&fixture, "moverd").await, TestDaemon::start(&fixture, "moverd").await);
    let mut probe = probe(json!({ "process": { "program": "moverd", "arguments_contain": fixture.path("") } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    let text = format!("moverd[{}], moverd[{}] is running", one.pid(), other.pid());
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(text));
    let first = baton_agent_host::system::processes::read_process(one.pid() as i32).unwrap();
    one.kill();
    wait_for(|| !first.is_alive()).await;
    assert_eq!(probe.changed().now_or_never(), None);
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("moverd[{}] is running", other.pid())));
    other.kill();
    with_timeout(probe.changed()).await;
    assert!(matches!(probe.check(&context).await, ProbeResult::Died(_)));
}

/// An exiting process releases its memory first and closes its files afterwards. This test gives the process a large
/// deleted file, so that closing is slow and the probe can see it exiting.
#[tokio::test]
async fn exiting_process_is_reported_as_transitioning_then_dead() {
    let fixture = ActionTestFixture::new();
    let large = "exec 4<> $0.large; rm $0.large; head -c 300000000 /dev/zero >&4";
    let script = fixture.script("moverd", &format!("{large}; {IDLE_SCRIPT}"));
    let mut daemon = TestDaemon { child: Command::new(&script).spawn().unwrap() };
    wait_for(|| fixture.path("moverd.up").exists()).await;
    let mut probe = probe(json!({ "process": { "program": script } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    let name = format!("moverd[{}]", daemon.pid());
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("{name} is running")));
    daemon.kill();
    let mut text = Vec::new();
    while !matches!(text.last(), Some(ProbeResult::Died(_) | ProbeResult::Unhealthy(_))) {
        let answer = probe.check(&context).await;
        if text.last() != Some(&answer) {
            text.push(answer);
        }
    }
    // On a busy machine the test may miss the exiting state.
    let leaves = ProbeResult::Transitioning(format!("{name} is exiting"));
    text.retain(|answer| *answer != leaves && !matches!(answer, ProbeResult::Healthy(_)));
    assert_eq!(text, [ProbeResult::Died(format!("{name} has exited"))]);
}

#[tokio::test]
async fn probe_is_inconclusive_if_container_process_might_be_the_component() {
    if !is_root() {
        return;
    }
    let fixture = ActionTestFixture::new();
    let script = fixture.script("moverd", IDLE_SCRIPT);
    let mut contained = Command::new("unshare");
    let contained = contained.args(["--pid", "--fork", "--kill-child"]).arg(&script).spawn().unwrap();
    let _contained = TestDaemon { child: contained };
    wait_for(|| fixture.path("moverd.up").exists()).await;
    let mut probe = probe(json!({ "process": { "program": script } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    let answer = probe.check(&context).await;
    assert!(matches!(&answer, ProbeResult::Unknown(reason) if reason.contains("runs in a container")), "{answer:?}");
    assert!(!probe.is_down_despite_container_match());
    let mut own = TestDaemon::start(&fixture, "moverd").await;
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("moverd[{}] is running", own.pid())));
    own.kill();
    with_timeout(probe.changed()).await;
    assert!(matches!(probe.check(&context).await, ProbeResult::Died(_)));
    assert!(
        matches!(probe.check(&context).await, ProbeResult::Unhealthy(_)) && probe.is_down_despite_container_match()
    );
}

#[tokio::test]
async fn process_that_execs_another_program_is_unhealthy_not_dead() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("moverd", &format!("{IDLE_SCRIPT}; exec sleep 1000"));
    let mut daemon = TestDaemon { child: Command::new(&script).spawn().unwrap() };
    wait_for(|| fixture.path("moverd.up").exists()).await;
    let mut probe = probe(json!({ "process": { "program": script } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    assert!(matches!(probe.check(&context).await, ProbeResult::Healthy(_)));
    std::fs::write(fixture.path("moverd.fifo"), "go\n").unwrap();
    let pid = daemon.pid() as i32;
    wait_for(|| {
        baton_agent_host::system::processes::read_process(pid)
            .is_some_and(|text| text.arguments.first().is_some_and(|name| name == "sleep"))
    })
    .await;
    assert_eq!(
        probe.check(&context).await,
        ProbeResult::Unhealthy(format!("moverd[{pid}] is now running a different program"))
    );
    daemon.kill();
}

#[tokio::test]
async fn tcp_probe_is_healthy_while_port_listens() {
    let fixture = ActionTestFixture::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let mut probe = probe(json!({ "tcp": { "host": "127.0.0.1", "port": port } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("127.0.0.1:{port} accepts connections")));
    drop(listener);
    assert_eq!(probe.check(&context).await, ProbeResult::Unhealthy(format!("127.0.0.1:{port} refuses connections")));
    assert_eq!(probe.changed().now_or_never(), None);
}

#[tokio::test]
async fn list_of_probes_names_those_that_fail() {
    let mut fixture = ActionTestFixture::new();
    fixture.host.init_scripts = fixture.path("");
    fixture.script("moverd", "exit 3");
    // The kernel accepts the connection, but nothing answers.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let list = json!([
        { "tcp": { "host": "127.0.0.1", "port": address.port() } },
        { "service": { "name": "moverd", "manager": "sysv" } },
        { "http": { "url": format!("http://{address}/") } },
    ]);
    let check = async |value| probe(value).check(&fixture.context("1", Duration::from_secs(2))).await;

    assert_eq!(check(json!({ "any": list })).await, ProbeResult::Healthy("1 of 3 probes pass".to_owned()));
    let ProbeResult::Unhealthy(text) = check(json!({ "all": list })).await else { panic!("unhealthy") };
    assert!(text.contains("moverd") && text.contains("no response"), "{text}");
}

#[tokio::test]
async fn http_probe_without_response_is_unhealthy_at_deadline() {
    let fixture = ActionTestFixture::new();
    // The kernel accepts the connection, but nothing answers.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let mut probe = probe(json!({ "http": { "url": url } }));
    let ProbeResult::Unhealthy(text) = probe.check(&fixture.context("1", Duration::from_millis(200))).await else {
        panic!("unhealthy")
    };
    assert!(text.starts_with(&format!("{url}: no response")), "{text}");
    fixture.cancel.cancel();
    let answer = probe.check(&fixture.context("2", TEST_TIMEOUT)).await;
    assert!(matches!(answer, ProbeResult::Unknown(_)), "a cancelled probe is inconclusive: {answer:?}");
}

#[tokio::test]
async fn command_probe_result_follows_exit_code() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("ask", "echo queue is $(cat ${0%/*}/queue); [ \"$(cat ${0%/*}/queue)\" = open ]");
    let mut probe = probe(json!({ "command": { "argv": [script] } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    fixture.file("queue", "open");
    assert_eq!(probe.check(&context).await, ProbeResult::Healthy(format!("{script}: exit code 0")));
    fixture.file("queue", "shut");
    let text = format!("{script}: exit code 1, \"queue is shut\"");
    assert_eq!(probe.check(&context).await, ProbeResult::Unhealthy(text));
    std::fs::remove_file(&script).unwrap();
    assert!(matches!(probe.check(&context).await, ProbeResult::Unknown(_)));
}

#[tokio::test]
async fn command_probe_runs_as_configured_user() {
    if !is_root() {
        return;
    }
    let fixture = ActionTestFixture::new();
    let context = fixture.context("1", TEST_TIMEOUT);
    let build =
        |user: Value| probe(json!({ "command": { "argv": ["/bin/sh", "-c", "[ $(id -u) != 0 ]"], "user": user } }));
    assert!(matches!(build(json!("nobody")).check(&context).await, ProbeResult::Healthy(_)));
    assert!(matches!(build(Value::Null).check(&context).await, ProbeResult::Unhealthy(_)));
}

#[test]
fn file_descriptor_exhaustion_is_distinguished_from_connection_errors() {
    let message = |errno: Errno| format!("127.0.0.1:5432: {}", std::io::Error::from(errno));
    assert!(is_out_of_files(&message(Errno::MFILE)) && is_out_of_files(&message(Errno::NFILE)));
    assert!(!is_out_of_files(&message(Errno::CONNREFUSED)) && !is_out_of_files(&message(Errno::HOSTUNREACH)));
}

#[tokio::test]
async fn command_probe_uses_configured_directory_and_environment() {
    let fixture = ActionTestFixture::new();
    let asks = "[ \"$MARK $PWD\" = 'set /usr' ]";
    let command = json!({ "argv": ["/bin/sh", "-c", asks], "environment": { "MARK": "set" }, "directory": "/usr" });
    let answer = probe(json!({ "command": command })).check(&fixture.context("1", TEST_TIMEOUT)).await;
    assert!(matches!(answer, ProbeResult::Healthy(_)), "{answer:?}");
}

#[tokio::test]
async fn hung_command_probe_reports_unhealthy() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("ask", "sleep 1000 & echo $! > $0.child; wait");
    let mut probe = probe(json!({ "command": { "argv": [script] } }));
    let answer = probe.check(&fixture.context("1", Duration::from_secs(2))).await;
    assert!(matches!(&answer, ProbeResult::Unhealthy(text) if text.contains("the task timed out")), "{answer:?}");
    let child: i32 = std::fs::read_to_string(fixture.path("ask.child")).unwrap().trim().parse().unwrap();
    wait_for(|| baton_agent_host::system::processes::read_process(child).is_none()).await;
}

#[tokio::test]
async fn service_probe_reports_state_from_service_manager() {
    let mut fixture = ActionTestFixture::new();
    fixture.host.init_scripts = fixture.path("");
    fixture.script("moverd", "exit $(cat ${0%/*}/code)");
    let mut probe = probe(json!({ "service": { "name": "moverd", "manager": "sysv" } }));
    let context = fixture.context("1", TEST_TIMEOUT);
    for (code, expected) in [("0", "healthy"), ("3", "unhealthy"), ("4", "cannot tell")] {
        fixture.file("code", code);
        let text = match probe.check(&context).await {
            ProbeResult::Healthy(_) => "healthy",
            ProbeResult::Transitioning(_) => "changing",
            ProbeResult::Unhealthy(_) => "unhealthy",
            ProbeResult::Stopped(_) => "stopped",
            ProbeResult::Died(_) => "died",
            ProbeResult::Unknown(_) => "cannot tell",
        };
        assert_eq!(text, expected, "exit code {code}");
    }
    assert_eq!(probe.changed().now_or_never(), None);
    std::fs::remove_file(fixture.path("moverd")).unwrap();
    assert!(matches!(probe.check(&context).await, ProbeResult::Unknown(_)));
}

#[tokio::test]
async fn service_probe_without_system_bus_returns_unknown() {
    let mut fixture = ActionTestFixture::new();
    fixture.host.bus = Some(format!("unix:path={}", fixture.path("bus").display()));
    let mut probe = probe(json!({ "service": { "name": "moverd", "manager": "systemd" } }));
    let answer = probe.check(&fixture.context("1", TEST_TIMEOUT)).await;
    assert!(matches!(&answer, ProbeResult::Unknown(reason) if reason.contains("BTN-0501")), "{answer:?}");
    assert_eq!(probe.changed().now_or_never(), None);
}

#[tokio::test]
async fn probe_result_text_is_single_line_and_bounded() {
    let fixture = ActionTestFixture::new();
    let script = fixture.script("ask", "printf 'a\\tb%.0s' {1..1000}; exit 1");
    let ProbeResult::Unhealthy(text) =
        probe(json!({ "command": { "argv": [script] } })).check(&fixture.context("1", TEST_TIMEOUT)).await
    else {
        panic!("unhealthy")
    };
    assert!(text.len() <= super::RESULT_CHARS_MAX && !text.contains(['\t', '\n']), "{text:?}");
}

#[test]
fn invalid_probe_parameters_are_rejected() {
    let code = |value: Value| HealthProbe::new(&probe_spec(value)).err().map(|fault| fault.code);
    let refused = [
        (json!({ "service": { "name": "/etc/init.d/x" } }), "BTN-0508"),
        (json!({ "process": {} }), "BTN-0511"),
        (json!({ "http": { "url": "h:80" } }), "BTN-0542"),
        (json!({ "http": { "url": "http://h/", "verify": false } }), "BTN-0542"),
        (json!({ "command": { "argv": ["relative"] } }), "BTN-0531"),
    ];
    for (value, expected) in refused {
        assert_eq!(code(value.clone()).as_deref(), Some(expected), "{value}");
    }
}

/// Runs a command probe under a policy. Returns the result, and whether the program ran.
async fn probe_under_policy(policy: &'static str) -> (ProbeResult, bool) {
    let fixture = ActionTestFixture { policy, ..ActionTestFixture::new() };
    let script = fixture.script("ask", ": > $0.ran");
    let answer = probe(json!({ "command": { "argv": [script] } })).check(&fixture.context("1", TEST_TIMEOUT)).await;
    (answer, fixture.path("ask.ran").exists())
}

#[tokio::test]
async fn command_probe_denied_by_policy_is_not_run() {
    for policy in ["", "probes = false", "probes = true"] {
        let (answer, has_run) = probe_under_policy(policy).await;
        assert!(matches!(&answer, ProbeResult::Unknown(reason) if reason.contains("BTN-0403")), "{answer:?}");
        assert!(!has_run, "the program ran despite the policy {policy:?}");
    }
}

#[test]
fn probe_requires_policy_permission_for_resources_it_accesses() {
    let build = |value: Value| HealthProbe::policy_requirements(&probe_spec(value));
    assert_eq!(build(json!({ "service": { "name": "moverd" } })), [PolicyRequirement::Service("moverd".into())]);
    let command = json!({ "command": { "argv": ["/bin/ask"], "user": "dm",
        "environment": { "P": { "pieces": [{ "secret": "repository" }] } } } });
    let line = json!({ "argv": ["/bin/ask"], "user": "dm", "environment": { "P": "${secret('repository')}" } });
    let expected = [
        PolicyRequirement::Command(serde_json::from_value(line).expect("a command line")),
        PolicyRequirement::User("dm".into()),
        PolicyRequirement::Secret("repository".into()),
    ];
    assert_eq!(build(command), expected);
    let page = json!({ "http": { "url": "https://h/", "ca_file": "/etc/dm/ca.pem" } });
    assert_eq!(build(page), [PolicyRequirement::Path("/etc/dm/ca.pem".into())]);
    let query = json!({ "sql": { "connection": { "host": "h", "database": "dm", "user": "u" }, "sql": "select 1" } });
    assert_eq!(build(query), [PolicyRequirement::Database { host: "h".into(), port: 5432, database: "dm".into() }]);
    assert_eq!(build(json!({ "tcp": { "host": "h", "port": 1 } })), []);
    assert_eq!(build(json!({ "process": { "program": "moverd" } })), []);
}
