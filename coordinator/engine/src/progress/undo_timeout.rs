//! Timeouts of undo actions.
//!
//! A step's own timeout can be too short for its undo: stopping a service may take one minute, but starting it again
//! may take five.

use baton_model::{action::ActionSpec, time::TimeSpan};
use serde_json::Value;

const MINUTE: TimeSpan = TimeSpan::from_secs(60);

/// Returns the timeout for an undo action, which is normally the action's default timeout. If the action waits for a
/// service to become ready, the timeout is at least that wait plus one minute.
pub(super) fn timeout_for(action: &str, params: &Value) -> TimeSpan {
    let spec = ActionSpec::of(action);
    let own = if spec.is_read_only() { MINUTE } else { spec.timeout };
    let Some(ready) = params.get("ready").filter(|ready| ready.is_object()) else { return own };
    let within = ready.get("within").and_then(Value::as_str).and_then(|within| within.parse::<TimeSpan>().ok());
    let within = within.unwrap_or(TimeSpan::from_secs(300));
    own.max(TimeSpan(within.0.saturating_add(MINUTE.0)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn undo_timeout_covers_the_wait_for_readiness() {
        assert_eq!(timeout_for("service.start", &json!({ "ready": { "within": "15m" } })), TimeSpan::from_secs(960));
        assert_eq!(timeout_for("service.start", &json!({ "ready": null })), TimeSpan::from_secs(300));
    }
}
