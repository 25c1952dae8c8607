//! Tests `service.*` actions on a real systemd, with typical packaged units: wrappers, generated units for init
//! scripts, and units that exit immediately.

use std::{fs, os::unix::fs::PermissionsExt as _};

use baton_agent::{
    action::{ActionFailure, HostAction},
    system::{
        HostServiceEnvironment,
        services::{
            self, ManagedServiceState, ServiceManager as _, scripts::SysvServiceManager, systemd::SystemdManager,
        },
    },
};
use baton_model::{
    action::{Action, service::ServiceManagerSpec},
    ids::{StepId, TaskId},
    outcome::DryRunObservation,
};
use serde_json::json;
use tokio::time::timeout;

use super::{
    TARGET,
    host::{LONG, VirtualHost, context_on, eventually},
};

fn service(verb: &str, name: &str) -> Box<dyn HostAction> {
    let action = Action::parse(&format!("service.{verb}"), &json!({ "name": name, "manager": "systemd" }));
    baton_agent::bind(&action.expect("an action")).expect("valid parameters")
}

/// Performs the action. Returns its summary or its fault.
async fn act(host: &VirtualHost, verb: &str, name: &str) -> Result<String, String> {
    match service(verb, name).act(&host.context()).await {
        Ok(effect) => Ok(effect.summary.to_string()),
        Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault.to_string()),
    }
}

/// Boots a host with these units. Waits for the system bus, which may respond shortly after its socket appears.
pub async fn boot(units: &[(&str, &str)]) -> Option<VirtualHost> {
    let mut units = units.to_vec();
    units.push(TARGET);
    let host = VirtualHost::boot(&units).await?;
    let check = service("stopped", "trial.target");
    eventually("systemd answers", async || check.observe(&host.context()).await.is_ok()).await;
    Some(host)
}

/// The test's units imitate Debian's `postgresql.service` wrapper and its `postgresql@15-main.service` instance.
#[tokio::test]
async fn systemd_wrapper_unit_reports_status_of_its_server_unit() {
    let wrapper = "[Unit]\nWants=db-main.service\n[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=on\n";
    let server = "[Unit]\nPartOf=db.service\nBefore=db.service\n[Service]\nExecStart=/bin/sleep infinity\n\
        ExecStop=/bin/sh -c ': > /run/stopping; until test -e /run/allowed; do sleep 0.05; done'\n";
    let Some(host) = boot(&[("db.service", wrapper), ("db-main.service", server)]).await else { return };

    act(&host, "start", "db").await.expect("started");
    act(&host, "running", "db").await.expect("its server runs");
    fs::write(host.path("/run/allowed"), "").expect("written");
    host.systemctl(&["kill", "-s", "KILL", "db-main"]).await;
    eventually("a dead server is seen", async || act(&host, "running", "db").await.is_err()).await;
    fs::remove_file(host.path("/run/allowed")).expect("removed");
    assert!(matches!(
        service("start", "db").observe(&host.context()).await.expect("seen"),
        DryRunObservation::Differs { change } if change.contains("db-main.service is failed")
    ));
    act(&host, "start", "db").await.expect("started although the wrapper was active");
    act(&host, "running", "db").await.expect("its server runs again");

    let _ = fs::remove_file(host.path("/run/stopping"));
    let stop = act(&host, "stop", "db");
    let watch = async {
        eventually("the server stops", async || host.path("/run/stopping").exists()).await;
        let failure = act(&host, "stopped", "db").await.expect_err("it is on its way down");
        assert!(failure.contains("db-main.service is deactivating"), "{failure}");
        fs::write(host.path("/run/allowed"), "").expect("written");
    };
    let (stopped, ()) =
        timeout(LONG, futures::future::join(stop, watch)).await.expect("the stop ends before the timeout");
    stopped.expect("stopped");
    act(&host, "stopped", "db").await.expect("both have ended");

    // Start the server unit without its wrapper unit, as happens at boot.
    host.systemctl(&["start", "db-main"]).await;
    act(&host, "stopped", "db").await.expect_err("its server runs");
    act(&host, "stop", "db").await.expect("stopped");
    act(&host, "stopped", "db").await.expect("both have ended");
}

