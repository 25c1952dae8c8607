//! Scheduled runs: created with `--at`, listed with `baton schedule list`, canceled with `baton schedule cancel`.

use baton_model::{ids::GroupName, time::Moment};
use baton_proto::act::ActCommand;
use baton_status::view::{ScheduledRunView, SystemStatusView};
use clap::{Args, Subcommand};
use jiff::{
    SignedDuration, Timestamp, ZonedDateTime,
    civil::{DateTime, Time, Weekday},
    tz::TimeZone,
};
use serde_json::Value;

use super::CliSession;
use crate::{exit::CliExitStatus, failure::CliError, output::scheduled_runs};

const DAYS: [(&str, Weekday); 7] = [
    ("mon", Weekday::Monday),
    ("tue", Weekday::Tuesday),
    ("wed", Weekday::Wednesday),
    ("thu", Weekday::Thursday),
    ("fri", Weekday::Friday),
    ("sat", Weekday::Saturday),
    ("sun", Weekday::Sunday),
];

/// The value of `--at`, in the operator's local time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScheduledStartTime {
    /// An explicit date and time, such as `2026-12-05 02:00`.
    Day(DateTime),
    /// `02:00` or `sat 02:00`: the next occurrence of that time.
    Next(Option<Weekday>, Time),
}

impl std::str::FromStr for ScheduledStartTime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("invalid time {text:?}; expected a form such as 02:00, \"sat 02:00\" or \"2026-12-05 02:00\"");
        let (day, time) = text.trim().rsplit_once([' ', 'T']).unwrap_or(("", text.trim()));
        let time = Time::strptime("%H:%M", time).map_err(|_| invalid())?;
        if day.is_empty() {
            return Ok(ScheduledStartTime::Next(None, time));
        }
        let named = DAYS.iter().find(|(name, _)| day.eq_ignore_ascii_case(name)).map(|(_, day)| *day);
        match (named, day.parse::<jiff::civil::Date>()) {
            (Some(day), _) => Ok(ScheduledStartTime::Next(Some(day), time)),
            (None, Ok(date)) => Ok(ScheduledStartTime::Day(date.to_datetime(time))),
            (None, Err(_)) => Err(invalid()),
        }
    }
}

impl ScheduledStartTime {
    /// Converts this local time to a timestamp. If a daylight saving change skips the time, it moves forward by the
    /// length of the gap. If the time occurs twice, the first occurrence that is still in the future is used.
    pub fn timestamp(self, now: Timestamp, zone: &TimeZone) -> Moment {
        let zoned = |at: DateTime| {
            let first = zone.to_ambiguous_zoned_datetime(at).compatible().ok();
            first.filter(|first| first.timestamp() > now).or_else(|| zone.to_ambiguous_zoned_datetime(at).later().ok())
        };
        let found = match self {
            ScheduledStartTime::Day(at) => zoned(at),
            ScheduledStartTime::Next(day, time) => {
                let today = ZonedDateTime::new(now, zone.clone()).date();
                let days = (0..=7).filter_map(|ahead| today.checked_add(SignedDuration::from_hours(24 * ahead)).ok());
                let days = days.filter(|date| day.is_none_or(|day| date.weekday() == day));
                days.filter_map(|date| zoned(date.to_datetime(time))).find(|at| at.timestamp() > now)
            }
        };
        // An unrepresentable time becomes 0 and is rejected as being in the past.
        Moment(found.and_then(|at| u64::try_from(at.timestamp().as_millisecond()).ok()).unwrap_or_default())
    }
}

/// Returns the same error that the coordinators give for a runbook that cannot be scheduled.
pub fn not_schedulable(group: &GroupName, runbook: &str) -> CliError {
    let message = format!("cannot schedule {runbook} of {group}: an operator must be present when it starts.");
    CliError::new(CliExitStatus::Refused, btn::NOT_SCHEDULABLE, message, "Start it when it is needed, without --at.")
}

