//! The steps and questions for a recorded installation. The release's own programs went through them for the record,
//! and today's programs go through the same ones.
//!
//! Nothing depends on timing: before each question this waits until the answer can be there.

use std::fs;

use baton_system_tests::{PATIENCE, eventually};
use prost_reflect::DescriptorPool;
use serde_json::{Value, json};

use crate::{
    comparison::By,
    installation::{HOSTS, Installation},
    operations, recovery,
};

/// Takes a question and a function that asks it.
pub type Hear<'a> = &'a mut dyn FnMut(By, String, &dyn Fn() -> Value);

/// Goes through everything. `shipped` are plans of the release's own runbooks, as command lines.
pub fn retell(on: &mut Installation, pool: &DescriptorPool, shipped: &[Vec<String>], hear: Hear<'_>) {
    let has_operations = operations::is_recorded(on);
    if has_operations {
        operations::prepare(on);
    }
    what_an_agent_knows_alone(on, hear);
    on.start_coordinators();
    what_the_log_holds(on, hear);
    if has_operations {
        operations::check_stored(on, hear);
    }
    open_tasks_are_taken_up(on, hear);
    what_people_ask(on, hear);
    what_programs_ask(on, pool, hear);
    open_runs_are_carried_to_their_end(on, hear);
    the_role_moves_again(on, hear);
    what_was_shipped_is_planned(on, shipped, hear);
    if has_operations {
        operations::check_changes(on, hear);
        recovery::check(on, hear);
    }
}

pub fn document(on: &Installation, by: By, line: &str, hear: Hear<'_>) {
    let words: Vec<&str> = line.split(' ').collect();
    hear(by, format!("baton {line}"), &|| on.document(&words));
}

fn page(on: &Installation, by: By, of: &str, path: &str, hear: Hear<'_>) {
    hear(by, format!("GET {path} of {of}"), &|| on.page(of, path));
}

/// No coordinator runs. The agent knows from its journal what its host is to the groups.
fn what_an_agent_knows_alone(on: &mut Installation, hear: Hear<'_>) {
    on.cluster.start_agent(&on.registry, "db2").expect("started");
    eventually("an agent answers", || match on.page("db2", "/health")["status"].as_u64() {
        Some(200) => Ok(()),
        _ => Err(on.page("db2", "/health").to_string()),
    });
    for path in ["/health", "/groups/shop/primary", "/groups/shop/standby", "/groups/nobody/primary"] {
        page(on, By::Value, "db2", path, hear);
    }
    on.cluster.kill_agent("db2");
}

/// No agent is connected, and nothing changes.
fn what_the_log_holds(on: &Installation, hear: Hear<'_>) {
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
        document(on, By::Value, line, hear);
    }
}

fn open_tasks_are_taken_up(on: &mut Installation, hear: Hear<'_>) {
    fs::write(on.file("app1", "sweep.go"), "").expect("written");
    fs::write(on.file("db1", "charge.go"), "").expect("written");
    let state = |on: &Installation, task: usize, wished: &str| {
        eventually("what an agent was at is over", || {
            let view = on.document(&["show", "shop-3"])["stdout"].take();
            let seen = &view["steps"][1 + task]["tasks"][0]["state"];
            if seen == wished { Ok(()) } else { Err(view.to_string()) }
        });
    };
    // The agents start one after the other. If a run has halted, its leader does not send a host its tasks again, and
    // under a lease the agent waits for that.
    for host in ["db2", "app1"] {
        on.cluster.start_agent(&on.registry, host).expect("started");
    }
    state(on, 0, "changed");
    on.cluster.start_agent(&on.registry, "db1").expect("started");
    state(on, 1, "unknown");
    on.cluster.wait_for_agents(&HOSTS, PATIENCE).expect("agents on the line");
    // An effect that can be observed is completed, and happens only once. One that cannot be observed is never begun
    // again.
    assert_eq!((on.lines("app1", "sweep.begun"), on.lines("app1", "sweep.done")), (1, 1), "of the open task");
    assert_eq!(on.lines("db1", "charge.begun"), 0, "nobody can know whether it was done before");
    document(on, By::Type, "show shop-3", hear);
    document(on, By::Type, "watch shop-3", hear);
}