/// Operators mask a unit to keep it from starting at boot. A server that is already running keeps running.
#[tokio::test]
async fn masked_wrapper_unit_is_reported_running_while_its_server_runs() {
    let wrapper = "[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=yes\n";
    let server = "[Unit]\nPartOf=db.service\n[Service]\nExecStart=/bin/sleep infinity\n";
    let Some(host) = boot(&[("db.service", wrapper), ("db-main.service", server)]).await else { return };
    host.systemctl(&["start", "db", "db-main"]).await;
    // systemd treats an empty unit file as a masked unit.
    fs::write(host.path("/etc/systemd/system/db.service"), "").expect("written");
    host.systemctl(&["daemon-reload"]).await;
    act(&host, "running", "db").await.expect("its server runs");
    act(&host, "stopped", "db").await.expect_err("its server runs");
    act(&host, "stop", "db").await.expect("stopped");
    act(&host, "stopped", "db-main").await.expect("it was stopped too");
    host.systemctl(&["start", "db-main"]).await;
    act(&host, "stopped", "db").await.expect_err("its server runs again");
}

/// Two groups each have their own database server on the host. One group names a Debian-style wrapper unit as its
/// service, and that unit covers both servers.
#[tokio::test]
async fn stopping_wrapper_unit_does_not_stop_server_of_another_group() {
    let wrapper =
        "[Unit]\nWants=db@a.service db@b.service\n[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=on\n";
    let server = "[Unit]\nPartOf=db.service\n[Service]\nExecStart=/bin/sleep infinity\n";
    let units = [("db.service", wrapper), ("db@.service", server)];
    let Some(host) = boot(&units).await else { return };
    act(&host, "start", "db").await.expect("both are started");
    let context = host.context_with_other_units(&["db@b"]);
    let (stop, systemd) =
        (service("stop", "db"), SystemdManager::connect(Some(&host.address())).await.expect("it answers"));
    let startups = systemd.startups("db", &context).await.expect("the startup information");
    assert_eq!(startups.iter().map(|startup| startup.unit.as_str()).collect::<Vec<_>>(), ["db@a.service"]);
    assert!(matches!(stop.observe(&context).await.expect("seen"), DryRunObservation::Differs { .. }));
    stop.act(&context).await.expect("it stops");
    assert!(matches!(stop.observe(&context).await.expect("seen"), DryRunObservation::InPlace { .. }));
    act(&host, "stopped", "db@a").await.expect("it was stopped");
    act(&host, "running", "db@b").await.expect("it is another group's");
    host.systemctl(&["start", "db@a"]).await;
    systemd.kill("db", &context).await.expect("killed");
    eventually("the killed server stops", async || act(&host, "stopped", "db@a").await.is_ok()).await;
    act(&host, "running", "db@b").await.expect("it is another group's");
}

/// The fencing supervisor kills a systemd target's units when they do not stop in time. systemd must not restart them.
#[tokio::test]
async fn killing_systemd_target_kills_its_member_units() {
    let server = "[Unit]\nPartOf=db.target\n[Service]\nExecStart=/bin/sleep infinity\nRestart=always\nRestartSec=1h\n";
    let units = [("db.target", "[Unit]\nWants=db-main.service\n"), ("db-main.service", server)];
    let Some(host) = boot(&units).await else { return };
    act(&host, "start", "db.target").await.expect("started");
    act(&host, "running", "db.target").await.expect("its server runs");
    let context = host.context();
    let systemd = services::manager(&ServiceManagerSpec::Systemd, &context).await.expect("it answers");
    systemd.kill("db.target", &context).await.expect("killed");
    eventually("the killed server stops", async || act(&host, "stopped", "db.target").await.is_ok()).await;
}

