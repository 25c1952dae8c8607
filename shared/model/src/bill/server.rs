//! PostgreSQL's line of a bill, from the answers of `pg.state`. A server has one log for all its databases, so it has one
//! line.
//!
//! A primary does not know the time of its last commit. The loss in time therefore lasts from the last commit that the
//! target has replayed until the primary answered, both by the primary's clock. That is too much after an idle time, and
//! never too little.

use serde::Deserialize;

use super::{DatabaseBill, Figure, Fitness, Loss, Lsn, Sampled, Side};
use crate::{
    ids::{HostName, SampleName},
    time::{Moment, Span},
};

/// What stands in the place of a database's name.
const NAME: &str = "all databases";

/// The part of an answer that a bill needs. Older agents do not send the last three fields.
#[derive(Deserialize)]
struct Said {
    role: String,
    system: String,
    timeline: u32,
    wal: Option<u64>,
    replayed: Option<u64>,
    #[serde(default)]
    paused: bool,
    taken_ms: Option<i64>,
    last_commit_ms: Option<i64>,
}

/// One host's answer.
pub(super) struct Report<'a> {
    host: &'a HostName,
    pub(super) seen: Moment,
    said: Said,
}

impl<'a> Report<'a> {
    /// `None` if the answer is not one of `pg.state`.
    pub(super) fn of(host: &'a HostName, sampled: &Sampled) -> Option<Self> {
        Some(Self { host, seen: sampled.seen, said: Said::deserialize(&sampled.data).ok()? })
    }

    /// The end of its log, if it had this role. In any other role that says nothing about this side of a failover.
    fn log_as(&self, role: &str) -> Option<u64> {
        // A standby that has paused at a recovery target drops the rest of its log when it is promoted.
        let end = if self.said.paused { self.said.replayed } else { self.said.wal };
        end.filter(|_| self.said.role == role)
    }

    fn side(&self, role: &str) -> Side {
        let commit = self.said.last_commit_ms.filter(|_| role == "standby");
        let commit = commit.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
        Side {
            replica: None,
            host: Some(self.host.clone()),
            seen: Some(self.seen),
            log: Figure::of(self.log_as(role).map(|bytes| Lsn(bytes.into())), self.seen),
            last_commit: Figure::of(commit.map(|time| time.to_string()), self.seen),
        }
    }

    fn fitness(&self) -> Fitness {
        match self.said.role.as_str() {
            "standby" => Fitness::Fit,
            "primary" => Fitness::Unknown,
            _ => Fitness::Unfit("down".to_owned()),
        }
    }
}

/// What would be lost if `target` took over from `old`.
pub(super) fn line(sample: &SampleName, old: Option<&Report>, target: Option<&Report>, now: Moment) -> DatabaseBill {
    let (loss, unsent_kb) = match compared(old, target) {
        Ok((old, target)) => {
            let ends = old.log_as("primary").zip(target.log_as("standby"));
            let unsent = ends.map(|(end, has)| end.saturating_sub(has));
            (loss(old, target, unsent, now), Figure::of(unsent.map(|bytes| bytes.div_ceil(1024)), old.seen))
        }
        Err(why) => (Loss::Unknown { why }, Figure::Unknown),
    };
    DatabaseBill {
        sample: sample.clone(),
        name: NAME.to_owned(),
        old: old.map_or(Side::NEVER_SEEN, |old| old.side("primary")),
        target: target.map_or(Side::NEVER_SEEN, |target| target.side("standby")),
        failover_ready: Figure::Unknown,
        fitness: target.map_or(Fitness::Unknown, Report::fitness),
        unsent_kb,
        loss,
        cautions: Vec::new(),
    }
}

/// Both answers, if they are about one history. Otherwise why nothing follows from them.
fn compared<'a>(
    old: Option<&'a Report<'a>>,
    target: Option<&'a Report<'a>>,
) -> Result<(&'a Report<'a>, &'a Report<'a>), String> {
    let old = old.ok_or("the primary was never seen")?;
    let target = target.ok_or("the target was never seen")?;
    let (theirs, ours) = (&old.said, &target.said);
    if ours.system != theirs.system {
        Err(format!("{} is no copy of {}", target.host, old.host))
    } else if ours.role == "primary" {
        Err(format!("{} says that it is primary itself", target.host))
    } else if theirs.role != "primary" {
        Err(format!("{} took no writes when it answered last, and did not say where its log ends", old.host))
    } else if ours.timeline != theirs.timeline {
        Err(format!("{} is on timeline {}, and {} was on {}", target.host, ours.timeline, old.host, theirs.timeline))
    } else {
        Ok((old, target))
    }
}

