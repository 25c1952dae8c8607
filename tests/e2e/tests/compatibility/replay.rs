//! A fixed sequence of actions and requests to run against a recorded installation. When a release is recorded, its
//! binaries run the sequence and their responses are saved. The tests run it with the current binaries and compare the
//! responses.
//!
//! The responses do not depend on timing, because each request is sent only after the installation has reached the
//! expected state.

use std::fs;

use baton_system_tests::{WAIT_TIMEOUT, eventually};
use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use crate::{
    automation,
    comparison::ResponseComparisonMode,
    emergency,
    installation::{HOSTS, RecordedInstallation},
    operations, postgresql_1, products, recovery, unattended, upgrade_steps,
};

/// A callback that records a response or compares it with the recording. It receives the comparison mode, the request's
/// name, and a function that sends the request.
pub type ResponseComparisonCallback<'a> = &'a mut dyn FnMut(ResponseComparisonMode, String, &dyn Fn() -> Value);

/// Runs the whole request sequence against the installation. `shipped` holds the `baton plan` arguments for the
/// runbooks that shipped with the release.
pub fn replay_requests(
    installation: &mut RecordedInstallation,
    pool: &DescriptorPool,
    shipped: &[Vec<String>],
    observe: ResponseComparisonCallback<'_>,
) {
    let has_operations = operations::is_recorded(installation);
    if has_operations {
        operations::prepare(installation);
    }
    check_agent_without_coordinators(installation, observe);
    installation.start_coordinators();
    check_stored_state(installation, observe);
    if has_operations {
        operations::check_stored(installation, observe);
    }
    if automation::is_recorded(installation) {
        automation::check_stored(installation, observe);
    }
    if unattended::is_recorded(installation) {
        unattended::check_stored(installation, observe);
    }
    if emergency::is_recorded(installation) {
        emergency::check_stored(installation, observe);
    }
    if postgresql_1::is_recorded(installation) {
        postgresql_1::check_stored(installation, observe);
    }
    check_open_tasks_resume(installation, observe);
    check_cli_commands(installation, observe);
    check_http_and_grpc(installation, pool, observe);
    check_open_runs_finish(installation, observe);
    check_switchover(installation, observe);
    if automation::is_recorded(installation) {
        automation::check_changes(installation, observe);
    }
    if unattended::is_recorded(installation) {
        unattended::check_changes(installation, observe);
    }
    if emergency::is_recorded(installation) {
        emergency::check_changes(installation, observe);
    }
    upgrade_steps::update_files(installation.root());
    products::check(installation, observe);
    check_shipped_runbooks_plan(installation, shipped, observe);
    if has_operations {
        operations::check_changes(installation, observe);
        recovery::check(installation, observe);
    }
}

pub fn check_command(
    installation: &RecordedInstallation,
    mode: ResponseComparisonMode,
    line: &str,
    observe: ResponseComparisonCallback<'_>,
) {
    let args: Vec<&str> = line.split(' ').collect();
    observe(mode, format!("baton {line}"), &|| installation.document(&args));
}

fn check_endpoint(
    installation: &RecordedInstallation,
    mode: ResponseComparisonMode,
    node: &str,
    path: &str,
    observe: ResponseComparisonCallback<'_>,
) {
    observe(mode, format!("GET {path} of {node}"), &|| installation.get_health(node, path));
}

/// Checks that an agent can report its host's roles from its own journal while no coordinator is running.
fn check_agent_without_coordinators(installation: &mut RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    installation.cluster.start_agent(&installation.registry, "db2").expect("started");
    eventually("an agent answers", || match installation.get_health("db2", "/health")["status"].as_u64() {
        Some(200) => Ok(()),
        _ => Err(installation.get_health("db2", "/health").to_string()),
    });
    for path in ["/health", "/groups/shop/primary", "/groups/shop/standby", "/groups/nobody/primary"] {
        check_endpoint(installation, ResponseComparisonMode::Value, "db2", path, observe);
    }
    installation.cluster.kill_agent("db2");
}