#[tokio::test]
async fn agent_detects_units_started_through_bindsto_or_upholds() {
    const LASTS: &str = "[Service]\nExecStart=/bin/sleep infinity\n";
    let keeper = format!("[Unit]\nBindsTo=bound.service\nUpholds=upheld.service\n{LASTS}");
    let wrapper = "[Unit]\nUpholds=db-main.service\n[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=on\n";
    let server = format!("[Unit]\nPartOf=db.service\nConditionPathExists=/nowhere\n{LASTS}");
    let units = [
        ("keeper.service", keeper.as_str()),
        ("bound.service", LASTS),
        ("upheld.service", LASTS),
        ("db.service", wrapper),
        ("db-main.service", server.as_str()),
    ];
    let Some(host) = boot(&units).await else { return };
    host.systemctl(&["start", "keeper"]).await;
    let systemd = SystemdManager::connect(Some(&host.address())).await.expect("it answers");
    for unit in ["bound", "upheld"] {
        let startups = systemd.startups(unit, &host.context()).await.expect("the startup information");
        let started_by: Vec<&String> = startups.iter().flat_map(|startup| &startup.started_by).collect();
        assert_eq!(started_by, ["keeper.service"], "{unit}");
    }
    let failure = act(&host, "start", "db").await.expect_err("its server does not run");
    assert!(failure.contains("db-main") && failure.contains("a start condition of the unit"), "{failure}");
}

/// The test includes a failed `helper` unit, which must not affect the status of the `db` service. The helper declares
/// `PartOf=db.service`, but `db` never starts it.
#[tokio::test]
async fn systemd_oneshot_unit_counts_as_running_while_its_child_lives() {
    let server = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/sh -c 'sleep infinity &'\n";
    let helper = "[Unit]\nPartOf=db.service\n[Service]\nType=oneshot\nExecStart=/bin/false\n";
    let Some(host) = boot(&[("db.service", server), ("helper.service", helper)]).await else { return };
    // Make the helper unit fail, because systemd keeps a failed unit loaded. It would unload a unit that had merely
    // stopped.
    assert!(!host.try_systemctl(&["start", "helper"]).await);
    act(&host, "start", "db").await.expect("started");
    act(&host, "running", "db").await.expect("its server runs");
    act(&host, "stopped", "db").await.expect_err("its server runs");
    host.systemctl(&["kill", "-s", "KILL", "db"]).await;
    eventually("a dead server is seen", async || act(&host, "running", "db").await.is_err()).await;
    let failure = act(&host, "running", "db").await.expect_err("it has no process any more");
    assert!(failure.contains("has no running process"), "{failure}");
    act(&host, "stop", "db").await.expect("stopped");
    act(&host, "stopped", "db").await.expect("it is down");
}

/// The systemd unit generated for an init script stays active after the daemon has died, so starting the unit does
/// nothing.
#[tokio::test]
async fn dead_init_script_daemon_is_detected_and_restarted() {
    let directory = tempfile::tempdir().expect("a directory");
    let scripts = directory.path().join("init.d");
    fs::create_dir(&scripts).expect("made");
    let script = scripts.join("pomd");
    let status = "test -e ${0%/*}/runs || { echo 'ERROR: POM is offline' >&2; exit 1; }";
    fs::write(&script, format!("#!/bin/sh\n{status}\n")).expect("written");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
    let unit = format!(
        "[Unit]\nSourcePath={}\n[Service]\nType=forking\nGuessMainPID=no\nRemainAfterExit=yes\nKillMode=process\n\
         ExecStart=/bin/sh -c 'sleep infinity & echo >> /run/starts'\nExecStop=/bin/true\n",
        script.display()
    );
    let Some(host) = boot(&[("pomd.service", unit.as_str())]).await else { return };
    act(&host, "start", "pomd").await.expect("started");
    act(&host, "running", "pomd").await.expect("systemd sees its process");
    host.systemctl(&["kill", "-s", "KILL", "pomd"]).await;
    eventually("a dead daemon is seen", async || act(&host, "running", "pomd").await.is_err()).await;
    act(&host, "start", "pomd").await.expect("started again");
    assert_eq!(fs::read_to_string(host.path("/run/starts")).expect("read").lines().count(), 2);

    // Simulate a daemon that runs outside the unit's control group. systemd cannot see it, so the agent must rely on
    // the init script's status.
    host.systemctl(&["kill", "-s", "KILL", "pomd"]).await;
    fs::write(scripts.join("runs"), "").expect("written");
    act(&host, "running", "pomd").await.expect("its script says so");
}

