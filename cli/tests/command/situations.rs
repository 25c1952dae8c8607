//! Test fixtures: a self-healing PostgreSQL pair in eight situations, as the coordinators report them.

use baton_status::view::GroupView;
use serde_json::{Value, json};

const NOW: u64 = 1_790_000_000_000;
const CAUSE: &str = "probe writes on db1: unreachable (reported by 2 of 3 coordinators)";
const COORDINATORS: [&str; 3] = ["db1", "db2", "witness"];

fn ago(seconds: u64) -> u64 {
    NOW - seconds * 1000
}

fn forecast(primary: usize, outcome: Value) -> Value {
    let (name, site) = [("db1", "east"), ("db2", "west")][primary];
    let of_loss = |(loss, of): (&str, &str)| {
        let mut own = outcome.clone();
        (own["loss"], own["of"]) = (json!(loss), json!(of));
        own
    };
    json!([("server", name), ("host", name), ("site", site)].map(of_loss))
}

fn pair(primary: usize) -> Value {
    let member = |number: usize, name: &str, site: &str| {
        let mut replication = json!({ "role": "primary", "state": "unknown" });
        if number != primary {
            replication = json!({ "role": "standby", "state": "replicating", "mode": "synchronous", "lag": "0s", "assessment": "ready" });
        }
        (replication["sample"], replication["host"], replication["seen"]) =
            (json!("replication"), json!(name), json!(NOW));
        json!({
            "name": name, "site": site, "primary": number == primary, "replication": replication,
            "standing": if number == primary { "primary" } else { "standby" },
            "hosts": [{ "name": name, "groups": ["orders"], "reached_by": COORDINATORS, "not_reached_by": [] }],
        })
    };
    let writes = |number: usize, name: &str| {
        let health = if number == primary { "healthy" } else { "stopped" };
        json!({ "component": "writes", "host": name, "member": name, "exclusive": true, "health": health })
    };
    let (name, standby) = (COORDINATORS[primary], COORDINATORS[1 - primary]);
    json!({
        "name": "orders", "description": "", "product": "postgresql@3", "primary": name, "epoch": 1, "revision": 1,
        "primary_since": ago(200), "now": NOW, "limits": [], "served_by": "writes",
        "members": [member(0, "db1", "east"), member(1, "db2", "west")],
        "components": [writes(0, "db1"), writes(1, "db2")],
        "replication": {
            "required_acks": 1, "standbys": [standby], "configured_acks": 1, "changing": false, "disabled": false,
            "fencing": "quorum", "failsafe_mode": false, "possibly_diverged": [],
        },
        "automatic": { "mode": "on", "what": "", "watches": ["writes"] },
        "repairs": [{ "name": "rejoin", "runbook": "rejoin", "rate_limit": "10/1h", "rejoins": true, "rearms": true }],
        "runbooks": [{ "name": "failover", "kind": "forced", "description": "", "transfers": true }],
        "forecast": forecast(primary, json!({
            "recovery": "automatic", "runbook": "failover", "to": standby, "data_loss": "none",
            "says": format!("automatic failover to {standby}, no data loss, about 3s"),
        })),
    })
}

fn lose_db1(view: &mut Value, seconds: u64) {
    let member = &mut view["members"][0];
    member["hosts"][0] = json!({
        "name": "db1", "groups": ["orders"], "reached_by": [], "not_reached_by": ["db2", "witness"], "away_since": ago(seconds),
    });
    member["replication"] = json!({
        "sample": "replication", "host": "db1", "role": "unknown", "state": "unknown", "problem": "no_answer",
        "assessment": "unknown", "reason": "sample replication failed: db1 is not connected to the leader",
    });
    view["components"][0]["health"] = Value::Null;
    view["warnings"] =
        json!(["sample replication of db1 is 8 s old (polled every 1s): db1 is not connected to the leader."]);
}

