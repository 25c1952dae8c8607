//! Checks that each product (a reusable group template) behaves exactly like the hand-written runbooks in
//! `deploy/runbooks`.
//!
//! Every runbook is planned in both forms, for each pair of old and new primary, each input, and each set of values
//! saved by earlier runs (facts). `cases/PRODUCT.yaml` lists extra facts, values for required inputs, and variants of
//! the group file. A variant changes the product's example file (`short`), the hand-written group file (`plain`), or
//! `both`.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use baton_model::{
    assignment::HostRole,
    expression::{Expression, StringTemplate, TemplatePart},
    group::Group,
    ids::{Epoch, MemberName},
    outcome::Fault,
    parse::{parse_group, parse_runbook},
    plan::RunbookKind,
    runbook::Runbook,
    time::Moment,
    yaml,
};
use baton_planner::{GroupPlanningState, PlanRequest, assign::assignments, plan, sample::sample_queries};
use baton_test_kit::repository;
use serde_json::{Value, json};

use crate::expand;

/// The maximum number of lines in a product's example group file, not counting comments.
const EXAMPLE_LINES_MAX: usize = 30;
const RULE_NOT_MET: &str = "BTN-0139";

#[test]
fn postgresql_product_yields_same_plans_as_standalone_runbooks() {
    assert_equivalent("postgresql", "");
}

#[test]
fn avaya_pom_product_yields_same_plans_as_standalone_runbooks() {
    assert_equivalent("avaya-pom", "");
}

#[test]
fn teradata_data_mover_product_yields_same_plans_as_standalone_runbooks() {
    assert_equivalent("teradata-data-mover", "");
}

#[test]
fn mariadb_product_yields_same_plans_as_standalone_runbooks() {
    assert_equivalent("mariadb", "");
}