/// The agent may be unable to tell whether such a service is running. Many init scripts have no `status` command, and
/// their daemons may leave the systemd unit's control group.
#[tokio::test]
async fn active_unit_is_started_anyway_if_init_script_cannot_report_status() {
    let directory = tempfile::tempdir().expect("a directory");
    let scripts = directory.path().join("init.d");
    fs::create_dir(&scripts).expect("made");
    let unit = |name: &str, status: &str| {
        let script = scripts.join(name);
        fs::write(&script, format!("#!/bin/sh\n{status}\n")).expect("written");
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
        format!(
            "[Unit]\nSourcePath={}\n[Service]\nType=forking\nGuessMainPID=no\nRemainAfterExit=yes\nKillMode=process\n\
             ExecStart=/bin/sh -c 'echo >> /run/starts-{name}'\nExecStop=/bin/true\n",
            script.display()
        )
    };
    let lost = "test $1 = start && echo >> ${0%/*}/asked && exit; echo \"Usage: $0 start\"; exit 1";
    let (content, lost) = (unit("content", "exit 0"), unit("lost", lost));
    let Some(host) = boot(&[("content.service", content.as_str()), ("lost.service", lost.as_str())]).await else {
        return;
    };
    for name in ["content", "lost"] {
        act(&host, "stopped", name).await.expect("it was never started");
        for _ in 0..2 {
            act(&host, "start", name).await.expect("it is up");
        }
        let starts = fs::read_to_string(host.path(&format!("/run/starts-{name}"))).expect("it was started");
        assert_eq!(starts.lines().count(), 1, "{name}: a service that may be running is not restarted");
        act(&host, "stop", name).await.expect("stopped");
        act(&host, "stopped", name).await.expect("it is down");
    }
    let asked = fs::read_to_string(scripts.join("asked")).expect("the init script was run directly");
    assert_eq!(asked.lines().count(), 1, "the second start, and no other");
}

/// Debian's init scripts exit with 0 and no output if their systemd unit is masked. That must not be read as "running".
#[tokio::test]
async fn masked_service_has_unknown_state_if_init_script_prints_nothing() {
    let scripts = tempfile::tempdir().expect("a directory");
    for name in ["masked", "other"] {
        let script = scripts.path().join(name);
        fs::write(&script, "#!/bin/sh\n").expect("written");
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("set");
    }
    // systemd treats an empty unit file as a masked unit.
    let Some(host) = boot(&[("masked.service", "")]).await else { return };
    let sysv = SysvServiceManager::new(scripts.path());
    let state = sysv.state("masked", &host.context()).await.expect("asked");
    assert!(matches!(&state, ManagedServiceState::Unknown(reason) if reason.contains("masked")), "{state:?}");
    let state = sysv.state("other", &host.context()).await.expect("asked");
    assert!(matches!(state, ManagedServiceState::Running(_)), "{state:?}");
}

