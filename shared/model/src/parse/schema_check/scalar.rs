//! Validates scalar values and suggests corrections for typos.

use serde_json::{Map, Value};

use super::{ResolvedSchema, SchemaValidator, choices, first_type};
use crate::{
    diagnostic::closest_name,
    group::{TimeOfDay, TimeZoneName},
    parse::format_names,
    size::ByteSize,
    time::{DayCount, TimeSpan},
    yaml::{SourcePosition, YamlNode, YamlScalar},
};

/// Keys that hold prose, where typographic quotes are acceptable.
const PROSE_KEYS: [&str; 2] = ["\"description\"", "\"because\""];
/// The only YAML key that accepts a duration of zero. `lose_at_most: 0s` means that no data may be lost.
const ZERO_DURATION_KEY: &str = "\"lose_at_most\"";

impl<'a> SchemaValidator<'a, '_, '_> {
    pub(super) fn read_scalar(
        &mut self,
        node: &YamlNode,
        kind: &ResolvedSchema<'a>,
        fields: &Map<String, Value>,
        label: &str,
        _: SourcePosition,
    ) -> Value {
        let Some(scalar) = node.scalar() else {
            self.report_wrong_type(node, label, &self.expected(kind), "");
            return Value::Null;
        };
        if scalar.value.is_null() {
            let message = format!("{label} is empty");
            self.faults.add(
                node.at,
                btn::WRONG_VALUE,
                message,
                format!("set it to {}, or remove the line", self.expected(kind)),
            );
            return Value::Null;
        }
        match fields.get("type").and_then(first_type) {
            Some("boolean") => self.read_boolean(node, scalar, label),
            Some("integer") => self.read_integer(node, scalar, fields, label),
            Some("number") if scalar.value.is_number() => scalar.value.clone(),
            Some("string") => self.read_text(node, scalar, kind, label),
            _ => {
                self.report_wrong_type(node, label, &self.expected(kind), "");
                Value::Null
            }
        }
    }

    pub(super) fn read_boolean(&mut self, node: &YamlNode, scalar: &YamlScalar, label: &str) -> Value {
        if scalar.value.is_boolean() {
            return scalar.value.clone();
        }
        let remedy = match scalar.raw.to_ascii_lowercase().as_str() {
            "yes" | "on" | "y" | "1" | "true" => "use true",
            "no" | "off" | "n" | "0" | "false" => "use false",
            _ => "",
        };
        self.report_wrong_type(node, label, "true or false", remedy);
        Value::Null
    }

