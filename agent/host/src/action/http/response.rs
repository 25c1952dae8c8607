//! Compares an HTTP response with an `expect` expression, and extracts what a task may report about the response.

use baton_model::{
    expression::{Expression, ExpressionScope},
    outcome::{DATA_BYTES_MAX, Fault},
};
use serde_json::{Value, json};

use super::exchange::excerpt;
use crate::{
    action::{
        ActionContext,
        wait::http::{BODY_BYTES_MAX, HttpResponse},
    },
    secrets::passwords,
};

/// The largest JSON document that is registered. The rest of the limit is for the other fields.
const JSON_BYTES_MAX: usize = DATA_BYTES_MAX - 64;

/// An optional expression over `status`, `body` and `json`.
pub struct HttpResponseExpectation(Option<Expression>);

pub enum HttpResponseMatch {
    Expected,
    /// The status is not 2xx, and the expression does not check it.
    UnexpectedStatus,
    /// The expression is false. The text continues a sentence about the response.
    Unsatisfied(String),
    /// The expression has no value for this response. The text continues a sentence about the response.
    NotEvaluated(String),
}

impl HttpResponseExpectation {
    /// `label` names the expression in error messages.
    pub fn parse(label: &str, text: Option<&str>) -> Result<Self, Fault> {
        text.map(Expression::parse).transpose().map(Self).map_err(|error| {
            Fault::new(
                btn::INVALID_EXPECT,
                format!("invalid expression in {label}: {error}"),
                "Correct the expression.",
            )
        })
    }

    pub fn uses_status(&self) -> bool {
        self.0.as_ref().is_some_and(|expression| expression.references().contains("status"))
    }

    pub fn compare(&self, response: &HttpResponse) -> HttpResponseMatch {
        if !self.uses_status() && !(200..300).contains(&response.status) {
            return HttpResponseMatch::UnexpectedStatus;
        }
        self.evaluate(response)
    }

    /// Evaluates only the expression, whatever the status is.
    pub fn evaluate(&self, response: &HttpResponse) -> HttpResponseMatch {
        let Some(expression) = &self.0 else { return HttpResponseMatch::Expected };
        let document = parse_json(response);
        let hint = match document.is_null() && expression.references().contains("json") {
            true if response.body.len() >= BODY_BYTES_MAX => " (only the first 1 MiB of the body is read)",
            true => " (the body is not JSON)",
            false => "",
        };
        let body = json!(String::from_utf8_lossy(&response.body).trim());
        let scope = [("status", json!(response.status)), ("body", body), ("json", document)];
        let scope: ExpressionScope = scope.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        match expression.holds(&scope) {
            Ok(true) => HttpResponseMatch::Expected,
            Ok(false) => HttpResponseMatch::Unsatisfied(format!("which does not satisfy {expression}{hint}")),
            Err(error) => {
                HttpResponseMatch::NotEvaluated(format!("for which \"expect\" cannot be evaluated{hint}: {error}"))
            }
        }
    }
}

/// Returns the body as JSON, or null if it is not JSON.
fn parse_json(response: &HttpResponse) -> Value {
    let body = response.body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&response.body);
    serde_json::from_slice(body).unwrap_or_default()
}

/// Returns the data for `register`. A response that is too large must not fail a request that has taken effect.
pub fn result_data(response: &HttpResponse, context: &ActionContext) -> Value {
    let mut document = mask_passwords(context.redactor().redact_value(parse_json(response)));
    if document.to_string().len() > JSON_BYTES_MAX {
        context.output().line(format!("The response exceeds {JSON_BYTES_MAX} bytes, so \"json\" is null."));
        document = Value::Null;
    }
    json!({ "status": response.status, "json": document })
}

/// Hides the credentials that a server returns, because every run's record keeps the result data.
fn mask_passwords(value: Value) -> Value {
    let mask_field = |(key, value): (String, Value)| {
        let is_password = value.is_string() && passwords::is_password_key(&key);
        (key, if is_password { json!(passwords::HIDDEN) } else { mask_passwords(value) })
    };
    match value {
        Value::Object(fields) => Value::Object(fields.into_iter().map(mask_field).collect()),
        Value::Array(items) => items.into_iter().map(mask_passwords).collect(),
        other => other,
    }
}

/// Formats the start of the body as a suffix for an error message.
pub fn quote_body(response: &HttpResponse, context: &ActionContext) -> String {
    let body = excerpt(&context.redact(&String::from_utf8_lossy(&response.body)));
    body.map(|body| format!("; response: {body}")).unwrap_or_default()
}
