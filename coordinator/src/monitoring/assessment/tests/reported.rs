//! Tests the assessment of the statuses that Slony, log shipping and logical replication report.

use baton_model::{database::Reported, replication::StandbyProblem};
use serde_json::{Value, json};

use super::assess_standby;

fn build_sample(role: &str, changes: Value) -> Value {
    let mut status =
        json!({ "role": role, "state": "replicating", "objects": ["table a"], "columns": { "table a": "1" } });
    for (key, value) in changes.as_object().expect("a map") {
        status[key] = value.clone();
    }
    json!({ "replication": status })
}

#[test]
fn reported_fault_of_either_server_makes_the_standby_unready() {
    use StandbyProblem::{Broken, Down, MissingObjects, Paused, Writable};
    for (of_primary, of_standby, problem, reason) in [
        (json!({}), json!({}), None, ""),
        (json!({ "not_replicated": ["table b"] }), json!({}), Some(MissingObjects), "not replicated: table b"),
        (json!({}), json!({ "not_replicated": ["table b"] }), Some(MissingObjects), "not replicated: table b"),
        (json!({}), json!({ "objects": [] }), Some(MissingObjects), "not replicated: table a"),
        (json!({}), json!({ "columns": { "table a": "2" } }), Some(MissingObjects), "a column change of table a"),
        (json!({}), json!({ "state": "paused", "reason": "a job is disabled" }), Some(Paused), "a job is disabled"),
        (json!({}), json!({ "state": "broken", "reason": "a table is missing" }), Some(Broken), "a table is missing"),
        (json!({}), json!({ "role": "standalone" }), Some(Writable), "accepts writes"),
        (json!({}), json!({ "role": "down" }), Some(Down), "not running"),
    ] {
        let (primary, standby) = (build_sample("primary", of_primary), build_sample("standby", of_standby));
        let rounds = [(1, json!({}), json!({}))];

        let member = assess_standby(&Reported { identifies_primary: true }, [&primary, &standby], &rounds);
        assert!(member.problem == problem && member.status.reason.contains(reason), "{reason}: {member:?}");
    }
}