/// Documents of every command, and the results of typical cases.
fn what_people_ask(on: &Installation, hear: Hear<'_>) {
    eventually("what serves is known to serve, and under a lease", || {
        let view = on.document(&["status", "shop"])["stdout"].take();
        // The host seems to have booted since. A person starts the service there, once that is allowed.
        if view["lease"]["holders"]["db2"].is_string() && !on.file("db2", "serves").exists() {
            fs::write(on.file("db2", "serves"), "").expect("written");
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
        document(on, By::Type, line, hear);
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
        // The recorded authority can still sign.
        "ca operator later --role viewer --days 1 --out operators/later",
        "ca agent later --days 1 --out later",
        "--identity operators/later status",
        "--identity operators/later auto pause shop -r mayhem",
    ] {
        document(on, By::Deed, line, hear);
    }
    // Of a schema only the keys that a file may have are compared. Everything else may change.
    for kind in ["group", "runbook"] {
        hear(By::Type, format!("the keys of baton schema {kind}"), &|| {
            let said = on.document(&["schema", kind]);
            let keys = said["stdout"]["properties"]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| (key.clone(), json!(true)));
            json!({ "exit": said["exit"], "keys": keys.collect::<serde_json::Map<_, _>>() })
        });
    }
    // Whole outputs, from the folders that the agents kept.
    for (line, words) in [
        ("output shop-1 5.2 app1", vec!["output", "shop-1", "5.2", "app1"]),
        ("output shop-1 5.2 app1 --file output.txt", vec!["output", "shop-1", "5.2", "app1", "--file", "output.txt"]),
        ("output shop-1 99 app1", vec!["output", "shop-1", "99", "app1"]),
    ] {
        hear(By::Value, format!("baton {line}"), &|| {
            let said = on.baton(&words);
            json!({ "exit": said.code, "lines": said.stdout.lines().count(), "last": said.stdout.lines().last() })
        });
    }
}

/// The pages for load balancers, and gRPC.
fn what_programs_ask(on: &Installation, pool: &DescriptorPool, hear: Hear<'_>) {
    for of in ["c1", "c2", "c3", "db1", "db2", "app1"] {
        for path in ["/health", "/groups/shop/primary", "/groups/shop/standby", "/groups/nobody/primary", "/nothing"] {
            page(on, By::Value, of, path, hear);
        }
    }
    for path in [
        "/groups/shop/primary/db2",
        "/groups/shop/primary/db1",
        "/groups/shop/standby/db1",
        "/groups/shop/standby/app1",
    ] {
        page(on, By::Value, "c1", path, hear);
    }
    let wish = json!({ "group": "shop", "runbook": "switchover", "to": "a", "reason": "looking", "observe": true });
    let file = json!({ "run": "shop-1", "step": "5.2", "host": "app1", "attempt": 1, "name": "output.txt" });
    for (method, request) in [
        ("Get", json!({ "kind": "run", "name": "shop-1" })),
        ("Get", json!({ "kind": "group", "name": "shop" })),
        ("Get", json!({ "kind": "status" })),
        ("Get", json!({ "kind": "group", "name": "nobody" })),
        ("List", json!({ "kind": "runs", "group": "shop" })),
        ("List", json!({ "kind": "hosts" })),
        ("List", json!({ "kind": "members" })),
        ("Plan", wish),
        ("Watch", json!({ "run": "shop-1" })),
        ("ReadTaskFile", file),
        ("Cluster", json!({ "verb": "status" })),
        ("Act", json!({ "verb": "frobnicate", "run": "shop-1" })),
    ] {
        let question = format!("{method} {request}");
        hear(By::Type, question, &|| crate::calls::ask(on, pool, method, &request));
    }
}

fn open_runs_are_carried_to_their_end(on: &Installation, hear: Hear<'_>) {
    fs::write(on.file("app1", "paper"), "").expect("written");
    document(on, By::Deed, "retry books-2 1 --host app1 --watch", hear);
    assert_eq!(on.lines("app1", "print.tried"), 1, "once more, and no more");
    document(on, By::Deed, "skip shop-3 2.2 --host db1 -r counted --watch", hear);
    document(on, By::Deed, "confirm shop-3 -r seen --watch", hear);
    for run in ["shop-3", "books-2"] {
        document(on, By::Type, &format!("show {run}"), hear);
        assert_eq!(on.document(&["show", run])["stdout"]["phase"], "succeeded", "{run}");
    }
}

fn the_role_moves_again(on: &Installation, hear: Hear<'_>) {
    document(on, By::Deed, "auto rearm shop -r painted", hear);
    document(on, By::Deed, "lost books x -r burnt", hear);
    document(on, By::Deed, "switchover shop --to a --yes --detach -r back", hear);
    document(on, By::Deed, "confirm shop-4 --watch", hear);
    document(on, By::Deed, "--identity operators/second approve shop-4 --watch", hear);
    // An agent's interventions have numbers, which go on from those in the journal.
    let alerts = |host: &str| {
        let view = on.document(&["status", "shop"])["stdout"].take();
        view["alerts"].as_array().into_iter().flatten().filter(|alert| alert["host"] == host).count()
    };
    let before = alerts("db2");
    fs::write(on.file("db2", "serves"), "").expect("written");
    eventually("what db2 stopped is told", || if alerts("db2") > before { Ok(()) } else { Err(before.to_string()) });
    hear(By::Value, "who serves in the end".to_owned(), &|| {
        let view = on.document(&["status", "shop"])["stdout"].take();
        let serves: Vec<&str> = HOSTS.into_iter().filter(|host| on.file(host, "serves").exists()).collect();
        json!({ "primary": view["primary"], "epoch": view["epoch"], "serves": serves })
    });
}

/// Plans every group of the release with every runbook, with inputs if they need any.
fn what_was_shipped_is_planned(on: &Installation, shipped: &[Vec<String>], hear: Hear<'_>) {
    let mut groups: Vec<String> = Vec::new();
    for product in fs::read_dir(on.root().join("deploy/runbooks")).expect("the release's files").flatten() {
        let files = fs::read_dir(product.path()).expect("a product's files").flatten().map(|file| file.path());
        let is_group = |path: &std::path::PathBuf| {
            path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with("group"))
        };
        groups.extend(files.filter(is_group).map(|path| path.display().to_string()));
    }
    groups.sort();
    assert!(!groups.is_empty(), "the release came with groups");
    for group in &groups {
        let name = group.rsplit("deploy/").next().expect("it lies there").to_owned();
        let path = format!("../deploy/{name}");
        hear(By::Type, format!("baton apply {name}"), &|| on.document(&["apply", &path, "-r", "shipped"]));
    }
    for words in shipped {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        // The steps of a plan come from the runbook's file, so all must be there in the same order.
        hear(By::Value, format!("baton {}", words.join(" ")), &|| {
            let said = on.document(&words);
            let stages = said["stdout"]["plan"]["stages"].as_array().into_iter().flatten();
            let steps = stages.flat_map(|stage| stage["steps"].as_array().into_iter().flatten());
            let steps: Vec<Value> = steps.map(|step| step["id"].clone()).collect();
            json!({ "exit": said["exit"], "steps": steps })
        });
    }
}