#[tokio::test]
async fn failed_service_start_reports_reason_without_waiting() {
    let units = [
        // Use `Type=exec`, so that systemd's start job waits until the program has been executed, even on a busy
        // machine.
        ("dies.service", "[Service]\nType=exec\nExecStart=/bin/false\n"),
        (
            "limited.service",
            "[Unit]\nStartLimitBurst=1\nStartLimitIntervalSec=1h\n[Service]\nType=exec\nExecStart=/bin/false\n",
        ),
        ("unmet.service", "[Unit]\nConditionPathExists=/nowhere\n[Service]\nExecStart=/bin/sleep infinity\n"),
        ("unsure.service", "[Unit]\nAssertPathExists=/nowhere\n[Service]\nExecStart=/bin/sleep infinity\n"),
        ("work.service", "[Service]\nType=oneshot\nExecStart=/bin/true\n"),
        ("rules.service", "[Service]\nType=oneshot\nExecStart=/bin/true\nRemainAfterExit=yes\n"),
        ("lasts.service", "[Service]\nExecStart=/bin/sleep infinity\n"),
        // systemd treats an empty unit file as a masked unit.
        ("masked.service", ""),
    ];
    let Some(host) = boot(&units).await else { return };
    for (name, expected) in [
        ("dies", "exit-code"),
        ("unmet", "a start condition of the unit was not met"),
        ("unsure", "an assertion of the unit failed (AssertPathExists=/nowhere)"),
    ] {
        let failure = act(&host, "start", name).await.expect_err("it does not run");
        assert!(
            failure.contains(expected) && !failure.contains("in time") && !failure.contains("timed out"),
            "{name}: {failure}"
        );
    }
    act(&host, "start", "limited").await.expect_err("it does not run");
    let failure = act(&host, "start", "limited").await.expect_err("too often");
    assert!(failure.contains("systemctl reset-failed limited.service"), "{failure}");

    let done = act(&host, "start", "work").await.expect("the oneshot unit succeeds");
    assert!(done.contains("its commands completed successfully"), "{done}");
    let done = act(&host, "start", "rules").await.expect("the oneshot unit succeeds");
    assert!(done.contains("has no running process"), "{done}");
    act(&host, "running", "rules").await.expect_err("the unit has no process to check");

    // Start and then restart the service, to test two systemd jobs on the same D-Bus connection.
    act(&host, "start", "lasts").await.expect("started");
    act(&host, "restart", "lasts").await.expect("restarted");
    act(&host, "running", "lasts").await.expect("it runs");
    act(&host, "stop", "lasts").await.expect("stopped");
    let failure = act(&host, "start", "masked").await.expect_err("masked");
    assert!(failure.contains("masked") && failure.contains("unmask"), "{failure}");
}

#[tokio::test]
async fn service_stop_summary_mentions_sigkill_and_socket_activation() {
    let units = [
        (
            "stubborn.service",
            "[Service]\nExecStart=/bin/sh -c 'trap : TERM; while :; do sleep 0.1; done'\nTimeoutStopSec=1\n",
        ),
        ("cache.socket", "[Socket]\nListenStream=/run/cache.sock\n"),
        ("cache.service", "[Service]\nExecStart=/bin/sleep infinity\n"),
    ];
    let Some(host) = boot(&units).await else { return };
    act(&host, "start", "stubborn").await.expect("started");
    let stopped = act(&host, "stop", "stubborn").await.expect("stopped");
    assert!(stopped.contains("systemd killed the remaining processes"), "{stopped}");
    let stopped = act(&host, "stop", "stubborn").await.expect("still stopped");
    assert!(!stopped.contains("killed"), "that was another stop: {stopped}");

    host.systemctl(&["start", "cache.socket", "cache.service"]).await;
    act(&host, "stop", "cache").await.expect("stopped");
    let down = act(&host, "stopped", "cache").await.expect("it is down");
    assert!(down.contains("cache.socket can start it"), "{down}");
}

