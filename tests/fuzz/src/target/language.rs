//! Fuzz targets for user-written input: YAML, groups, runbooks, expressions and templates, and the plans built from
//! them.

use std::{collections::BTreeMap, sync::LazyLock};

use baton_model::{
    expression::{Expression, ExpressionScope, StringTemplate, render},
    group::Group,
    ids::Epoch,
    lint,
    parse::{parse_group, parse_runbook},
    runbook::Runbook,
    time::Moment,
    yaml,
};
use baton_planner::{GroupPlanningState, PlanRequest};
use baton_test_kit::repository;
use serde_json::{Value, json};

use super::{FuzzTarget, combine_shapes, shape, shape_of, text};
use crate::corpus;

pub(super) const ALL: &[FuzzTarget] = &[
    FuzzTarget { name: "yaml", description: "the YAML parser", corpus: corpus::yaml_files, feed: read },
    FuzzTarget { name: "group", description: "group files", corpus: groups, feed: group },
    FuzzTarget {
        name: "runbook",
        description: "runbook files, and plans made from them",
        corpus: runbooks,
        feed: runbook,
    },
    FuzzTarget {
        name: "expression",
        description: "parsing and evaluation of CEL",
        corpus: corpus::expressions,
        feed: expression,
    },
    FuzzTarget {
        name: "template",
        description: "parsing and rendering of ${…} templates",
        corpus: templates,
        feed: template,
    },
];

fn yaml_files_with_line_prefix(word: &str) -> Vec<Vec<u8>> {
    let all = corpus::yaml_files().into_iter();
    all.filter(|text| String::from_utf8_lossy(text).lines().any(|line| line.starts_with(word))).collect()
}

fn groups() -> Vec<Vec<u8>> {
    yaml_files_with_line_prefix("group:")
}

fn runbooks() -> Vec<Vec<u8>> {
    yaml_files_with_line_prefix("runbook:")
}

/// Returns every value in the repository's YAML files that contains a `${…}` template.
fn templates() -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    for text in corpus::yaml_files() {
        for line in String::from_utf8_lossy(&text).lines().filter(|line| line.contains("${")) {
            let value = line.split_once(": ").map_or(line, |(_, value)| value).trim().trim_matches('"');
            found.push(value.as_bytes().to_vec());
        }
    }
    found
}

fn read(case: &[u8]) -> u64 {
    shape_of(yaml::parse("case.yaml", &text(case)).map_err(|faults| join_messages(&faults)))
}

fn join_messages(faults: &[impl ToString]) -> String {
    faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

fn group(case: &[u8]) -> u64 {
    let text = text(case);
    let parsed = parse_group("case.yaml", &text);
    if let Ok(group) = &parsed {
        assert_round_trip::<Group>(group);
        // Evaluate the maintenance windows at various times throughout the year.
        for window in group.windows.values() {
            for day in (0..366).step_by(61) {
                let at = Moment(1_790_000_000_000 + day * 86_400_000);
                drop((window.is_open(at), window.next_opening(at), window.openings(at, 3)));
            }
        }
    }
    let checked = lint::check_files(&[("case.yaml".to_owned(), text)]);
    combine_shapes([shape_of(parsed.map_err(|faults| join_messages(&faults))), shape(&join_messages(&checked))])
}

fn assert_round_trip<T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T) {
    let written = serde_json::to_vec(value).expect("the value serializes");
    let read: T = serde_json::from_slice(&written).expect("the serialized value deserializes");
    assert_eq!(&read, value, "the value round-trips");
}

/// Returns the shipped example group, which has the host roles that the fuzzed runbooks refer to.
fn sample_group() -> &'static Group {
    static GROUP: LazyLock<Group> = LazyLock::new(|| {
        let files = corpus::expand_example(repository::path("deploy/products/avaya-pom/1/example.yaml"));
        parse_group("group.yaml", &files[0]).expect("the shipped group is valid")
    });
    &GROUP
}

fn runbook(case: &[u8]) -> u64 {
    let parsed = parse_runbook("case.yaml", &text(case));
    let Ok(runbook) = &parsed else { return shape_of(parsed.map_err(|faults| join_messages(&faults))) };
    assert_round_trip::<Runbook>(runbook);
    let group = sample_group();
    let planning_state = GroupPlanningState {
        primary: group.primary.clone(),
        epoch: Epoch(1),
        revision: 1,
        facts: BTreeMap::new(),
        member_statuses: BTreeMap::new(),
        dependencies: Default::default(),
        primary_settings: None,
    };
    let request = PlanRequest {
        runbook: runbook.name.clone(),
        to: group.members.keys().find(|member| **member != group.primary).cloned(),
        inputs: runbook.inputs.keys().map(|name| (name.clone(), "1".to_owned())).collect(),
        reason: String::new(),
        overrides: BTreeMap::from([("window".to_owned(), "a case".to_owned())]),
        accepted_data_loss: false,
        now: Moment(1_790_000_000_000),
    };
    let planned = baton_planner::plan(group, runbook, &planning_state, &request);
    if let Ok(plan) = &planned {
        assert_round_trip(plan);
        assert_eq!(plan.digest(), plan.clone().digest());
    }
    shape_of(planned.map(|plan| plan.stages.len()))
}

/// Returns a small set of example variables for evaluating expressions.
fn scope() -> &'static ExpressionScope {
    static SCOPE: LazyLock<ExpressionScope> = LazyLock::new(|| {
        let host = json!({ "name": "h1", "address": "10.0.0.1", "site": "east", "vars": { "port": 5041, "list": ["a", "b"] } });
        let member =
            json!({ "name": "db1", "site": "east", "vars": {}, "hosts": { "database": [host] }, "database": host });
        let scope: BTreeMap<String, Value> = serde_json::from_value(json!({
            "group": { "name": "pom", "primary": "db1", "epoch": 3, "members": { "db1": member }, "others": [member] },
            "old": member, "new": member, "host": host, "item": "fdb", "input": { "mode": "full", "count": 3, "names": ["x"], "nothing": null },
            "vars": { "service": "POM", "databases": ["fdb", "edb"], "checks": {} }, "facts": { "kept": 1.5 }, "rows": [{ "waiting": 0 }],
            "hosts": { "h1": host }, "accepted_data_loss": false,
        }))
        .expect("a map");
        scope.into_iter().collect()
    });
    &SCOPE
}

fn expression(case: &[u8]) -> u64 {
    let text = text(case);
    let parsed = Expression::parse(&text);
    let Ok(expression) = &parsed else { return shape_of(parsed.map(drop)) };
    drop((expression.references(), expression.paths(), expression.required_paths(), expression.secret()));
    combine_shapes([
        u64::from(expression.mentions_secret()),
        shape_of(expression.evaluate(scope())),
        shape_of(expression.holds(scope())),
    ])
}

fn template(case: &[u8]) -> u64 {
    let text = text(case);
    let parsed = StringTemplate::parse(&text);
    if let Ok(template) = &parsed {
        drop((template.references(), template.single_expression(), template.secrets().count()));
    }
    let value = Value::from(text);
    let deferred = ["found".to_owned()].into();
    let rendered = render(&value, scope(), &deferred).map(|rendered| rendered.value);
    // Escaping a text and then rendering it as a template must return the original text.
    let escaped = baton_model::expression::escape(&value);
    let back = render(&escaped, &ExpressionScope::new(), &Default::default()).map(|rendered| rendered.value);
    assert_eq!(back.as_ref().ok(), Some(&value), "escaped text round-trips: {back:?}");
    shape_of(rendered)
}