/// List or cancel scheduled runs
///
/// To schedule a run, give --at to "baton switchover" or "baton run".
#[derive(Debug, Args)]
pub struct ScheduleCommandArgs {
    #[command(subcommand)]
    action: ScheduleSubcommand,
}

#[derive(Debug, Subcommand)]
enum ScheduleSubcommand {
    List(ListScheduledRunsArgs),
    Cancel(CancelScheduledRunArgs),
}

impl ScheduleCommandArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        match &self.action {
            ScheduleSubcommand::List(command) => command.perform(session).await,
            ScheduleSubcommand::Cancel(command) => command.perform(session).await,
        }
    }
}

/// List scheduled runs
#[derive(Debug, Args)]
pub struct ListScheduledRunsArgs {}

impl ListScheduledRunsArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let status: SystemStatusView = session.client()?.get("status", "").await?;
        let mut scheduled: Vec<ScheduledRunView> =
            status.groups.into_iter().filter_map(|group| group.booking).collect();
        scheduled.sort_by_key(|booking| booking.at);
        session.print_result(&scheduled, || scheduled_runs::list(&scheduled, &session.style))?;
        Ok(CliExitStatus::Done)
    }
}

/// Cancel a scheduled run
#[derive(Debug, Args)]
pub struct CancelScheduledRunArgs {
    group: GroupName,
    /// The reason, for the audit trail
    #[arg(short, long, default_value = "", hide_default_value = true)]
    reason: String,
}

impl CancelScheduledRunArgs {
    pub async fn perform(&self, session: &CliSession) -> Result<CliExitStatus, CliError> {
        let mut client = session.client()?;
        let command = ActCommand::CancelScheduledRun { group: self.group.as_str() };
        let request = command.into_request(client.request_id(), &self.reason);
        let response: Value = client.act(request).await?;
        session.print_result(&response, || format!("{}: no run is scheduled\n", self.group))?;
        Ok(CliExitStatus::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_time_resolves_to_next_local_occurrence() {
        let zone = TimeZone::fixed(jiff::tz::offset(1));
        // The current time in this test is Saturday, 04:00 local time.
        let now: Timestamp = "2026-11-21T03:00:00Z".parse().unwrap();
        let resolve = |text: &str| text.parse::<ScheduledStartTime>().map(|at| at.timestamp(now, &zone).utc());
        for (text, expected) in [
            ("05:00", "2026-11-21 04:00 UTC"),
            ("02:00", "2026-11-22 01:00 UTC"),
            ("sat 05:00", "2026-11-21 04:00 UTC"),
            ("Sat 02:00", "2026-11-28 01:00 UTC"),
            ("mon 02:00", "2026-11-23 01:00 UTC"),
            ("2026-12-05 02:00", "2026-12-05 01:00 UTC"),
            ("2026-12-05T02:00", "2026-12-05 01:00 UTC"),
        ] {
            assert_eq!(resolve(text).as_deref(), Ok(expected), "{text}");
        }
        for invalid in ["", "soon", "25:00", "someday 02:00", "2026-13-01 02:00", "sat"] {
            assert!(resolve(invalid).is_err(), "{invalid:?}");
        }
    }

    #[test]
    fn scheduled_time_resolves_to_future_across_daylight_saving_change() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let resolve = |now: &str, text: &str| {
            text.parse::<ScheduledStartTime>().unwrap().timestamp(now.parse().unwrap(), &berlin).utc()
        };
        for (now, text, expected) in [
            ("2026-03-28T12:00:00Z", "02:30", "2026-03-29 01:30 UTC"),
            ("2026-10-25T00:30:00Z", "02:50", "2026-10-25 00:50 UTC"),
            ("2026-10-25T01:30:00Z", "02:50", "2026-10-25 01:50 UTC"),
            ("2026-10-25T01:30:00Z", "2026-10-25 02:50", "2026-10-25 01:50 UTC"),
            ("2026-10-25T01:55:00Z", "02:50", "2026-10-26 01:50 UTC"),
        ] {
            assert_eq!(resolve(now, text), expected, "{text} at {now}");
        }
    }
}