/// Checks the recorded state with read-only requests, while no agent is connected.
fn check_stored_state(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    for line in [
        "status",
        "status shop",
        "status books",
        "status yard",
        "runs",
        "runs shop",
        "show shop-1",
        "show shop-2",
        "show shop-3",
        "show books-1",
        "show books-2",
        "hosts",
        "cluster members",
    ] {
        check_command(installation, ResponseComparisonMode::Value, line, observe);
    }
}

pub fn check_open_tasks_resume(installation: &mut RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    fs::write(installation.file("app1", "sweep.go"), "").expect("written");
    fs::write(installation.file("db1", "charge.go"), "").expect("written");
    let state = |installation: &RecordedInstallation, task: usize, expected: &str| {
        eventually("the interrupted task has finished", || {
            let view = installation.document(&["show", "shop-3"])["stdout"].take();
            let actual = &view["steps"][1 + task]["tasks"][0]["state"];
            if actual == expected { Ok(()) } else { Err(view.to_string()) }
        });
    };
    // Start the agent on db1 last, because its interrupted task halts the run. The leader does not resend the tasks of
    // a halted run, so an agent with a lease that started later would wait for them forever.
    for host in ["db2", "app1"] {
        installation.cluster.start_agent(&installation.registry, host).expect("started");
    }
    state(installation, 0, "changed");
    installation.cluster.start_agent(&installation.registry, "db1").expect("started");
    state(installation, 1, "unknown");
    installation.cluster.wait_for_agents(&HOSTS, WAIT_TIMEOUT).expect("the agents connect");
    // Check the two tasks that were interrupted when the release was recorded. The agent on app1 can tell whether its
    // task took effect, so that task must complete exactly once. The agent on db1 cannot tell, so its task must not be
    // restarted.
    assert_eq!(
        (installation.lines("app1", "sweep.begun"), installation.lines("app1", "sweep.done")),
        (1, 1),
        "the interrupted task must start and complete exactly once"
    );
    assert_eq!(installation.lines("db1", "charge.begun"), 0, "a task with an unknown outcome must not be restarted");
    check_command(installation, ResponseComparisonMode::Type, "show shop-3", observe);
    check_command(installation, ResponseComparisonMode::Type, "watch shop-3", observe);
}

/// Checks the JSON output of every command, including typical errors.
fn check_cli_commands(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    eventually("db2 holds the lease and its service is healthy", || {
        let view = installation.document(&["status", "shop"])["stdout"].take();
        // The service is not running, because the recorded data simulates a reboot. Start it manually as soon as db2
        // holds the lease.
        if view["lease"]["holders"]["db2"].is_string() && !installation.file("db2", "serves").exists() {
            fs::write(installation.file("db2", "serves"), "").expect("written");
        }
        let serves = view["components"].as_array().into_iter().flatten().any(|component| {
            component["host"] == "db2" && component["component"] == "worker" && component["health"] == "healthy"
        });
        if serves && view["lease"]["holders"]["db2"].is_string() { Ok(()) } else { Err(view.to_string()) }
    });
    for line in [
        "status",
        "status shop",
        "status nobody",
        "hosts",
        "runs",
        "runs nobody",
        "show shop-99",
        "watch shop-1",
        "watch shop-2",
        "plan shop switchover --to a -i greeting=back -r looking",
        "plan shop switchover --to nobody",
        "plan books failover --to z",
        "lost-rows books-1",
        "cluster members",
        "apply --dry-run ../groups/shop.yaml",
        "check ../groups/shop.yaml ../groups/books.yaml",
        "check operators/config.toml",
        "check nowhere.yaml",
        "version",
        "ca show ca",
        "ca show operators/operator",
        "ca show nowhere",
        "--coordinator 127.55.1.250:7400 --timeout 1s status",
        "frobnicate",
    ] {
        check_command(installation, ResponseComparisonMode::Type, line, observe);
    }
    for line in [
        "switchover shop --to a --yes -r busy",
        "failover books --to z --yes",
        "run shop switchover --to a",
        "resume books-2",
        "override books-2 window -r now",
        "skip books-2",
        "retry books-2 2",
        "abort shop-1",
        "approve shop-3 -r early",
        "auto pause books -r counting",
        "auto resume shop -r painted",
        "lost books x -r early",
        "apply ../groups/switchover.yaml",
        // Check that the recorded CA can still issue certificates.
        "ca operator later --role viewer --days 1 --out operators/later",
        "ca agent later --days 1 --out later",
        "--identity operators/later status",
        "--identity operators/later auto pause shop -r mayhem",
    ] {
        check_command(installation, ResponseComparisonMode::Mutation, line, observe);
    }
    // Only a schema's top-level keys are compared. Everything else may change.
    for kind in ["group", "runbook"] {
        observe(ResponseComparisonMode::Type, format!("the keys of baton schema {kind}"), &|| {
            let output = installation.document(&["schema", kind]);
            let keys = output["stdout"]["properties"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| (key.clone(), json!(true)));
            json!({ "exit": output["exit"], "keys": keys.collect::<serde_json::Map<_, _>>() })
        });
    }
    // Check that the full output of old tasks can still be read from the agents' task directories.
    for (line, args) in [
        ("output shop-1 5.2 app1", vec!["output", "shop-1", "5.2", "app1"]),
        ("output shop-1 5.2 app1 --file output.txt", vec!["output", "shop-1", "5.2", "app1", "--file", "output.txt"]),
        ("output shop-1 99 app1", vec!["output", "shop-1", "99", "app1"]),
    ] {
        observe(ResponseComparisonMode::Value, format!("baton {line}"), &|| {
            let output = installation.baton(&args);
            json!({ "exit": output.code, "lines": output.stdout.lines().count(), "last": output.stdout.lines().last() })
        });
    }
}