/// `unsent`: the bytes of the primary's log that the target lacks, if both ends were seen.
fn loss(old: &Report, target: &Report, unsent: Option<u64>, now: Moment) -> Loss {
    let since = now.since(old.seen);
    let unknown = |why: String| Loss::Unknown { why };
    match (unsent, old.said.taken_ms, target.said.last_commit_ms) {
        (Some(0), ..) => Loss::AtMost { commits: Span(0), since },
        (_, Some(taken), Some(commit)) => {
            Loss::AtMost { commits: Span(u64::try_from(taken.saturating_sub(commit)).unwrap_or(0)), since }
        }
        (_, None, _) => unknown(format!("the agent of {} is too old to tell the time of its answer", old.host)),
        (_, _, None) => unknown("the target's last commit is unknown".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use serde_json::{Value, json};

    use super::*;
    use crate::bill::{Bill, Kept, Parties};

    const NOW: Moment = Moment(1_000_000);

    /// The bill if the primary has answered 14 s ago and the target 1 s ago, with these fields changed.
    fn bill(old: Value, target: Value) -> Bill {
        let host = |name: &str| HostName::new(name).expect("a name");
        let sample = SampleName::new("replication").expect("a name");
        let said = |mut data: Value, changed: Value, seconds_ago: u64| {
            let Value::Object(changed) = changed else { return None };
            changed.into_iter().for_each(|(key, value)| data[key] = value);
            Some(Kept::new(Sampled::new(Moment(NOW.0 - seconds_ago * 1000), data)))
        };
        let primary = json!({ "role": "primary", "system": "7", "timeline": 2, "wal": 9000, "taken_ms": 50_000 });
        let standby = json!({ "role": "standby", "system": "7", "timeline": 2, "wal": 4000, "last_commit_ms": 47_500 });
        let answers = [("pg1", said(primary, old, 14)), ("pg2", said(standby, target, 1))];
        let kept = answers.into_iter().filter_map(|(name, kept)| Some((host(name), kept?))).collect();
        let parties = Parties {
            asked: BTreeMap::from([(sample.clone(), vec![host("pg1"), host("pg2")])]),
            old: BTreeSet::from([host("pg1")]),
            target: BTreeSet::from([host("pg2")]),
        };
        Bill::of(&BTreeMap::from([(sample, kept)]), &parties, NOW)
    }

    #[test]
    fn a_standby_that_is_behind_loses_the_time_since_its_last_commit() {
        let bill = bill(json!({}), json!({}));
        assert_eq!(bill.at_most(), Some(Span(16_500)));
        let line = &bill.databases[0];
        assert_eq!((line.old.log.value(), line.target.log.value()), (Some(&Lsn(9000)), Some(&Lsn(4000))));
        assert_eq!(line.unsent_kb.value(), Some(&5));
        assert_eq!(line.target.last_commit.value().map(String::as_str), Some("1970-01-01T00:00:47.5Z"));
    }

    #[test]
    fn positions_count_only_on_one_timeline_of_one_system() {
        let cases = [
            (json!({}), json!({ "wal": 9000, "last_commit_ms": null }), "no commit that was seen"),
            (json!({ "taken_ms": null }), json!({ "wal": 9001 }), "no commit that was seen"),
            (json!({ "role": "dead", "wal": null }), json!({ "wal": 9000 }), "unknown: pg1 took no writes"),
            // It replays its own log, and is not at the end of it yet.
            (json!({ "role": "standby", "wal": 100 }), json!({}), "unknown: pg1 took no writes"),
            (json!({}), json!({ "wal": 9000, "replayed": 4000, "paused": true }), "at most 3 s of commits"),
            (json!({}), json!({ "wal": 9000, "timeline": 1 }), "unknown: pg2 is on timeline 1, and pg1 was on 2"),
            (json!({}), json!({ "wal": 9000, "timeline": 3 }), "unknown: pg2 is on timeline 3"),
            (json!({}), json!({ "wal": 9000, "system": "8" }), "unknown: pg2 is no copy of pg1"),
            (json!({}), json!({ "wal": 9000, "role": "primary" }), "unknown: pg2 says that it is primary itself"),
            (json!({}), json!({ "role": "ended", "wal": null, "last_commit_ms": null }), "not to be taken: it is down"),
            (json!({}), json!({ "last_commit_ms": null }), "unknown: the target's last commit is unknown"),
            (json!({ "taken_ms": null }), json!({}), "unknown: the agent of pg1 is too old"),
            (Value::Null, json!({}), "unknown: the primary was never seen"),
            (json!({}), Value::Null, "unknown: the target was never seen"),
        ];
        for (old, target, expected) in cases {
            let verdict = bill(old.clone(), target.clone()).verdict();
            assert!(verdict.starts_with(NAME) && verdict.contains(expected), "{old} {target}: {verdict}");
        }
    }
}