/// For a unit alias that it has not resolved, systemd reports "inactive (dead)" even while the real unit is running.
#[tokio::test]
async fn unresolved_systemd_unit_alias_is_not_reported_as_stopped() {
    let Some(host) = boot(&[]).await else { return };
    fs::create_dir_all(host.path("/opt/x")).expect("made");
    fs::write(host.path("/opt/x/linked.service"), "[Service]\nExecStart=/bin/sleep infinity\n").expect("written");
    for name in ["linked", "other"] {
        let link = host.path(&format!("/etc/systemd/system/{name}.service"));
        std::os::unix::fs::symlink("/opt/x/linked.service", link).expect("linked");
    }
    host.systemctl(&["daemon-reload"]).await;
    host.systemctl(&["start", "linked"]).await;
    act(&host, "running", "linked").await.expect("it runs");
    let failure = act(&host, "stopped", "other").await.expect_err("it runs under its own name");
    assert!(failure.contains("is an alias"), "{failure}");
}

/// The environment variable that is set when the test binary runs inside the virtual host.
const INSIDE: &str = "BATON_TEST_INSIDE";

/// `process.stop` must predict from the unit's `Restart=` setting that systemd would restart the process. The test's
/// units delay restarts by one hour, so the action cannot find out by waiting.
#[tokio::test]
async fn process_stop_fails_if_systemd_would_restart_process() {
    if std::env::var_os(INSIDE).is_some() {
        return stop_unit_processes().await;
    }
    let unit = |restart: &str, command: &str| {
        format!("[Service]\nRestart={restart}\nRestartSec=1h\nExecStart=/bin/sh -c '{command}'\n")
    };
    let always = unit("always", "exec sleep 47001");
    let on_failure = unit("on-failure", "exec sleep 47002");
    let stubborn = unit("on-failure", "trap \"\" TERM; exec sleep 47003");
    let units = [
        ("always.service", always.as_str()),
        ("on-failure.service", on_failure.as_str()),
        ("stubborn.service", stubborn.as_str()),
    ];
    let Some(host) = boot(&units).await else { return };
    host.systemctl(&["start", "always", "on-failure", "stubborn"]).await;
    let name = "virtual_host::units::process_stop_fails_if_systemd_would_restart_process";
    let (succeeded, output) = host.test_inside(name, INSIDE).await;
    assert!(succeeded && output.contains("1 passed"), "{output}");
    act(&host, "running", "always").await.expect("it was left alone");
    act(&host, "stopped", "on-failure").await.expect("it was ended");
}

async fn stop_unit_processes() {
    let task = TaskId {
        run: "pom-1".parse().expect("a run"),
        step: StepId("1".to_owned()),
        host: "h1".parse().expect("a host"),
        attempt: 1,
    };
    let end = async |seconds: &str, task: Option<TaskId>| {
        let which = json!({ "program": "sleep", "arguments_contain": seconds, "grace": "200ms", "settle": "2s" });
        let stop =
            baton_agent::bind(&Action::parse("process.stop", &which).expect("an action")).expect("valid parameters");
        let context = context_on(HostServiceEnvironment::default(), task);
        // Wait for the `sleep` process to appear, because the unit's shell may not have called exec yet.
        eventually("it runs", async || matches!(stop.observe(&context).await, Ok(DryRunObservation::Differs { .. })))
            .await;
        match stop.act(&context).await {
            Ok(_) => String::new(),
            Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => fault.to_string(),
        }
    };
    let refused = end("47001", Some(task.clone())).await;
    assert!(refused.contains("BTN-0520") && refused.contains("refusing to terminate"), "{refused}");
    assert!(refused.contains(r#"service.stop with "name: always.service""#), "{refused}");
    assert_eq!(end("47002", Some(task.clone())).await, "", "SIGTERM does not trigger Restart=on-failure");
    let killed = end("47003", Some(task)).await;
    assert!(
        killed.contains("BTN-0520") && killed.contains("stubborn.service"),
        "SIGKILL triggers Restart=on-failure: {killed}"
    );
}