/// Checks the load balancer health endpoints and the gRPC API.
fn check_http_and_grpc(
    installation: &RecordedInstallation,
    pool: &DescriptorPool,
    observe: ResponseComparisonCallback<'_>,
) {
    for node in ["c1", "c2", "c3", "db1", "db2", "app1"] {
        for path in ["/health", "/groups/shop/primary", "/groups/shop/standby", "/groups/nobody/primary", "/nothing"] {
            check_endpoint(installation, ResponseComparisonMode::Value, node, path, observe);
        }
    }
    for path in [
        "/groups/shop/primary/db2",
        "/groups/shop/primary/db1",
        "/groups/shop/standby/db1",
        "/groups/shop/standby/app1",
    ] {
        check_endpoint(installation, ResponseComparisonMode::Value, "c1", path, observe);
    }
    let plan_request =
        json!({ "group": "shop", "runbook": "switchover", "to": "a", "reason": "looking", "observe": true });
    let file = json!({ "run": "shop-1", "step": "5.2", "host": "app1", "attempt": 1, "name": "output.txt" });
    for (method, request) in [
        ("Get", json!({ "kind": "run", "name": "shop-1" })),
        ("Get", json!({ "kind": "group", "name": "shop" })),
        ("Get", json!({ "kind": "status" })),
        ("Get", json!({ "kind": "group", "name": "nobody" })),
        ("List", json!({ "kind": "runs", "group": "shop" })),
        ("List", json!({ "kind": "hosts" })),
        ("List", json!({ "kind": "members" })),
        ("Plan", plan_request),
        ("Watch", json!({ "run": "shop-1" })),
        ("ReadTaskFile", file),
        ("Cluster", json!({ "verb": "status" })),
        ("Act", json!({ "verb": "frobnicate", "run": "shop-1" })),
    ] {
        let query = format!("{method} {request}");
        observe(ResponseComparisonMode::Type, query, &|| {
            crate::calls::call_method(installation, pool, method, &request)
        });
    }
}

