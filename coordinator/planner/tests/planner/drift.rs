//! The role was moved without Baton: how the answers of hosts show it, and the plan that corrects the record.

use std::collections::BTreeMap;

use baton_model::{ids::HostName, parse::parse_group, plan::Plan, time::Moment};
use baton_planner::{
    Request, adoption, consequence,
    drift::{Drift, Heard, back, drift},
    plan, sample,
};
use serde_json::{Value, json};

use crate::{GROUP, request, situation, the_group};

/// The answers of one host, one after the other: `P` for primary, `s` for not primary, `-` for no answer.
fn heard(answers: &str) -> Heard {
    let mut heard = Heard::default();
    for (at, answer) in (1..).zip(answers.chars()) {
        match answer {
            '-' => heard.silence(),
            answer => heard.answer(Moment(at), answer == 'P'),
        }
    }
    heard
}

/// The drift that is found while `db1` is recorded as primary. `first` and `second` are the answers
/// of `db1` and `db2`.
fn seen(touched: u64, first: &str, second: &str) -> Option<Drift> {
    let hosts = [("pomdb1", first), ("pomdb2", second)];
    let hosts: Vec<(HostName, Heard)> =
        hosts.iter().map(|(host, answers)| (host.parse().expect("a name"), heard(answers))).collect();
    drift(&the_group(), &"db1".parse().expect("a name"), Moment(touched), |_| false, &hosts)
}

#[test]
fn the_role_has_moved_where_another_one_says_so_twice_and_the_recorded_one_does_not() {
    for (touched, first, second, expected) in [
        (0, "PPPP", "ssss", None),
        (0, "PPPs", "sssP", None),
        (0, "PPss", "ssPP", Some("db2 is primary by what pomdb2 says, and db1 says that it is not")),
        (0, "PP--", "ssPP", Some("db2 is primary by what pomdb2 says, and db1 does not answer")),
        (0, "----", "ssPP", Some("db2 is primary by what pomdb2 says, and db1 does not answer")),
        (0, "", "ssPP", None),
        (0, "PPPP", "ssPP", Some("db1 and db2 both say that they are primary")),
        // Nobody can tell whose data is newer.
        (0, "PPPP--", "ssPPPP", Some("db1 and db2 both said that they are primary, until db1 fell silent")),
        // The recorded primary was back before the other one fell silent for good.
        (0, "ssPP", "PP--", None),
        (0, "ssss", "PP--", Some("db2 is primary by what pomdb2 says, and db1 says that it is not")),
        // A run has ended since, so the record is newer than the answers.
        (3, "PPss", "ssPP", None),
        (2, "PPss", "ssPP", Some("db2 is primary by what pomdb2 says, and db1 says that it is not")),
    ] {
        let found = seen(touched, first, second).map(|drift| drift.says());
        assert_eq!(found.as_deref(), expected, "{first} {second}, touched at {touched}");
    }
    let since = seen(0, "PPsss", "ssPPP").map(|drift| drift.view().since);
    assert_eq!(since, Some(Moment(3)), "it does not move on with each answer");
}

#[test]
fn whose_data_is_newer_nobody_knows_where_both_were_primary_or_the_one_that_was_left_behind_is_back() {
    for (first, second, is_open, of_one_left) in [
        ("PPss", "ssPP", false, false),
        ("PP--", "ssPP", false, true),
        ("PPPP--", "ssPPPP", true, true),
        ("PPPP", "ssPP", true, true),
    ] {
        let drift = seen(0, first, second).expect("another one is primary");
        assert_eq!((drift.is_open(), drift.view().both), (is_open, is_open), "{first} {second}");
        assert_eq!(Drift { was_left: true, ..drift }.is_open(), of_one_left, "{first} {second}");
    }
}

#[test]
fn a_detached_member_is_back_where_each_of_its_hosts_says_twice_that_it_follows() {
    let found = |since: u64, answers: &str| {
        let host = ("pomdb2".parse().expect("a name"), heard(answers));
        let member = "db2".parse().expect("a name");
        !back(&the_group(), [(&member, Moment(since))], &[host]).is_empty()
    };
    // Here `P` means that the host follows the primary.
    let seen = ["ssPP", "sssP", "sPPs", "sPP-", "", "sPPP"].map(|answers| found(1, answers));
    assert_eq!(seen, [true, false, false, false, false, true]);
    assert!(!found(3, "ssPP"), "it was found out of step since");
}

