//! Property tests: the parsers never panic, and substituted values are never evaluated as templates.

use std::collections::BTreeSet;

use baton_model::{
    action::sql::{DatabaseKind, SqlQuerySideEffect},
    expression::{Expression, ExpressionScope, StringTemplate, escape, render},
    lint, parse, yaml,
};
use proptest::prelude::*;
use serde_json::{Value, json};

/// Generates text from keywords and syntax tokens, which reaches deeper into the parsers than random bytes.
fn fragments() -> impl Strategy<Value = String> {
    let words = prop::sample::select(vec![
        "group",
        "runbook",
        "members",
        "hosts",
        "steps",
        "on",
        "pom",
        "service.stop",
        "sql.query",
        "connection",
        "name",
        "role.transfer",
        "role.detached",
        "coordinators.unreachable",
        "target",
        "require",
        "expect",
        "because",
        "guard",
        "candidate.site",
        "confirm",
        "together",
        "for",
        "when",
        "undo",
        "inputs",
        "vars",
        "windows",
        "automatic",
        "type",
        "choice",
        "default",
        "item",
        ": ",
        ":\n",
        "\n",
        "\n  ",
        "\n    ",
        "\n  - ",
        "- ",
        "{ ",
        " }",
        "[",
        "]",
        ", ",
        "\"",
        "'",
        "${",
        "}",
        "$${",
        "secret('x')",
        "vars.a",
        "input.b",
        "==",
        "&&",
        "1",
        "0640",
        "5m",
        "22:00",
        "no",
        "true",
        "~",
        "&a",
        "*a",
        "!t",
        "---",
        "#",
        "\t",
        "|",
        ">",
        "é",
        "\u{feff}",
    ]);
    prop::collection::vec(words, 0..60).prop_map(|words| words.concat())
}

/// Generates a sample file with one range replaced by random tokens.
fn mutated(sample: &'static str) -> impl Strategy<Value = String> {
    (0..sample.len(), 0usize..40, fragments()).prop_map(move |(at, length, put)| {
        let boundary = |mut at: usize| {
            while !sample.is_char_boundary(at) {
                at -= 1;
            }
            at
        };
        let (start, end) = (boundary(at), boundary((at + length).min(sample.len())));
        let put: String = put.chars().take(12).collect();
        format!("{}{put}{}", &sample[..start], &sample[end..])
    })
}

const GROUP: &str = include_str!("../samples/group.yaml");
const RUNBOOK: &str = include_str!("../samples/runbook.yaml");

fn any_text() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<String>(),
        prop::collection::vec(any::<u8>(), 0..300).prop_map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
        fragments(),
        fragments().prop_map(|text| format!("group: {text}")),
        fragments().prop_map(|text| format!("runbook: r\nsteps:\n  - {text}")),
        mutated(GROUP),
        mutated(RUNBOOK),
    ]
}

fn json_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        prop::num::f64::NORMAL.prop_map(Value::from),
        any::<String>().prop_map(Value::from),
        fragments().prop_map(Value::from),
        Just(Value::from("${secret('root')}")),
        Just(Value::from("${vars.other}$${${")),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map("[a-z]{1,6}", inner, 0..4)
                .prop_map(|map| Value::Object(map.into_iter().collect())),
        ]
    })
}

fn scope(vars: Value) -> ExpressionScope {
    ExpressionScope::from([("vars".to_owned(), vars)])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn file_parsers_never_panic_on_arbitrary_text(text in any_text()) {
        let _ = yaml::parse("f", &text);
        let _ = parse::parse_group("f", &text);
        let _ = parse::parse_runbook("f", &text);
        let _ = (SqlQuerySideEffect::of(DatabaseKind::Postgres, &text), SqlQuerySideEffect::of(DatabaseKind::Sqlserver, &text));
        let files = [("f".to_owned(), text)];
        let _ = (lint::check_warnings(&files), lint::check_values(&files));
        let diagnostics = lint::check_files(&files);
        prop_assert!(diagnostics.len() <= 50);
        prop_assert!(diagnostics.is_sorted_by_key(|fault| (fault.line, fault.column)));
    }

    #[test]
    fn expressions_never_panic_on_arbitrary_text(text in prop_oneof![any::<String>(), fragments()], vars in json_value()) {
        if let Ok(expression) = Expression::parse(&text) {
            let _ = expression.evaluate(&scope(vars));
        }
        let _ = StringTemplate::parse(&text);
    }

    #[test]
    fn template_rendering_does_not_evaluate_substituted_values(value in json_value()) {
        prop_assume!(!value.to_string().contains("\"pieces\""));
        let params = json!({ "whole": "${vars.it}", "later": "${state.x}" });
        let waiting = BTreeSet::from(["state".to_owned()]);
        let scope = ExpressionScope::from([("vars".to_owned(), json!({ "it": value.clone(), "other": "evaluated" }))]);
        let first = render(&params, &scope, &waiting).expect("renders");
        let mut known = scope.clone();
        known.insert("state".to_owned(), json!({ "x": value.clone() }));
        let second = render(&first.value, &known, &BTreeSet::new()).expect("renders");
        prop_assert_eq!(&second.value["whole"], &value);
        prop_assert_eq!(&second.value["later"], &value);
    }

    #[test]
    fn string_interpolation_does_not_evaluate_substituted_values(value in prop_oneof![any::<String>(), fragments()]) {
        let rendered = render(&json!("<${vars.it}>"), &scope(json!({ "it": value.clone() })), &BTreeSet::new()).expect("renders");
        prop_assert_eq!(rendered.value, json!(format!("<{value}>")));
    }

    #[test]
    fn escaping_then_rendering_template_returns_original_value(value in json_value()) {
        let rendered = render(&escape(&value), &ExpressionScope::new(), &BTreeSet::new()).expect("renders");
        prop_assert_eq!(rendered.value, value);
    }

    #[test]
    fn expression_evaluation_is_deterministic(vars in json_value()) {
        for source in ["vars", "vars.map(k, k)", "vars.filter(k, true)", "[vars, vars]", "{'a': vars}"] {
            let expression = Expression::parse(source).expect("parses");
            let over = scope(vars.clone());
            prop_assert_eq!(expression.evaluate(&over).ok(), expression.evaluate(&over).ok());
        }
    }
}
