//! Converts TDS dates and times (days and ticks) to and from Unix milliseconds. No I/O and no time zones.

const DAY_MS: i64 = 86_400_000;
/// Days from 1900-01-01, the epoch of `datetime`, to 1970-01-01.
const DAYS_1900_TO_1970: i64 = 25_567;

/// Converts Unix milliseconds to the TDS `datetime` format: days since 1900, and the time of day rounded to the nearest
/// 1/300 second.
pub fn to_datetime(milliseconds: i64) -> Option<(i32, u32)> {
    let (mut day, within) = (milliseconds.div_euclid(DAY_MS), milliseconds.rem_euclid(DAY_MS));
    let mut ticks = (within * 300 + 500) / 1000;
    if ticks == DAY_MS * 300 / 1000 {
        day += 1;
        ticks = 0;
    }
    Some((i32::try_from(day + DAYS_1900_TO_1970).ok()?, u32::try_from(ticks).ok()?))
}

/// Decodes a `datetime`, rounded to a millisecond as SQL Server prints it.
pub fn from_datetime(days: i32, ticks: u32) -> i64 {
    (i64::from(days) - DAYS_1900_TO_1970) * DAY_MS + (i64::from(ticks) * 1000 + 150) / 300
}

/// Converts a TDS `smalldatetime` (days since 1900, and minutes) to Unix milliseconds.
pub fn from_smalldatetime(days: u16, minutes: u16) -> i64 {
    (i64::from(days) - DAYS_1900_TO_1970) * DAY_MS + i64::from(minutes) * 60_000
}