/// `standing`: the record of the member that has the role now.
fn adopted(first: &str, standing: Option<&str>) -> Plan {
    let drift = seen(0, first, "ssPP").expect("it has moved");
    let mut situation = situation();
    situation.standings.extend(standing.map(|standing| (drift.member.clone(), standing.to_owned())));
    let runbook = adoption::runbook(&drift, standing.is_some());
    let (name, to) = ("adopt".parse().expect("a name"), Some(drift.member));
    let request = Request { runbook: name, to, inputs: BTreeMap::new(), ..request() };
    plan(&the_group(), &runbook, &situation, &request).unwrap_or_else(|fault| panic!("{fault}"))
}

#[test]
fn the_record_follows_and_nothing_is_ordered_of_any_host() {
    let plain = adopted("PPss", None);
    assert_eq!((plain.tasks().count(), plain.steps().count()), (0, 1));
    assert_eq!(
        consequence::sentence(&plain),
        "db2 is primary of pom already, and is recorded so instead of db1 (epoch 4 to 5). \
         Nothing is ordered of any host. db1 stays as a standby."
    );
    // The state of the old primary is not known, and the new one was detached as far as Baton knew.
    let silent = adopted("PP--", Some("detached since pom-3"));
    let told = consequence::sentence(&silent);
    let expected =
        " Transactions not yet replicated from db1 will be lost. db1 is left detached until it has rejoined.";
    assert!(told.ends_with(expected), "{told}");
    assert!(silent.rejoins_before_transfer(&"db2".parse().expect("a name")));
}

#[test]
fn an_answer_tells_who_is_primary_where_its_sample_says_how() {
    let samples = "connections:
  here: { kind: sqlserver, host: 10.0.0.1, database: shop, user: baton }
samples:
  ag: { on: database, action: { mssql.ag.sample: { group: SHOP, connection: here } } }
  follows:
    on: database
    action: { sql.query: { connection: here, sql: select 0 as follows } }
    primary: rows[0].follows == 0
  service: { on: database, action: { service.running: { name: db } } }
";
    let group = parse_group("pom.yaml", &format!("{GROUP}{samples}")).unwrap_or_else(|faults| panic!("{faults:#?}"));
    let questions = sample::questions(&group, &situation());
    let says = |sample: &str, answer: Value| {
        let question = questions.iter().find(|question| question.sample.as_str() == sample).expect("it is asked");
        question.is_primary(&answer).map(|says| says.ok())
    };
    assert_eq!(says("ag", json!({ "role": "PRIMARY", "databases": [] })), Some(Some(true)));
    assert_eq!(says("ag", json!({ "role": "RESOLVING" })), Some(Some(false)));
    assert_eq!(says("follows", json!({ "rows": [{ "follows": "0" }] })), Some(Some(true)), "as exact numbers come");
    assert_eq!(says("follows", json!({ "rows": [] })), Some(None));
    assert_eq!(says("service", json!({ "role": "PRIMARY" })), None);

    let group = questions.iter().find(|question| question.sample.as_str() == "ag").expect("it is asked");
    let follows = |role: &str, suspended: Value, state: &str| {
        let copy = json!({ "name": "a", "is_suspended": suspended, "synchronization_state": state });
        group.is_following(&json!({ "role": role, "databases": [copy] }))
    };
    assert_eq!(follows("SECONDARY", json!(false), "SYNCHRONIZING"), Some(true));
    for (role, suspended, state) in [
        ("SECONDARY", json!(true), "NOT SYNCHRONIZING"),
        ("SECONDARY", Value::Null, "SYNCHRONIZED"),
        ("SECONDARY", json!(false), "INITIALIZING"),
        ("PRIMARY", json!(false), "SYNCHRONIZED"),
    ] {
        assert_eq!(follows(role, suspended.clone(), state), Some(false), "{role} {suspended} {state}");
    }
    assert_eq!(group.is_following(&json!({ "role": "SECONDARY", "databases": [] })), Some(false));
}
