//! A calendar quarter, used in reports.

use std::{fmt, str::FromStr};

use baton_model::time::Moment;
use jiff::{civil, tz::TimeZone};

/// A calendar quarter in UTC, such as `2026-Q4`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CalendarQuarter {
    year: i16,
    /// The number of the quarter within its year, from 1 to 4.
    number: i8,
}

impl CalendarQuarter {
    pub fn start(self) -> Moment {
        month_start(self.year, self.number * 3 - 2)
    }

    /// The exclusive end of the quarter.
    pub fn end(self) -> Moment {
        if self.number == 4 { month_start(self.year + 1, 1) } else { month_start(self.year, self.number * 3 + 1) }
    }

    pub fn contains(self, moment: Moment) -> bool {
        self.start() <= moment && moment < self.end()
    }
}

fn month_start(year: i16, month: i8) -> Moment {
    let first = civil::date(year, month, 1).to_zoned_datetime(TimeZone::UTC).expect("every date is valid in UTC");
    Moment(u64::try_from(first.timestamp().as_millisecond()).expect("the year is after 1970"))
}

impl FromStr for CalendarQuarter {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let number = |digits: &str, length: usize| {
            let plain = digits.len() == length && digits.bytes().all(|byte| byte.is_ascii_digit());
            digits.parse::<i16>().ok().filter(|_| plain)
        };
        let (year, quarter) = text.split_once("-Q").unwrap_or_default();
        let year = number(year, 4).filter(|year| (2000..=2999).contains(year));
        let quarter = number(quarter, 1).and_then(|quarter| i8::try_from(quarter).ok());
        match (year, quarter.filter(|quarter| (1..=4).contains(quarter))) {
            (Some(year), Some(number)) => Ok(Self { year, number }),
            _ => Err(format!("invalid quarter {text:?}: use the form 2026-Q4")),
        }
    }
}

impl fmt::Display for CalendarQuarter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}-Q{}", self.year, self.number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarter_ends_at_start_of_next_quarter() {
        let quarter: CalendarQuarter = "2026-Q4".parse().expect("a quarter");
        assert_eq!(quarter.to_string(), "2026-Q4");
        assert_eq!(
            (quarter.start().utc(), quarter.end().utc()),
            ("2026-10-01 00:00 UTC".into(), "2027-01-01 00:00 UTC".into())
        );
        let next: CalendarQuarter = "2027-Q1".parse().expect("a quarter");
        assert_eq!(next.start(), quarter.end());
        assert!(next.contains(quarter.end()) && !quarter.contains(quarter.end()) && quarter.contains(quarter.start()));
        for bad in ["", "2026", "2026-Q0", "2026-Q5", "26-Q1", "2026-q1", "2026-Q+1", "1999-Q1"] {
            assert!(bad.parse::<CalendarQuarter>().is_err(), "{bad:?}");
        }
    }
}
