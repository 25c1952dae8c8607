//! Tests `service.reload`, and `wait.log` on the journal, with Debian's nginx unit on a real systemd.

use std::{fs, process::Command};

use baton_agent::{action::ActionFailure, system::HostServiceEnvironment};
use baton_model::{action::Action, outcome::DryRunObservation};
use serde_json::{Value, json};

use super::{host::context_on, units::boot};

/// Set when the test binary runs inside the virtual host, which has its own journal and loopback interface.
const INSIDE: &str = "BATON_NGINX_TEST_INSIDE";
const URL: &str = "http://127.0.0.1:8080/";

async fn run_on(host: HostServiceEnvironment, name: &str, params: Value) -> Result<Value, String> {
    let action = baton_agent::bind(&Action::parse(name, &params).expect("an action")).expect("valid parameters");
    match action.act(&context_on(host, None)).await {
        Ok(success) => Ok(success.data),
        Err(ActionFailure::Failed(fault) | ActionFailure::UnknownOutcome(fault)) => Err(fault.to_string()),
    }
}

async fn run(name: &str, params: Value) -> Result<Value, String> {
    run_on(HostServiceEnvironment::default(), name, params).await
}

fn assert_fails(result: Result<Value, String>, expected: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{expected}: {result:?}");
}

fn configure(directive: &str) {
    let config = format!("pid /run/nginx.pid; events {{}} http {{ server {{ listen 127.0.0.1:8080; {directive}; }} }}");
    fs::write("/etc/nginx/nginx.conf", config).expect("written");
}

#[tokio::test]
async fn nginx_reload_applies_configuration_and_appears_in_journal() {
    if std::env::var_os(INSIDE).is_some() {
        return reload_nginx().await;
    }
    let Some(host) = boot(&[]).await else { return };
    let name = "virtual_host::nginx::nginx_reload_applies_configuration_and_appears_in_journal";
    let (succeeded, output) = host.test_inside(name, INSIDE).await;
    assert!(succeeded && output.contains("1 passed"), "{output}");
}

async fn reload_nginx() {
    let nginx = json!({ "name": "nginx" });
    let journal_end = async || run("wait.log", json!({ "unit": "nginx" })).await.expect("an offset")["offset"].clone();
    let wait = async |matches: &str, since: &Value| {
        run("wait.log", json!({ "unit": "nginx", "matches": matches, "fail_on": "emerg", "since": since })).await
    };
    assert_fails(run("wait.log", json!({ "unit": "ngnix" })).await, "BTN-0502");
    assert_fails(run("service.reload", nginx.clone()).await, "it is not running");

    configure("return 200 first");
    let empty = journal_end().await;
    run("service.start", nginx.clone()).await.expect("started");
    wait("^Started", &empty).await.expect("the start is logged");
    let pid = fs::read_to_string("/run/nginx.pid").expect("a pid");

    configure("retrun 200 second");
    let before = journal_end().await;
    assert_fails(run("service.reload", nginx.clone()).await, "BTN-0539");
    assert_fails(wait("^(Started|Reloaded)", &before).await, "unknown directive \"retrun\"");

    for manager in ["systemd", "sysv"] {
        configure(&format!("return 200 {manager}"));
        let before = journal_end().await;
        let ready = json!({ "probe": { "http": { "url": URL, "body_contains": manager } }, "within": "20s" });
        run("service.reload", json!({ "name": "nginx", "manager": manager, "ready": ready })).await.expect(manager);
        wait("^Reloaded", &before).await.expect("the reload is logged, and the earlier error does not count");
    }
    assert_eq!(fs::read_to_string("/run/nginx.pid").expect("a pid"), pid, "nginx was restarted");
    let ready = json!({ "probe": { "http": { "url": URL, "status": 204 } }, "within": "100ms" });
    assert_fails(run("service.reload", json!({ "name": "nginx", "ready": ready })).await, "BTN-0505");

    // The line comes after more entries than one batch holds, and its colours make the journal export it as bytes.
    fs::write("/run/lines", "noise\n".repeat(700) + "\x1b[32mready\x1b[0m\n").expect("written");
    let unit = "[Service]\nType=oneshot\nExecStart=/bin/cat /run/lines\n";
    fs::write("/etc/systemd/system/noisy.service", unit).expect("written");
    let start = || assert!(Command::new("systemctl").args(["start", "noisy"]).status().expect("a status").success());
    start();
    let since = run("wait.log", json!({ "unit": "noisy" })).await.expect("an offset")["offset"].clone();
    fs::write("/run/lines", "noise\n".repeat(700) + "\x1b[32mready again\x1b[0m\n").expect("written");
    start();
    let found = run("wait.log", json!({ "unit": "noisy", "matches": "ready", "since": since })).await;
    assert_eq!(found.expect("the line is found")["line"], "ready again");
}

#[tokio::test]
async fn reload_fails_unless_every_unit_survives_it() {
    let service = |more: &str| format!("[Service]\nExecStart=/bin/sleep infinity\n{more}\n");
    let wrapper = "[Unit]\nWants=db-main.service\n[Service]\nType=oneshot\nExecStart=/bin/true\n\
        ExecReload=/bin/true\nRemainAfterExit=on\n";
    let part = service("ExecReload=/bin/false\n[Unit]\nPartOf=db.service\nReloadPropagatedFrom=db.service");
    let (plain, fragile) = (service(""), service("ExecReload=/bin/sh -c 'kill -HUP $MAINPID'"));
    let units = [
        ("db.service", wrapper),
        ("db-main.service", part.as_str()),
        ("plain.service", plain.as_str()),
        ("fragile.service", fragile.as_str()),
    ];
    let Some(host) = boot(&units).await else { return };
    host.systemctl(&["start", "db", "db-main", "plain", "fragile"]).await;
    let context = host.context();
    for (name, expected) in [
        ("db", "could not reload db-main.service"),
        ("plain", "BTN-0540"),
        ("fragile", "BTN-0539"),
        ("absent", "BTN-0502"),
    ] {
        assert_fails(run_on(context.host().clone(), "service.reload", json!({ "name": name })).await, expected);
    }
    let reload = baton_agent::bind(&Action::parse("service.reload", &json!({ "name": "db" })).expect("an action"));
    let observed = reload.expect("valid parameters").observe(&context).await;
    let is_shown =
        matches!(&observed, Ok(DryRunObservation::CannotTell { why }) if why.starts_with("reload db: it is"));
    assert!(is_shown, "{observed:?}");
}
