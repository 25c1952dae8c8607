//! Computes a host's replication status by evaluating user-defined expressions on the result of a user-defined query.

use serde_json::{Map, Value};

use super::{Database, DatabaseRules, ServerReport, ServerSample};
use crate::{
    expression::{Expression, ExpressionScope},
    group::HostSampleDefinition,
    replication::{ReplicationRole, ReplicationState, ReplicationStatus},
    time::TimeSpan,
};

/// The parsed expressions that compute a replication status from the result of a user-defined query. Built only for a
/// `samples` entry in the group file that has a `healthy` key.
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

/// Builds the variables that a sample's expressions can read. Each field of the query result is a variable. Command
/// output also provides `lines` (its non-empty lines) and `fields` (its `key: value` pairs).
pub fn output_scope(data: &Value) -> ExpressionScope {
    let mut scope: ExpressionScope = data.as_object().cloned().unwrap_or_default().into_iter().collect();
    if let Some(output) = data.get("output").and_then(Value::as_str) {
        let lines = || output.lines().map(str::trim).filter(|line| !line.is_empty());
        let pairs = lines().filter_map(|line| line.split_once(':'));
        let fields: Map<String, Value> =
            pairs.map(|(key, value)| (key.trim().to_owned(), value.trim().into())).collect();
        scope.insert("lines".to_owned(), lines().collect());
        scope.insert("fields".to_owned(), fields.into());
    }
    scope
}

impl Database for StatusExpressions {
    fn rules(&self) -> DatabaseRules {
        DatabaseRules { identifies_primary: true, lag_is_age: true, is_user_defined: true, ..DatabaseRules::default() }
    }

    /// Truncated output or an evaluation error yields an unknown status.
    fn read(&self, &ServerSample { data, .. }: &ServerSample<'_>) -> Option<ServerReport> {
        let status = match data["left_out"].as_u64() {
            None | Some(0) => self.evaluate(&output_scope(data)),
            Some(_) if data.get("rows").is_some() => {
                Err("the sample returned more rows than rows_max allows".to_owned())
            }
            Some(_) => Err("the sample's output is longer than 8 KiB".to_owned()),
        };
        let status = status.unwrap_or_else(|reason| ReplicationStatus { reason, ..ReplicationStatus::default() });
        Some(ServerReport { status, ..ServerReport::default() })
    }
}

impl StatusExpressions {
    pub(super) fn of(sample: &HostSampleDefinition) -> Option<Self> {
        // A database may return numbers as text.
        let parse =
            |text: &Option<String>| Expression::parse(text.as_deref()?).ok().map(Expression::with_numeric_coercion);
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

    fn evaluate(&self, scope: &ExpressionScope) -> Result<ReplicationStatus, String> {
        let holds = |expression: &Expression| expression.holds(scope).map_err(|error| error.to_string());
        let value = |expression: &Option<Expression>| match expression {
            Some(expression) => expression.evaluate(scope).map_err(|error| error.to_string()),
            None => Ok(Value::Null),
        };
        let position = parse_number::<u64>("position", "a non-negative integer", &value(&self.position)?)?;
        let objects: Option<_> = serde_json::from_value(value(&self.objects)?)
            .map_err(|error| format!("objects must be a list of strings: {error}"))?;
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
        // Ignore an invalid lag if replication is broken: a broken standby often reports no lag, and cannot be promoted
        // anyway.
        let lag = match value(&self.lag).and_then(|lag| parse_lag(&lag)) {
            Err(_) if state == ReplicationState::Broken => None,
            lag => lag?,
        };
        // Treat the standby as disconnected if a `lag` or `position` expression is configured, but neither returns a
        // value. Servers commonly report null for both while disconnected.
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

/// Parses a replication lag in seconds. A slightly negative lag is caused by clock skew and becomes zero. A lag of -1
/// or less is rejected, because servers commonly use -1 for "unknown".
fn parse_lag(value: &Value) -> Result<Option<TimeSpan>, String> {
    match parse_number::<f64>("lag", "a number", value)? {
        Some(seconds) if !seconds.is_finite() || seconds <= -1.0 => Err(format!("the reported lag is {seconds}")),
        seconds => Ok(seconds.map(|seconds| TimeSpan((seconds.max(0.0) * 1000.0) as u64))),
    }
}

/// Parses a number, also from a string. Returns `None` for null.
fn parse_number<T: std::str::FromStr>(key: &str, expected: &str, value: &Value) -> Result<Option<T>, String> {
    if value.is_null() {
        return Ok(None);
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    text.trim().parse().map(Some).map_err(|_| format!("{key} must be {expected} or null, but is {value}"))
}
