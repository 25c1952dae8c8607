//! Property tests with fixed seeds. Substituting named values must not change an expression's meaning, and expansion
//! must preserve any string.

use baton_model::expression::{Expression, ExpressionScope, render};
use proptest::{prelude::*, test_runner::RngSeed};
use serde_json::json;

use crate::language::steps;

/// Generates expressions with as few parentheses as possible. `x` is the only variable.
fn expression(leaf: &'static str) -> impl Strategy<Value = String> {
    let operand = proptest::sample::select(leaf.split(' ').collect::<Vec<_>>());
    let prefix = proptest::sample::select(vec!["", "", "", "", "!", "-"]);
    let operator = proptest::sample::select(vec!["+", "-", "*", "/", "==", "<", "&&", "||", "? 7 :", "? false :"]);
    proptest::collection::vec((operator, prefix, operand), 1..4).prop_map(|terms| {
        let text: Vec<String> = terms
            .iter()
            .flat_map(|(operator, prefix, operand)| [(*operator).to_owned(), format!("{prefix}{operand}")])
            .collect();
        text[1..].join(" ")
    })
}

fn evaluate(source: &str) -> Option<serde_json::Value> {
    Expression::parse(source).ok()?.evaluate(&ExpressionScope::new()).ok()
}

/// Writes a string as a YAML scalar in which every character is escaped.
fn yaml_string(text: &str) -> String {
    format!("\"{}\"", text.chars().map(|c| format!("\\U{:08x}", u32::from(c))).collect::<String>())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, rng_seed: RngSeed::Fixed(40), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn substitution_into_expression_preserves_operator_precedence(value in expression("2 3 true false"), user in expression("x x 5 true")) {
        let expanded = steps(&format!("let: {{ x: \"${{{value}}}\" }}\nsteps: [{{ a: \"${{{user}}}\" }}]")).expect("valid");
        let text = expanded[0]["a"].as_str().expect("a template");
        let source = &text[2..text.len() - 1];
        prop_assert_eq!(evaluate(source), evaluate(&user.replace('x', &format!("({value})"))), "{}", source);
    }

    #[test]
    fn any_literal_text_survives_substitution_and_output(first in "[${}'\"\\\\ #:a\n\u{85}\u{2028}é]{0,6}", second in "[${}a]{0,3}|\\PC{0,4}") {
        let literal = |text: &str| yaml_string(&text.replace("${", "$${"));
        let body = format!("let: {{ a: {}, b: {} }}\nsteps: [{{ joined: \"${{a}}${{b}}\", summed: \"${{a + b}}\" }}]", literal(&first), literal(&second));
        let rendered = render(&steps(&body).expect("valid"), &ExpressionScope::new(), &Default::default()).expect("valid templates");
        let text = format!("{first}{second}");
        prop_assert_eq!(rendered.value, json!([{ "joined": text, "summed": text }]));
    }
}
