//! Evaluates the `expect` expression of a step.

use std::collections::BTreeMap;

use baton_model::{expression::Expression, outcome::Fault};
use serde_json::Value;

/// Evaluates an `expect` expression with these variables.
pub fn evaluate_expect(expect: &str, scope: &BTreeMap<String, Value>) -> Result<bool, Fault> {
    evaluate_boolean(&parse_expect(expect)?, scope)
}

pub fn parse_expect(expect: &str) -> Result<Expression, Fault> {
    Expression::parse(expect).map_err(|error| expect_fault(expect, &error.to_string()))
}

pub fn evaluate_boolean(expectation: &Expression, scope: &BTreeMap<String, Value>) -> Result<bool, Fault> {
    let expect = expectation.source();
    match expectation.evaluate(scope).map_err(|error| expect_fault(expect, &error.to_string()))? {
        Value::Bool(answer) => Ok(answer),
        other => Err(expect_fault(expect, &format!("evaluated to {other} instead of true or false"))),
    }
}

fn expect_fault(expect: &str, reason: &str) -> Fault {
    Fault::new(
        btn::EXPECT_NOT_EVALUATED,
        format!("cannot evaluate the \"expect\" expression {expect:?}: {reason}"),
        "Correct the step's `expect` expression.",
    )
}
