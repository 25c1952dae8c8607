//! Timestamps and durations. This module never reads a clock. The current time comes from the timestamp that the
//! proposing coordinator puts on each Raft log entry.

use std::{fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

mod days;
pub mod display;

pub use days::DayCount;

/// A timestamp in milliseconds since the Unix epoch, from the clock of the coordinator that proposed the Raft entry.
/// Used for display and deadlines, never for ordering events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct Moment(pub u64);

impl Moment {
    pub fn plus(self, span: TimeSpan) -> Self {
        Self(self.0.saturating_add(span.0))
    }
    /// Formats the timestamp for display, to the minute: `2026-11-22 01:00 UTC`.
    pub fn utc(self) -> String {
        self.format_utc("%Y-%m-%d %H:%M UTC")
    }
    /// Formats the timestamp as RFC 3339 for machine-readable output: `2026-11-21T02:59:46.120Z`.
    pub fn rfc3339(self) -> String {
        self.format_utc("%Y-%m-%dT%H:%M:%S%.3fZ")
    }
    fn format_utc(self, pattern: &str) -> String {
        let known = i64::try_from(self.0).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        known.map_or_else(|| format!("{} ms", self.0), |at| at.strftime(pattern).to_string())
    }
    /// The time elapsed since `earlier`, or zero if clock skew puts `earlier` after `self`.
    pub fn since(self, earlier: Moment) -> TimeSpan {
        TimeSpan(self.0.saturating_sub(earlier.0))
    }
}

/// A duration in milliseconds, written as `500ms`, `30s`, `5m`, `2h` or `1h30m`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TimeSpan(pub u64);

impl TimeSpan {
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds * 1000)
    }
    pub const fn as_millis(self) -> u64 {
        self.0
    }
    pub const fn to_std(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }
}

/// The error for a duration that does not parse.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid duration {0:?}: expected an integer followed by ms, s, m or h, such as 500ms, 30s, 5m or 1h30m")]
pub struct InvalidDuration(pub String);

impl FromStr for TimeSpan {
    type Err = InvalidDuration;
    fn from_str(value: &str) -> Result<Self, InvalidDuration> {
        let wrong = || InvalidDuration(value.to_owned());
        let mut rest = value;
        let mut total: u64 = 0;
        if rest.is_empty() {
            return Err(wrong());
        }
        while !rest.is_empty() {
            let digits = rest.find(|c: char| !c.is_ascii_digit()).ok_or_else(wrong)?;
            let number: u64 = rest[..digits].parse().map_err(|_| wrong())?;
            rest = &rest[digits..];
            let letters = rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len());
            let unit: u64 = match &rest[..letters] {
                "ms" => 1,
                "s" => 1000,
                "m" => 60_000,
                "h" => 3_600_000,
                _ => return Err(wrong()),
            };
            rest = &rest[letters..];
            total = number.checked_mul(unit).and_then(|part| total.checked_add(part)).ok_or_else(wrong)?;
        }
        Ok(Self(total))
    }
}

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut left = self.0;
        if left == 0 {
            return f.pad("0s");
        }
        let mut text = String::new();
        for (unit, size) in [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)] {
            if left >= size {
                text.push_str(&format!("{}{unit}", left / size));
                left %= size;
            }
        }
        f.pad(&text)
    }
}

impl TryFrom<String> for TimeSpan {
    type Error = InvalidDuration;
    fn try_from(value: String) -> Result<Self, InvalidDuration> {
        value.parse()
    }
}

impl From<TimeSpan> for String {
    fn from(value: TimeSpan) -> String {
        value.to_string()
    }
}

impl JsonSchema for TimeSpan {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Span".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({
            "type": "string",
            "description": "a duration: 500ms, 30s, 5m, 2h, 1h30m",
            "pattern": "^([0-9]+(ms|s|m|h))+$"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_formats_as_utc_and_rfc3339() {
        assert_eq!(Moment(1_795_309_259_999).utc(), "2026-11-22 01:00 UTC");
        assert_eq!(Moment(u64::MAX).utc(), "18446744073709551615 ms");
        assert_eq!(Moment(1_795_309_259_999).rfc3339(), "2026-11-22T01:00:59.999Z");
        assert_eq!(Moment(1_795_309_260_000).rfc3339(), "2026-11-22T01:01:00.000Z");
    }

    #[test]
    fn duration_round_trips_through_string() {
        for text in ["500ms", "30s", "5m", "2h", "1h30m", "1m500ms"] {
            assert_eq!(text.parse::<TimeSpan>().expect(text).to_string(), text);
        }
        for bad in ["", "5", "m", "5 m", "5x", "-5s", "99999999999999999999h", "18446744073709551615h"] {
            assert!(bad.parse::<TimeSpan>().is_err(), "{bad:?}");
        }
    }
}
