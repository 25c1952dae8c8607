//! Per-database replication lag metrics for standbys, derived from the data-loss estimate.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    data_loss::{DataLossEstimate, EstimatedLoss, GroupSamples},
    group::Group,
    ids::{GroupName, MemberName},
    time::Moment,
};
use baton_planner::sample::data_loss_hosts;
use baton_web::metrics::{MetricDefinition, MetricsWriter};

/// Maximum number of databases per group that get their own Prometheus time series. The remaining databases share one
/// series with their worst value, so that a user who creates many databases cannot flood the monitoring system.
const MAX_DATABASE_SERIES: usize = 64;
const OTHERS: &str = "(others)";

const BEHIND: MetricDefinition<3> = MetricDefinition::gauge(
    "baton_member_behind_seconds",
    ["group", "member", "database"],
    "Seconds of the primary's commits that the member is missing, according to the latest samples.",
);
const UNSENT: MetricDefinition<3> = MetricDefinition::gauge(
    "baton_member_unsent_bytes",
    ["group", "member", "database"],
    "Bytes of transaction log that the primary has not sent to the member, according to the latest samples.",
);

/// The replication lag of one database on a standby. Unknown values are `None`.
#[derive(Debug, PartialEq)]
pub(super) struct DatabaseLag {
    group: GroupName,
    member: MemberName,
    database: String,
    behind_seconds: Option<f64>,
    unsent_bytes: Option<f64>,
}

impl DatabaseLag {
    fn labels(&self) -> [&str; 3] {
        [self.group.as_str(), self.member.as_str(), &self.database]
    }
}

pub(super) fn lags(group: &Group, primary: &MemberName, samples: &GroupSamples, now: Moment) -> Vec<DatabaseLag> {
    let others = group.members.keys().filter(|member| *member != primary);
    let estimate =
        |member| DataLossEstimate::from_samples(samples, &data_loss_hosts(group, primary, Some(member)), now);
    let estimates: Vec<(&MemberName, DataLossEstimate)> = others.map(|member| (member, estimate(member))).collect();
    let databases = estimates.iter().flat_map(|(_, estimate)| &estimate.databases);
    let names: BTreeSet<&str> = databases.map(|database| database.name.as_str()).collect();
    let with_own_series: BTreeSet<&str> = names.into_iter().take(MAX_DATABASE_SERIES).collect();
    let mut found: BTreeMap<(&MemberName, &str), [Option<f64>; 2]> = BTreeMap::new();
    for (member, estimate) in &estimates {
        for database in &estimate.databases {
            let name = with_own_series.get(database.name.as_str()).copied().unwrap_or(OTHERS);
            let [behind, unsent] = found.entry((*member, name)).or_default();
            *behind = worst(*behind, seconds(&database.loss));
            *unsent = worst(*unsent, database.unsent_kb.value().map(|kb| *kb as f64 * 1_024.0));
        }
    }
    let lag =
        |((member, database), [behind_seconds, unsent_bytes]): ((&MemberName, &str), [Option<f64>; 2])| DatabaseLag {
            group: group.name.clone(),
            member: member.clone(),
            database: database.to_owned(),
            behind_seconds,
            unsent_bytes,
        };
    found.into_iter().map(lag).collect()
}

pub(super) fn write_metrics(page: &mut MetricsWriter, lags: &[DatabaseLag]) {
    page.write_series(&BEHIND, lags.iter().filter_map(|lag| Some((lag.labels(), lag.behind_seconds?))));
    page.write_series(&UNSENT, lags.iter().filter_map(|lag| Some((lag.labels(), lag.unsent_bytes?))));
}

fn worst(left: Option<f64>, right: Option<f64>) -> Option<f64> {
    left.into_iter().chain(right).reduce(f64::max)
}

fn seconds(loss: &EstimatedLoss) -> Option<f64> {
    match loss {
        EstimatedLoss::NothingIfReady { .. } => Some(0.0),
        EstimatedLoss::AtMost { commits, .. } => Some(commits.0 as f64 / 1_000.0),
        EstimatedLoss::Unknown { .. } => None,
    }
}