pub fn check_open_runs_finish(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    fs::write(installation.file("app1", "paper"), "").expect("written");
    check_command(installation, ResponseComparisonMode::Mutation, "retry books-2 1 --host app1 --watch", observe);
    assert_eq!(installation.lines("app1", "print.tried"), 1, "the retry must run the task exactly once");
    check_command(
        installation,
        ResponseComparisonMode::Mutation,
        "skip shop-3 2.2 --host db1 -r counted --watch",
        observe,
    );
    check_command(installation, ResponseComparisonMode::Mutation, "confirm shop-3 -r seen --watch", observe);
    for run in ["shop-3", "books-2"] {
        check_command(installation, ResponseComparisonMode::Type, &format!("show {run}"), observe);
        assert_eq!(installation.document(&["show", run])["stdout"]["phase"], "succeeded", "{run}");
    }
}

fn check_switchover(installation: &RecordedInstallation, observe: ResponseComparisonCallback<'_>) {
    check_command(installation, ResponseComparisonMode::Mutation, "auto rearm shop -r painted", observe);
    check_command(installation, ResponseComparisonMode::Mutation, "lost books x -r burnt", observe);
    check_command(
        installation,
        ResponseComparisonMode::Mutation,
        "switchover shop --to a --yes --detach -r back",
        observe,
    );
    eventually("shop-4 asks for the confirmation", || {
        let run = installation.document(&["show", "shop-4"])["stdout"].take();
        if run["waiting"] == true { Ok(()) } else { Err(run["phase"].to_string()) }
    });
    check_command(installation, ResponseComparisonMode::Mutation, "confirm shop-4 --watch", observe);
    check_command(
        installation,
        ResponseComparisonMode::Mutation,
        "--identity operators/second approve shop-4 --watch",
        observe,
    );
    // Start the service on a host where it must not run. Check that the agent stops it and raises a new alert. The
    // agent gives each such report a sequence number, which must continue from the last one in its recorded journal.
    let alerts = |host: &str| {
        let view = installation.document(&["status", "shop"])["stdout"].take();
        view["alerts"].as_array().into_iter().flatten().filter(|alert| alert["host"] == host).count()
    };
    let before = alerts("db2");
    fs::write(installation.file("db2", "serves"), "").expect("written");
    eventually("db2 reports the stop", || if alerts("db2") > before { Ok(()) } else { Err(before.to_string()) });
    observe(ResponseComparisonMode::Value, "who serves in the end".to_owned(), &|| {
        let view = installation.document(&["status", "shop"])["stdout"].take();
        let serves: Vec<&str> = HOSTS.into_iter().filter(|host| installation.file(host, "serves").exists()).collect();
        json!({ "primary": view["primary"], "epoch": view["epoch"], "serves": serves })
    });
}

/// Applies the group files that shipped with the release, and checks that each shipped runbook still plans the same
/// steps.
fn check_shipped_runbooks_plan(
    installation: &RecordedInstallation,
    shipped: &[Vec<String>],
    observe: ResponseComparisonCallback<'_>,
) {
    let mut groups: Vec<String> = Vec::new();
    for product in fs::read_dir(installation.root().join("deploy/runbooks")).expect("the release's files").flatten() {
        let files = fs::read_dir(product.path()).expect("a product's files").flatten().map(|file| file.path());
        let is_group = |path: &std::path::PathBuf| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with("group"))
        };
        groups.extend(files.filter(is_group).map(|path| path.display().to_string()));
    }
    groups.sort();
    assert!(!groups.is_empty(), "the release came with groups");
    for group in &groups {
        let name = group.rsplit("deploy/").next().expect("the path is under deploy/").to_owned();
        let path = format!("../deploy/{name}");
        observe(ResponseComparisonMode::Type, format!("baton apply {name}"), &|| {
            installation.document(&["apply", &path, "-r", "shipped"])
        });
    }
    for args in shipped {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        // Compare the step IDs exactly. They come from the unchanged runbook file, so the plan must list the same steps
        // in the same sequence.
        observe(ResponseComparisonMode::Value, format!("baton {}", args.join(" ")), &|| {
            let output = installation.document(&args);
            let stages = output["stdout"]["plan"]["stages"].as_array().into_iter().flatten();
            let steps = stages.flat_map(|stage| stage["steps"].as_array().into_iter().flatten());
            let steps: Vec<Value> = steps.map(|step| step["id"].clone()).collect();
            json!({ "exit": output["exit"], "steps": steps })
        });
    }
}
