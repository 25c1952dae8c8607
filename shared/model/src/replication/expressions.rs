//! The replication status of a user-defined sample, computed by the sample's own expressions.

use serde_json::{Map, Value};

use super::{ReplicationRole, ReplicationState, ReplicationStatus};
use crate::{
    expression::{Expression, Scope},
    group::Sample,
    time::Span,
};

/// The parsed expressions of a sample that has `healthy`.
#[derive(Debug, Clone, PartialEq)]
pub struct StatusExpressions {
    primary: Option<Expression>,
    healthy: Expression,
    connected: Option<Expression>,
    reason: Option<Expression>,
    lag: Option<Expression>,
    position: Option<Expression>,
    objects: Option<Expression>,
}

/// What a sample's expressions see: the fields of the answer, and for a program's output also `lines` and `fields`.
pub fn output_scope(answer: &Value) -> Scope {
    let mut scope: Scope = answer.as_object().cloned().unwrap_or_default().into_iter().collect();
    if let Some(output) = answer.get("output").and_then(Value::as_str) {
        let lines = || output.lines().map(str::trim).filter(|line| !line.is_empty());
        let pairs = lines().filter_map(|line| line.split_once(':'));
        let fields: Map<String, Value> =
            pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().into())).collect();
        scope.insert("lines".to_owned(), lines().collect());
        scope.insert("fields".to_owned(), fields.into());
    }
    scope
}

impl StatusExpressions {
    pub(super) fn of(sample: &Sample) -> Option<Self> {
        // A database may return numbers as text.
        let parse = |text: &Option<String>| Expression::parse(text.as_deref()?).ok().map(Expression::reading_numbers);
        Some(Self {
            primary: parse(&sample.primary),
            healthy: parse(&sample.healthy)?,
            connected: parse(&sample.connected),
            reason: parse(&sample.reason),
            lag: parse(&sample.lag),
            position: parse(&sample.position),
            objects: parse(&sample.objects),
        })
    }

    /// A truncated answer, or an expression that cannot be evaluated, makes the status unknown.
    pub(super) fn read(&self, answer: &Value) -> ReplicationStatus {
        let status = match answer["left_out"].as_u64() {
            None | Some(0) => self.evaluate(&output_scope(answer)),
            Some(_) if answer.get("rows").is_some() => Err("the sample has more rows than its rows_max".to_owned()),
            Some(_) => Err("the sample's output is longer than 8 KiB".to_owned()),
        };
        status.unwrap_or_else(|reason| ReplicationStatus { reason, ..ReplicationStatus::default() })
    }

    fn evaluate(&self, scope: &Scope) -> Result<ReplicationStatus, String> {
        let holds = |expression: &Expression| expression.holds(scope).map_err(|error| error.to_string());
        let value = |expression: &Option<Expression>| match expression {
            Some(expression) => expression.evaluate(scope).map_err(|error| error.to_string()),
            None => Ok(Value::Null),
        };
        let position = number::<u64>("position", "a non-negative integer", &value(&self.position)?)?;
        let objects: Option<_> = serde_json::from_value(value(&self.objects)?)
            .map_err(|error| format!("objects must be a list of text: {error}"))?;
        let status = ReplicationStatus {
            positions: position.map(|position| ("position".to_owned(), position)).into_iter().collect(),
            objects: objects.unwrap_or_default(),
            ..ReplicationStatus::default()
        };
        if self.primary.as_ref().map_or(Ok(false), holds)? {
            return Ok(ReplicationStatus { role: ReplicationRole::Primary, ..status });
        }
        let (state, default_reason) = match (holds(&self.healthy)?, &self.connected) {
            (false, _) => (ReplicationState::Broken, "replication is not running"),
            (true, Some(connected)) if !holds(connected)? => {
                (ReplicationState::Disconnected, "it is not connected to the primary")
            }
            (true, _) => (ReplicationState::Replicating, ""),
        };
        let reason = match (state, value(&self.reason)) {
            (ReplicationState::Replicating, _) => String::new(),
            (_, Ok(Value::String(reason))) if !reason.is_empty() => reason,
            (_, Ok(_)) => default_reason.to_owned(),
            (_, Err(error)) => format!("{default_reason} (reason cannot be evaluated: {error})"),
        };
        // A broken standby often has no lag to report, and is not ready in any case.
        let lag = match value(&self.lag).and_then(|lag| parse_lag(&lag)) {
            Err(_) if state == ReplicationState::Broken => None,
            lag => lag?,
        };
        // A server commonly reports null while it has no connection, which counts only if the primary is up.
        let is_measured = self.lag.is_some() || self.position.is_some();
        let (state, reason) = match (state, lag, position) {
            (ReplicationState::Replicating, None, None) if is_measured => {
                (ReplicationState::Disconnected, "its sample has neither a lag nor a position".to_owned())
            }
            _ => (state, reason),
        };
        Ok(ReplicationStatus { role: ReplicationRole::Standby, state, reason, lag, ..status })
    }
}

/// Clock skew can make a lag slightly negative, but -1 commonly means "unknown".
fn parse_lag(value: &Value) -> Result<Option<Span>, String> {
    match number::<f64>("lag", "a number", value)? {
        Some(seconds) if !seconds.is_finite() || seconds <= -1.0 => Err(format!("the reported lag is {seconds}")),
        seconds => Ok(seconds.map(|seconds| Span((seconds.max(0.0) * 1000.0) as u64))),
    }
}

/// A number, also if it is written as text. Null is no number and no error.
fn number<T: std::str::FromStr>(key: &str, expected: &str, value: &Value) -> Result<Option<T>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.trim().parse().map(Some).map_err(|_| format!("{key} must be {expected} or null, and is {value}"))
}
