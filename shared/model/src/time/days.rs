//! Durations in whole days, for infrequent events such as drills.

use std::{fmt, str::FromStr};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::TimeSpan;

/// A number of days, from one day to ten years, written as `90d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct DayCount(u16);

impl DayCount {
    /// The upper limit, about ten years.
    pub const MAX: Self = Self(3660);

    pub fn span(self) -> TimeSpan {
        TimeSpan::from_secs(u64::from(self.0) * 86_400)
    }
}

impl FromStr for DayCount {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.strip_suffix('d').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
        let days = digits.and_then(|digits| digits.parse().ok()).filter(|days| (1..=Self::MAX.0).contains(days));
        days.map(Self).ok_or_else(|| format!("invalid number of days {text:?}: expected 1d to {}", Self::MAX))
    }
}

impl fmt::Display for DayCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}d", self.0))
    }
}

impl TryFrom<String> for DayCount {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<DayCount> for String {
    fn from(days: DayCount) -> String {
        days.to_string()
    }
}

impl JsonSchema for DayCount {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Days".into()
    }
    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        schemars::json_schema!({ "type": "string", "description": "a number of days: 90d", "pattern": "^[0-9]{1,4}d$" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_count_round_trips_through_string() {
        assert_eq!("90d".parse::<DayCount>().expect("days").to_string(), "90d");
        assert_eq!("1d".parse::<DayCount>().expect("a day").span(), TimeSpan::from_secs(86_400));
        for bad in ["", "d", "90", "0d", "+9d", "3661d", "99999d", "1h", "9 d"] {
            assert!(bad.parse::<DayCount>().is_err(), "{bad:?}");
        }
    }
}