    pub(super) fn read_integer(
        &mut self,
        node: &YamlNode,
        scalar: &YamlScalar,
        fields: &Map<String, Value>,
        label: &str,
    ) -> Value {
        let Some(number) = scalar.value.as_i64().map(i128::from).or_else(|| scalar.value.as_u64().map(i128::from))
        else {
            let bare = scalar.raw.trim_matches(' ');
            let remedy = if bare.parse::<i64>().is_ok() {
                format!("use {bare} without quotes or leading zeros")
            } else {
                String::new()
            };
            self.report_wrong_type(node, label, "a whole number", &remedy);
            return Value::Null;
        };
        let bound = |key: &str| fields.get(key).and_then(Value::as_f64);
        let (low, high) = (bound("minimum"), bound("maximum"));
        #[expect(
            clippy::cast_precision_loss,
            reason = "bounds are small; a number near 2^53 is out of them either way"
        )]
        let value = number as f64;
        if low.is_some_and(|low| value < low) || high.is_some_and(|high| value > high) {
            let range = match (low, high) {
                (Some(low), Some(high)) => format!("use a value from {low} to {high}"),
                (Some(low), None) => format!("the minimum is {low}"),
                _ => "use a smaller value".to_owned(),
            };
            self.faults.add(node.at, btn::WRONG_VALUE, format!("{label} is out of range: {number}"), range);
        }
        scalar.value.clone()
    }

    pub(super) fn read_text(
        &mut self,
        node: &YamlNode,
        scalar: &YamlScalar,
        kind: &ResolvedSchema<'a>,
        label: &str,
    ) -> Value {
        if kind.name == "Span" {
            return self.read_span(node, scalar, label);
        }
        if kind.name == "Size" {
            return self.read_size(node, scalar, label);
        }
        if kind.name == "Days" {
            return self.read_days(node, scalar, label);
        }
        let Some(text) = scalar.value.as_str() else {
            self.report_wrong_type(node, label, "text", &format!("quote it: {:?}", scalar.raw));
            return Value::Null;
        };
        let choices = choices(kind.schema);
        if !choices.is_empty() && !choices.contains(&text) {
            let remedy = match closest_name(text, choices.iter().copied()) {
                Some(name) => format!("did you mean {name:?}?"),
                None => format!("valid values: {}", format_names(&choices)),
            };
            self.faults.add(node.at, btn::WRONG_VALUE, format!("{label} cannot be {text:?}"), remedy);
        }
        if !PROSE_KEYS.contains(&label) {
            self.warn_stray_characters(node);
        }
        match kind.name {
            "TimeOfDay" if text.parse::<TimeOfDay>().is_err() => {
                let message = format!("{label} must be a time of day, not {text:?}");
                self.faults.add(
                    node.at,
                    btn::WRONG_VALUE,
                    message,
                    "use HH:MM, from 00:00 to 23:59, such as \"09:30\"",
                );
            }
            "TimeZoneName" if TimeZoneName::new(text).is_err() => {
                let remedy = match suggest_time_zone(text) {
                    Some(name) => format!("did you mean {name:?}?"),
                    None => "use an IANA time zone name, such as Europe/Berlin, America/New_York or UTC".to_owned(),
                };
                self.faults.add(node.at, btn::WRONG_VALUE, format!("unknown time zone {text:?}"), remedy);
            }
            "TimeZoneName" => {}
            name if name.ends_with("Name") || name == "HostRole" => {
                // Host and operator names must be lowercase, because certificates contain only lowercase names.
                let lower_only = matches!(name, "HostName" | "OperatorName");
                self.check_name(text, node.at, &self.expected(kind), lower_only)
            }
            _ => {}
        }
        Value::from(self.strings.literal(text, node.at, label, self.faults))
    }

    pub(super) fn read_span(&mut self, node: &YamlNode, scalar: &YamlScalar, label: &str) -> Value {
        match scalar.value.as_str().unwrap_or("").parse::<TimeSpan>() {
            Ok(span) if span == TimeSpan::default() && label != ZERO_DURATION_KEY => {
                let remedy = "use a duration such as 30s or 5m";
                self.faults.add(node.at, btn::WRONG_VALUE, format!("{label} must be greater than zero"), remedy);
            }
            Ok(_) => return scalar.value.clone(),
            Err(_) => {
                let raw = scalar.raw.trim();
                let remedy = match raw.parse::<u64>() {
                    Ok(number) => format!("use {number}s for seconds or {number}m for minutes"),
                    Err(_) => suggest_duration(raw),
                };
                let message = format!("{label} must be a duration, not {:?}", scalar.raw);
                self.faults.add(node.at, btn::WRONG_VALUE, message, remedy);
            }
        }
        Value::Null
    }

    pub(super) fn read_days(&mut self, node: &YamlNode, scalar: &YamlScalar, label: &str) -> Value {
        if scalar.raw.parse::<DayCount>().is_ok() {
            return Value::from(scalar.raw.as_str());
        }
        let message = format!("{label} must be a number of days, not {:?}", scalar.raw);
        let is_well_formed = scalar.raw.strip_suffix('d').is_some_and(|days| days.parse::<u64>().is_ok());
        let remedy =
            if is_well_formed { format!("use 1d to {}", DayCount::MAX) } else { "use a value such as 90d".to_owned() };
        self.faults.add(node.at, btn::WRONG_VALUE, message, remedy);
        Value::Null
    }

    /// Parses a byte size such as `20GiB`. An unquoted number is accepted as a number of bytes.
    pub(super) fn read_size(&mut self, node: &YamlNode, scalar: &YamlScalar, label: &str) -> Value {
        if scalar.raw.parse::<ByteSize>().is_ok() {
            return Value::from(scalar.raw.as_str());
        }
        let message = format!("{label} must be a size, not {:?}", scalar.raw);
        self.faults.add(node.at, btn::WRONG_VALUE, message, "use a number and a unit, such as 500MiB or 20GiB");
        Value::Null
    }
}

/// Suggests the correct spelling of a duration such as `5 min`, `2hours`, `30sec` or `1d`.
fn suggest_duration(raw: &str) -> String {
    let digits: String = raw.chars().take_while(char::is_ascii_digit).collect();
    let unit = raw[digits.len()..].trim().to_ascii_lowercase();
    let short = match unit.as_str() {
        "sec" | "secs" | "second" | "seconds" => "s",
        "min" | "mins" | "minute" | "minutes" => "m",
        "hr" | "hrs" | "hour" | "hours" => "h",
        "msec" | "millis" | "milliseconds" => "ms",
        "s" | "m" | "h" | "ms" => &unit,
        "d" | "day" | "days" => {
            return digits
                .parse::<u64>()
                .ok()
                .and_then(|days| days.checked_mul(24))
                .map_or_else(String::new, |hours| format!("use {hours}h"));
        }
        _ => "",
    };
    if digits.is_empty() || short.is_empty() {
        return "use an integer with ms, s, m or h: 500ms, 30s, 5m or 1h30m".to_owned();
    }
    format!("use {digits}{short}")
}

/// Suggests a time zone for a bare city name (`Berlin` for `Europe/Berlin`) or a typo.
fn suggest_time_zone(text: &str) -> Option<&'static str> {
    let last = |name: &'static str| name.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(text));
    TimeZoneName::available().find(|name| last(name)).or_else(|| closest_name(text, TimeZoneName::available()))
}
