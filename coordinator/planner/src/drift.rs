//! Detects role changes made outside Baton by comparing host reports with the recorded primary.
//!
//! A host must report the role twice in a row, because databases return inconsistent results during a role change.

use baton_model::{
    group::Group,
    ids::{HostName, MemberName},
    time::Moment,
};
use baton_status::view::UnexpectedPrimaryView;

/// One host's recent reports of whether it is primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct HostRoleHistory {
    streak: Option<ConsecutiveRoleReports>,
    /// Whether the host failed to respond to the last query.
    unreachable: bool,
}

/// A series of consecutive reports in which a host gave the same answer to a role check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ConsecutiveRoleReports {
    value: bool,
    since: Moment,
    /// Time of the second-to-last report.
    previous: Option<Moment>,
    last: Moment,
}

impl HostRoleHistory {
    pub fn record(&mut self, observed_at: Moment, value: bool) {
        // Ignore out-of-order reports.
        if self.streak.is_some_and(|streak| observed_at <= streak.last) {
            return;
        }
        let streak = match self.streak.filter(|streak| streak.value == value) {
            Some(streak) => ConsecutiveRoleReports { previous: Some(streak.last), last: observed_at, ..streak },
            None => ConsecutiveRoleReports { value, since: observed_at, previous: None, last: observed_at },
        };
        *self = Self { streak: Some(streak), unreachable: false };
    }

    pub fn record_unreachable(&mut self) {
        self.unreachable = true;
    }

    pub fn is_empty(&self) -> bool {
        self.streak.is_none()
    }

    /// Returns the times of the host's reports if the last two both confirmed the role, and both came after
    /// `last_change`.
    fn claim(&self, last_change: Moment) -> Option<TimesOfRepeatedRoleReports> {
        let ConsecutiveRoleReports { value, since, previous: before, last } = self.streak?;
        let before = before.filter(|before| value && *before > last_change)?;
        Some(TimesOfRepeatedRoleReports { since, previous: before, last })
    }
}

struct TimesOfRepeatedRoleReports {
    since: Moment,
    previous: Moment,
    last: Moment,
}

/// A mismatch between Baton's record and the hosts: a member other than the recorded primary reports that it is
/// primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryRoleDrift {
    pub member: MemberName,
    pub host: HostName,
    /// When the host first reported that it is primary.
    pub since: Moment,
    /// Whether the host responded to the last query.
    pub is_reachable: bool,
    pub recorded: MemberName,
    pub recorded_report: RecordedPrimaryStatus,
    /// Whether the member that reports being primary is recorded as detached (removed from replication) or lost, and
    /// has not rejoined. It may be a former primary that does not know that it was replaced.
    pub was_detached: bool,
}

/// The state of the member that Baton has recorded as primary, while another member reports being primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordedPrimaryStatus {
    /// The recorded primary reports that it is not primary.
    NotPrimary,
    /// The recorded primary is unreachable.
    Unreachable,
    /// The recorded primary became unreachable after both members had reported being primary.
    UnreachableAfterSplitBrain,
    /// The recorded primary also reports being primary: split brain.
    SplitBrain,
}

impl PrimaryRoleDrift {
    /// Whether the reports leave it unclear which member has the newer data.
    pub fn is_ambiguous(&self) -> bool {
        match self.recorded_report {
            RecordedPrimaryStatus::SplitBrain | RecordedPrimaryStatus::UnreachableAfterSplitBrain => true,
            // The recorded primary is unreachable. It is unclear who has the newer data only if the other member had
            // been removed from replication. In that case there may have been a split brain, which a newly elected Raft
            // leader would not have seen.
            RecordedPrimaryStatus::Unreachable => self.was_detached,
            RecordedPrimaryStatus::NotPrimary => false,
        }
    }

