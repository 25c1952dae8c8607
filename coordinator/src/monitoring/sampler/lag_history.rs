//! The last hour of each standby's replication lag. Only the leader's memory holds it.

use std::collections::{BTreeMap, VecDeque};

use baton_model::{
    ids::MemberName,
    time::{Moment, TimeSpan},
};

const MINUTES: usize = 60;
/// Computing the lag assesses the whole group, so it is not done for every sample.
const INTERVAL: TimeSpan = TimeSpan::from_secs(15);

#[derive(Default)]
pub(super) struct GroupLagHistory {
    recorded: Moment,
    maxima: BTreeMap<MemberName, VecDeque<Option<u64>>>,
}

impl GroupLagHistory {
    pub fn is_due(&self, now: Moment) -> bool {
        now.since(self.recorded) >= INTERVAL
    }

    /// Records the lag of all standbys, and forgets the members that are no longer standbys.
    pub fn record(&mut self, lags: BTreeMap<MemberName, Option<TimeSpan>>, now: Moment) {
        let new_minutes = (now.0 / 60_000).saturating_sub(self.recorded.0 / 60_000).min(MINUTES as u64) as usize;
        self.recorded = self.recorded.max(now);
        self.maxima.retain(|member, _| lags.contains_key(member));
        for (member, lag) in lags {
            let maxima = self.maxima.entry(member).or_default();
            maxima.resize(if maxima.is_empty() { 1 } else { maxima.len() + new_minutes }, None);
            maxima.drain(..maxima.len().saturating_sub(MINUTES));
            if let Some(current) = maxima.back_mut() {
                *current = lag.map(|lag| lag.0).max(*current);
            }
        }
    }

    pub fn of(&self, member: &MemberName) -> Vec<Option<u64>> {
        self.maxima.get(member).into_iter().flatten().copied().skip_while(Option::is_none).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_one_maximum_per_minute_for_an_hour() {
        let (mut history, member) = (GroupLagHistory::default(), MemberName::new("a2").unwrap());
        let mut record = |seconds: u64, lag: u64| {
            history.record([(member.clone(), Some(TimeSpan(lag)))].into(), Moment(seconds * 1000));
            history.of(&member)
        };
        assert_eq!(record(600, 9), [Some(9)]);
        assert_eq!(record(630, 4), [Some(9)]);
        assert_eq!(record(720, 2), [Some(9), None, Some(2)]);
        assert_eq!(record(720 + 3600, 1), [Some(1)]);
    }
}
