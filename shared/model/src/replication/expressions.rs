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

    /// An expression that cannot be evaluated makes the status unknown.
    pub(super) fn read(&self, answer: &Value) -> ReplicationStatus {
        self.evaluate(&output_scope(answer))
            .unwrap_or_else(|reason| ReplicationStatus { reason, ..ReplicationStatus::default() })
    }

    fn evaluate(&self, scope: &Scope) -> Result<ReplicationStatus, String> {
        let holds = |expression: &Expression| expression.holds(scope).map_err(|error| error.to_string());
        let value = |expression: &Option<Expression>| match expression {
            Some(expression) => expression.evaluate(scope).map_err(|error| error.to_string()),
            None => Ok(Value::Null),
        };
        let position = number::<u64>("position", &value(&self.position)?)?;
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
        let reason = match state {
            ReplicationState::Replicating => Value::Null,
            _ => value(&self.reason)?,
        };
        let reason = reason.as_str().filter(|reason| !reason.is_empty()).unwrap_or(default_reason).to_owned();
        let lag = number::<f64>("lag", &value(&self.lag)?)?.map(|seconds| Span((seconds.max(0.0) * 1000.0) as u64));
        Ok(ReplicationStatus { role: ReplicationRole::Standby, state, reason, lag, ..status })
    }
}

/// A number, also if it is written as text. Null is no number and no error.
fn number<T: std::str::FromStr>(key: &str, value: &Value) -> Result<Option<T>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.trim().parse().map(Some).map_err(|_| format!("{key} must be a number or null, and is {value}"))
}