    /// Describes what both members report, without a final period.
    pub fn describe(&self) -> String {
        let Self { member, host, recorded, .. } = self;
        match self.recorded_report {
            RecordedPrimaryStatus::NotPrimary => {
                format!("{host} reports that {member} is primary, and {recorded} reports that it is not primary")
            }
            RecordedPrimaryStatus::Unreachable => {
                format!("{host} reports that {member} is primary, and {recorded} is unreachable")
            }
            RecordedPrimaryStatus::UnreachableAfterSplitBrain => {
                format!("{recorded} and {member} both reported being primary until {recorded} became unreachable")
            }
            RecordedPrimaryStatus::SplitBrain => format!("{recorded} and {member} both report being primary"),
        }
    }

    pub fn view(&self) -> UnexpectedPrimaryView {
        UnexpectedPrimaryView {
            member: self.member.clone(),
            since: self.since,
            both: self.is_ambiguous(),
            says: self.describe(),
        }
    }
}

/// Detects whether a member other than the recorded primary reports being primary. Returns `None` if the record is
/// correct or there are too few reports.
///
/// Reports from before the last finished run or the last recorded role change are ignored.
pub fn detect_drift(
    group: &Group,
    recorded: &MemberName,
    last_change: Moment,
    was_detached: impl Fn(&MemberName) -> bool,
    reports: &[(HostName, HostRoleHistory)],
) -> Option<PrimaryRoleDrift> {
    let of_members = reports.iter().filter_map(|(host, reports)| Some((group.member_of(host)?, host, reports)));
    let (own_reports, others): (Vec<_>, Vec<_>) = of_members.partition(|(member, _, _)| *member == recorded);
    let claims = others.into_iter().filter_map(|(member, host, reports)| {
        let claim = reports.claim(last_change)?;
        Some((member, host, !reports.unreachable, claim))
    });
    let (member, host, is_reachable, claim) = claims.max_by_key(|(_, _, _, claim)| claim.last)?;
    let own_reports: Vec<&HostRoleHistory> = own_reports.into_iter().map(|(_, _, reports)| reports).collect();
    Some(PrimaryRoleDrift {
        member: member.clone(),
        host: host.clone(),
        since: claim.since,
        is_reachable,
        recorded: recorded.clone(),
        recorded_report: classify_recorded_primary(&own_reports, &claim, is_reachable, last_change)?,
        was_detached: was_detached(member),
    })
}

/// Classifies the state of the recorded primary from its hosts' reports, given that another member claims to be
/// primary. Returns `None` if there are too few reports.
fn classify_recorded_primary(
    own_reports: &[&HostRoleHistory],
    claim: &TimesOfRepeatedRoleReports,
    is_reachable: bool,
    last_change: Moment,
) -> Option<RecordedPrimaryStatus> {
    let streaks = || own_reports.iter().filter_map(|reports| Some((reports.unreachable, reports.streak?)));
    let primary_streak =
        streaks().filter(|(_, streak)| streak.value).max_by_key(|(unreachable, streak)| (!unreachable, streak.last));
    match primary_streak {
        // The recorded primary is unreachable, and its last report came before the other member first reported being
        // primary.
        Some((true, streak)) if streak.last < claim.since => Some(RecordedPrimaryStatus::Unreachable),
        Some((true, streak)) => (streak.last < claim.last).then_some(RecordedPrimaryStatus::UnreachableAfterSplitBrain),
        // The recorded primary is reachable. This is split brain if both members reported being primary twice, in
        // overlapping periods.
        Some((false, streak)) => {
            let overlaps = streak.previous.is_some_and(|before| before < claim.last) && claim.previous < streak.last;
            (overlaps && is_reachable).then_some(RecordedPrimaryStatus::SplitBrain)
        }
        None if streaks().any(|(_, streak)| streak.last > last_change) => Some(RecordedPrimaryStatus::NotPrimary),
        None => (!own_reports.is_empty() && own_reports.iter().all(|reports| reports.unreachable))
            .then_some(RecordedPrimaryStatus::Unreachable),
    }
}