fn detach_db1(view: &mut Value, by: &str) {
    let member = &mut view["members"][0];
    (member["standing"], member["by"], member["since"]) = (json!("detached"), json!(by), json!(ago(200)));
    member["way_back"] = json!("baton run orders rejoin -i member=db1");
    (view["replication"]["required_acks"], view["replication"]["standbys"]) = (json!(0), json!([]));
    view["forecast"] =
        forecast(1, json!({ "recovery": "none", "says": "the service stays down; no usable standby would be left" }));
}

fn failing_over() -> Value {
    let mut view = pair(0);
    lose_db1(&mut view, 3);
    view["forecast"] = json!([]);
    view["automatic"]["limited"] = json!({ "by": "orders-2", "since": ago(1), "why": CAUSE, "synchronization": "off" });
    view["open_run"] = json!({
        "id": "orders-2", "group": "orders", "runbook": "failover", "kind": "forced", "phase": "running", "over": false,
        "started": { "who": { "kind": "coordinator", "name": "witness" }, "when": ago(1), "why": CAUSE },
        "waiting": false, "changed": true, "trigger": "automatic_failover",
        "transfer": { "from": "db1", "to": "db2", "step": "3" },
    });
    view
}

fn healed() -> Value {
    let mut view = pair(1);
    view["last_failover"] = json!({
        "run": "orders-2", "from": "db1", "to": "db2", "cause": CAUSE, "ended": ago(199), "may_have_lost_data": false,
        "outage": { "from": ago(203), "to": ago(199), "within": "1s" },
    });
    view
}

fn failed_over() -> Value {
    let mut view = healed();
    lose_db1(&mut view, 203);
    detach_db1(&mut view, "orders-2");
    view["automatic"]["limited"] =
        json!({ "by": "orders-2", "since": ago(201), "why": CAUSE, "synchronization": "off" });
    view
}

fn standby_lost() -> Value {
    let mut view = pair(1);
    lose_db1(&mut view, 203);
    detach_db1(&mut view, "orders-4");
    view
}

fn operator_needed() -> Value {
    let mut view = pair(0);
    lose_db1(&mut view, 90);
    view["automatic"]["paused"] =
        json!({ "who": { "kind": "operator", "name": "ana" }, "when": ago(600), "why": "audit" });
    view["forecast"] = forecast(
        0,
        json!({
            "recovery": "manual", "runbook": "failover", "to": "db2", "data_loss": "none", "command": "baton failover orders --to db2",
            "reason": "automatic failover is inactive: it was paused by ana: audit", "says": "run \"baton failover orders --to db2\"",
        }),
    );
    view
}

fn agent_dead() -> Value {
    let mut view = pair(0);
    lose_db1(&mut view, 10);
    let reason = "db2 can still log in to the primary, so check baton-agent on db1 first";
    let says = format!("should have failed over and could not: {reason} ({CAUSE})");
    view["automatic"]["judged"] = json!([{ "at": ago(5), "what": says }]);
    view["automatic"]["refused"] = json!([{ "since": ago(5), "reason": reason, "says": says }]);
    view
}

fn no_quorum() -> Value {
    let mut view = pair(0);
    view["forecast"] = json!([]);
    view["stale"] =
        json!({ "coordinator": "db1", "as_of": ago(30), "age_ms": 30_000, "unreachable": ["db2", "witness"] });
    view
}

fn maintenance() -> Value {
    let mut view = pair(1);
    detach_db1(&mut view, "orders-7");
    view["members"][0]["drained"] = json!(true);
    view
}

/// The eight, and the time between a failover and the return of the old primary.
pub fn all() -> Vec<(&'static str, GroupView)> {
    let views = [
        ("healthy", pair(0)),
        ("failing over", failing_over()),
        ("failed over", failed_over()),
        ("healed", healed()),
        ("standby lost", standby_lost()),
        ("operator needed", operator_needed()),
        ("agent dead", agent_dead()),
        ("no quorum", no_quorum()),
        ("maintenance", maintenance()),
    ];
    views.into_iter().map(|(name, view)| (name, serde_json::from_value(view).expect(name))).collect()
}

pub fn named(name: &str) -> GroupView {
    all().into_iter().find(|(own, _)| *own == name).expect("a known situation").1
}