fn read(path: &str) -> String {
    std::fs::read_to_string(repository::path(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn to_json(text: &str) -> Value {
    yaml::parse("file", text).unwrap_or_else(|errors| panic!("{errors:#?}")).to_json()
}

/// A group with its runbooks by name.
struct GroupWithRunbooks {
    group: Group,
    runbooks: BTreeMap<String, Runbook>,
}

impl GroupWithRunbooks {
    fn parse(text: &str, read_runbook: impl Fn(&str) -> String) -> Self {
        let group = parse_group("group", text).unwrap_or_else(|errors| panic!("{errors:#?}"));
        let parse =
            |file: &String| parse_runbook(file, &read_runbook(file)).unwrap_or_else(|errors| panic!("{errors:#?}"));
        let runbooks = group.runbooks.iter().map(|(name, file)| (name.to_string(), parse(file))).collect();
        Self { group, runbooks }
    }
}

/// Asserts that the product gives the same plans as the hand-written runbooks. `suffix` selects which group files to
/// compare: `-tenant` selects `example-tenant.yaml` and `group-tenant.yaml`.
fn assert_equivalent(product: &str, suffix: &str) {
    let example = read(&format!("deploy/products/{product}/1/example{suffix}.yaml"));
    assert!(example.lines().filter(|line| !line.trim_start().starts_with('#')).count() <= EXAMPLE_LINES_MAX);
    let plain_directory = format!("deploy/{}/{product}", if product == "mariadb" { "samples" } else { "runbooks" });
    let plain_group = read(&format!("{plain_directory}/group{suffix}.yaml"));
    let cases = to_json(&read(&format!("coordinator/planner/tests/products/cases/{product}{suffix}.yaml")));
    let mut planned = BTreeSet::new();
    for (number, variant) in after_empty(&cases["variants"]).enumerate() {
        let patched = |text: &str, side: &str| match number {
            0 => text.to_owned(),
            _ => patch(patch(to_json(text), &variant["both"]), &variant[side]).to_string(),
        };
        let expansion = expand(&[("example.yaml", &patched(&example, "short"))])
            .unwrap_or_else(|errors| panic!("variant {number}:\n{errors}"));
        let short = GroupWithRunbooks::parse(&expansion.files[0].1, |file| {
            expansion.files.iter().find(|(path, _)| path == file).expect("an expanded runbook").1.clone()
        });
        let plain = GroupWithRunbooks::parse(&patched(&plain_group, "plain"), |file| {
            read(&format!("{plain_directory}/{file}"))
        });
        assert_same(&format!("variant {number}"), &describe_group(&plain), &describe_group(&short));
        for (name, runbook) in &plain.runbooks {
            for (state, request) in scenarios(&plain.group, name, runbook, &cases) {
                let [expected, actual] = [&plain, &short].map(|side| describe_plan(side, name, &state, &request));
                if expected != actual {
                    assert_same(&format!("variant {number}, {state:?}, {request:?}: plan"), &expected, &actual);
                }
                planned.extend(expected.get("stages").map(|_| name.clone()));
            }
        }
    }
    let listed: BTreeSet<String> =
        to_json(&plain_group)["runbooks"].as_object().expect("runbooks").keys().cloned().collect();
    assert_eq!(planned, listed, "every runbook must be planned successfully at least once");
}

/// Yields an empty mapping, which stands for the unmodified case, and then each item of `list`.
fn after_empty(list: &Value) -> impl Iterator<Item = Value> {
    std::iter::once(json!({})).chain(list.as_array().cloned().unwrap_or_default())
}

/// Returns every combination of primary, facts, target, inputs and acceptance of data loss.
fn scenarios(group: &Group, name: &str, runbook: &Runbook, cases: &Value) -> Vec<(GroupPlanningState, PlanRequest)> {
    let acceptances: &[bool] = if runbook.kind == RunbookKind::Forced { &[true, false] } else { &[true] };
    let mut all = Vec::new();
    for primary in group.members.keys() {
        let targets: Vec<_> = match runbook.has_transfer() {
            true => group.members.keys().filter(|member| *member != primary).cloned().map(Some).collect(),
            false => vec![None],
        };
        for inputs in input_combinations(group, runbook, &cases["inputs"]) {
            for (to, accepted) in targets.iter().flat_map(|to| acceptances.iter().map(move |accepted| (to, accepted))) {
                let request = PlanRequest {
                    runbook: name.parse().expect("a name"),
                    to: to.clone(),
                    inputs: inputs.clone(),
                    reason: "a test".to_owned(),
                    overrides: runbook.window.iter().map(|_| ("window".to_owned(), "a test".to_owned())).collect(),
                    accepted_data_loss: *accepted,
                    now: Moment(1_790_000_000_000),
                };
                all.extend(after_empty(&cases["facts"]).map(|facts| (group_state(primary, facts), request.clone())));
            }
        }
    }
    all
}

fn group_state(primary: &MemberName, facts: Value) -> GroupPlanningState {
    let facts = serde_json::from_value(facts).expect("facts are a mapping");
    GroupPlanningState {
        primary: primary.clone(),
        epoch: Epoch(4),
        revision: 1,
        facts,
        member_statuses: BTreeMap::new(),
        dependencies: Default::default(),
    }
}

/// Merges mappings, and removes the keys whose patch is null.
fn patch(target: Value, changes: &Value) -> Value {
    match (target, changes) {
        (target, Value::Null) => target,
        (Value::Object(mut fields), Value::Object(changes)) => {
            for (key, change) in changes {
                let old = fields.remove(key).unwrap_or(Value::Null);
                fields.extend((!change.is_null()).then(|| (key.clone(), patch(old, change))));
            }
            Value::Object(fields)
        }
        (_, replacement) => replacement.clone(),
    }
}

fn input_combinations(group: &Group, runbook: &Runbook, given: &Value) -> Vec<BTreeMap<String, String>> {
    let mut combinations = vec![BTreeMap::new()];
    for (name, input) in &runbook.inputs {
        let mut values: Vec<Option<String>> = match json!(input.kind).as_str() {
            Some("boolean") => vec![Some("true".to_owned()), Some("false".to_owned())],
            Some("choice") => input.choices.iter().map(|choice| Some(choice.clone())).collect(),
            Some("member") => group.members.keys().map(|member| Some(member.to_string())).collect(),
            _ => given[name].as_array().into_iter().flatten().map(|value| value.as_str().map(str::to_owned)).collect(),
        };
        if values.is_empty() || (!input.required && input.default.is_none()) {
            values.push(None);
        }
        let extend = |inputs: &BTreeMap<String, String>, value: &Option<String>| {
            inputs.clone().into_iter().chain(value.clone().map(|value| (name.clone(), value))).collect()
        };
        combinations =
            combinations.iter().flat_map(|inputs| values.iter().map(|value| extend(inputs, value))).collect();
    }
    combinations
}

/// Describes the group's behaviour outside runs: its probes, stop actions, periodic queries and policies.
fn describe_group(definition: &GroupWithRunbooks) -> Value {
    let GroupWithRunbooks { group, runbooks } = definition;
    let state = group_state(&group.primary, json!({}));
    let samples = sample_queries(group, &state).into_iter().map(|query| {
        let action = query.action.expect("the sample is valid");
        let rules = [query.role, query.follows].map(|rule| rule.map(|rule| rule.to_string()));
        json!([
            query.sample,
            query.host,
            query.every,
            action.action,
            action.params,
            rules,
            format!("{:?}", query.replication)
        ])
    });
    let headers = runbooks.iter().map(|(name, runbook)| {
        let rules = runbook.target.iter().chain(&runbook.require).map(|rule| &rule.guard);
        let header = json!([
            runbook.name,
            format!("{:?}", runbook.inputs),
            runbook.tried_with,
            runbook.window,
            rules.collect::<Vec<_>>()
        ]);
        (name.clone(), header)
    });
    json!({
        "assignments": assignments(group, &state, |_| HostRole::Primary),
        "without_alert": baton_planner::assign::components_without_alert(group, &state),
        "samples": samples.collect::<Vec<_>>(),
        "runbooks": headers.collect::<BTreeMap<_, _>>(),
        "policies": [json!(group.automatic), json!(group.lease), json!(group.windows), json!(group.alike), json!(group.members.keys().collect::<Vec<_>>())],
    })
}

/// Plans a runbook and returns the plan or error as JSON. The JSON is normalized, so that equivalent expressions
/// compare equal.
fn describe_plan(
    definition: &GroupWithRunbooks,
    runbook: &str,
    state: &GroupPlanningState,
    request: &PlanRequest,
) -> Value {
    let mut plan = match plan(&definition.group, &definition.runbooks[runbook], state, request) {
        Ok(plan) => json!(plan),
        Err(fault) => return describe_refusal(&fault),
    };
    let fields = plan.as_object_mut().expect("a plan is an object");
    fields.remove("runbook_digest");
    let scope = fields.remove("scope").expect("a plan has a scope");
    normalize(&mut plan, &scope);
    plan
}

/// Drops the parts of a planning error that depend on how the runbook is written: line numbers and the quoted rule.
fn describe_refusal(fault: &Fault) -> Value {
    let parts = fault.message.split(", line ").map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
    let message: String = parts.collect();
    json!([fault.code, if fault.code == RULE_NOT_MET { message.split(" (").next() } else { Some(message.as_str()) }])
}

fn normalize(value: &mut Value, scope: &Value) {
    match value {
        Value::Object(fields) if fields.get("condition") == Some(&json!("never")) => drop(fields.remove("expression")),
        Value::Object(fields) if fields.get("condition") == Some(&json!("deferred")) => {
            let source = fields["expression"].as_str().expect("an expression");
            *value = describe_expression(&Expression::parse(source).expect("a valid expression"), scope);
        }
        Value::Object(fields) => fields.values_mut().for_each(|field| normalize(field, scope)),
        Value::Array(items) => items.iter_mut().for_each(|item| normalize(item, scope)),
        Value::String(text) => {
            let Some(template) = StringTemplate::parse(text).ok().filter(|template| template.expressions().count() > 0)
            else {
                return;
            };
            let parts = template.parts.iter().map(|part| match part {
                TemplatePart::Expression(expression) => describe_expression(expression, scope),
                other => json!(format!("{other:?}")),
            });
            *value = parts.collect();
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Describes an expression that is evaluated during the run: its source, and the values that it will read.
fn describe_expression(expression: &Expression, scope: &Value) -> Value {
    let values = expression.paths().into_iter().filter(|path| path[0] == "vars").map(|path| {
        (path.join("."), json!(scope.pointer(&format!("/{}", path.join("/"))).into_iter().collect::<Vec<_>>()))
    });
    json!({ "source": expression.source(), "reads": values.collect::<BTreeMap<_, _>>() })
}

/// Returns an expression's syntax tree without node ids, so that whitespace and redundant parentheses do not matter.
fn syntax_tree(source: &Value) -> String {
    thread_local!(static TREES: RefCell<BTreeMap<String, String>> = RefCell::default());
    let source = source.as_str().unwrap_or_default();
    let parse = || {
        let tree = format!("{:?}", cel::parser::Parser::new().parse(source));
        tree.split("id: ").map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())).collect()
    };
    TREES.with_borrow_mut(|trees| trees.entry(source.to_owned()).or_insert_with(parse).clone())
}

/// Panics with the path of the first difference.
fn assert_same(place: &str, plain: &Value, short: &Value) {
    match (plain, short) {
        _ if plain == short => {}
        (Value::Object(expected), Value::Object(actual)) if expected.contains_key("reads") => assert!(
            expected.get("reads") == actual.get("reads")
                && (plain["source"] == short["source"]
                    || syntax_tree(&plain["source"]) == syntax_tree(&short["source"])),
            "{place}:\nplain: {} with {}\nshort: {} with {}",
            plain["source"],
            plain["reads"],
            short["source"],
            short["reads"]
        ),
        (Value::Object(expected), Value::Object(actual)) => {
            let step = expected.get("id").map(|id| format!(" (step {id}: {})", plain["name"])).unwrap_or_default();
            for key in expected.keys().chain(actual.keys()).collect::<BTreeSet<_>>() {
                assert_same(&format!("{place}{step}.{key}"), &plain[key], &short[key]);
            }
        }
        (Value::Array(expected), Value::Array(actual)) => {
            for index in 0..expected.len().max(actual.len()) {
                assert_same(&format!("{place}[{index}]"), &plain[index], &short[index]);
            }
            assert_eq!(expected.len(), actual.len(), "{place}: different lengths");
        }
        _ => panic!("{place}:\nplain: {plain}\nshort: {short}"),
    }
}

mod slow {
    use super::*;

    #[test]
    fn genesys_framework_product_yields_same_plans_as_standalone_runbooks() {
        assert_equivalent("genesys-framework", "");
    }

    #[test]
    fn horizon_daas_provider_product_yields_same_plans_as_standalone_runbooks() {
        assert_equivalent("horizon-daas", "-provider");
    }

    #[test]
    fn horizon_daas_tenant_product_yields_same_plans_as_standalone_runbooks() {
        assert_equivalent("horizon-daas", "-tenant");
    }

    #[test]
    fn persistent_chat_product_yields_same_plans_as_standalone_runbooks() {
        assert_equivalent("persistent-chat", "");
    }
}
