//! Conversion of TDS date and time values.

use baton_sqlserver::tds::calendar::{from_date, from_datetime, from_smalldatetime, from_time, to_datetime};

#[test]
fn datetime_rounding_can_carry_into_next_day() {
    // Check the dates 1900-01-01, 1970-01-01 and 2000-01-01.
    assert_eq!(to_datetime(-2_208_988_800_000), Some((0, 0)));
    assert_eq!(to_datetime(0), Some((25_567, 0)));
    assert_eq!(to_datetime(946_684_800_000), Some((36_524, 0)));
    assert_eq!(to_datetime(10), Some((25_567, 3)));
    assert_eq!(to_datetime(86_400_000 - 1), Some((25_568, 0)));
    assert_eq!(to_datetime(-1), Some((25_567, 0)));
    assert_eq!(to_datetime(i64::MAX), None);
    for milliseconds in [0, 3, 7, 10, 13, 997, 946_684_800_123 / 10 * 10] {
        let (days, ticks) = to_datetime(milliseconds).unwrap();
        assert_eq!(from_datetime(days, ticks), milliseconds);
    }
}

#[test]
fn tds_dates_and_times_convert_to_unix_milliseconds() {
    assert_eq!(from_date(719_162), 0);
    assert_eq!(from_smalldatetime(25_567, 2), 120_000);
    assert_eq!(from_time(12_345_678, 7), Some(1_234));
    assert_eq!(from_time(86_400, 0), None);
    assert_eq!(from_time(u64::MAX, 0), None);
    assert_eq!(from_time(1, 200), None);
}
