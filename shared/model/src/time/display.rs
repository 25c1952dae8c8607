//! Formats timestamps and durations for the CLI and the web console.

use jiff::{Timestamp, tz::TimeZone};

use super::{Moment, TimeSpan};

/// Formats as `2026-11-21 03:00:04` in the given time zone.
pub fn format_datetime(moment: Moment, zone: &TimeZone) -> String {
    format_in_zone(moment, zone, "%Y-%m-%d %H:%M:%S")
}

/// Formats to the minute: `2026-11-21 03:00`.
pub fn format_minute(moment: Moment, zone: &TimeZone) -> String {
    format_in_zone(moment, zone, "%Y-%m-%d %H:%M")
}

/// Formats the date only: `2026-11-21`.
pub fn format_date(moment: Moment, zone: &TimeZone) -> String {
    format_in_zone(moment, zone, "%Y-%m-%d")
}

/// Formats the time of day: `03:00:04`.
pub fn format_time(moment: Moment, zone: &TimeZone) -> String {
    format_in_zone(moment, zone, "%H:%M:%S")
}

fn format_in_zone(moment: Moment, zone: &TimeZone, format: &str) -> String {
    let known = i64::try_from(moment.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    known.map_or_else(
        || format!("{} ms", moment.0),
        |at| at.to_zoned_datetime(zone.clone()).strftime(format).to_string(),
    )
}

/// Formats a duration as `0.3s`, `12.4s`, `1:23` or `1:02:03`.
pub fn format_duration(span: TimeSpan) -> String {
    let ms = span.as_millis();
    let s = ms / 1000;
    match s {
        0..60 => format!("{s}.{}s", ms % 1000 / 100),
        60..3600 => format!("{}:{:02}", s / 60, s % 60),
        _ => format!("{}:{:02}:{:02}", s / 3600, s / 60 % 60, s % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatted_duration_is_never_rounded_up() {
        let shown = [0, 349, 59_999, 60_000, 83_000, 3_599_999, 3_723_000].map(|ms| format_duration(TimeSpan(ms)));
        assert_eq!(shown, ["0.0s", "0.3s", "59.9s", "1:00", "1:23", "59:59", "1:02:03"]);
    }

    #[test]
    fn timestamp_is_formatted_in_given_time_zone() {
        let zone = TimeZone::fixed(jiff::tz::offset(2));
        assert_eq!(format_datetime(Moment(1_790_000_000_000), &zone), "2026-09-21 16:13:20");
        assert_eq!(format_datetime(Moment(u64::MAX), &zone), "18446744073709551615 ms");
    }
}
