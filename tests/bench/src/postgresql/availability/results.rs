//! Turns the outcomes of the faults into report rows, and compares Baton's with Patroni's.

use std::{collections::BTreeMap, fmt, time::Duration};

use super::{Fault, Setup, argument_name};
use crate::{
    sample::{LatencyDistribution, median},
    table::{BenchmarkReport, BenchmarkResultRow},
};

/// By how many seconds Baton's downtime may exceed Patroni's.
const TOLERANCE: f64 = 1.0;
/// By how many seconds the downtime behind PgBouncer may exceed that of direct clients, after a lost host.
const POOLER_TOLERANCE: f64 = 0.5;

/// The outcome of each round.
pub(super) type FaultOutcomes = BTreeMap<(Fault, Setup), Vec<FaultOutcome>>;

#[derive(Debug, Clone, Copy)]
pub struct FaultOutcome {
    pub downtime: Duration,
    /// The downtime of the clients behind PgBouncer.
    pub pooled_downtime: Option<Duration>,
    pub role_moved: bool,
    pub primary_stopped: bool,
    pub needs_operator: bool,
    pub lost: usize,
}

impl fmt::Display for FaultOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} s without commits, {}", self.downtime.as_secs_f64(), describe_effects(&[*self]))?;
        self.pooled_downtime.map_or(Ok(()), |pooled| write!(f, "; {:.2} s behind PgBouncer", pooled.as_secs_f64()))
    }
}

/// Lists each effect, with the number of rounds that had it.
fn describe_effects(rounds: &[FaultOutcome]) -> String {
    let count = |has_effect: fn(&FaultOutcome) -> bool| rounds.iter().filter(|round| has_effect(round)).count();
    let effects = [
        ("role moved", count(|round| round.role_moved)),
        ("role kept", count(|round| !round.role_moved)),
        ("primary stopped", count(|round| round.primary_stopped && !round.role_moved)),
        ("NEEDS AN OPERATOR", count(|round| round.needs_operator)),
        ("COMMITS LOST", count(|round| round.lost > 0)),
    ];
    let seen = effects.into_iter().filter(|(_, count)| *count > 0).map(|(effect, count)| match rounds.len() {
        1 => effect.to_owned(),
        total => format!("{effect} {count}/{total}"),
    });
    seen.collect::<Vec<_>>().join(", ")
}

fn median_seconds(rounds: &[FaultOutcome]) -> f64 {
    LatencyDistribution::of(rounds.iter().map(|round| round.downtime)).median() / 1000.0
}

pub(super) fn add_to_report(outcomes: &FaultOutcomes, report: &mut BenchmarkReport) {
    for (&(fault, setup), rounds) in outcomes {
        let measure = format!("{}, {}: {}", argument_name(fault), argument_name(setup), describe_effects(rounds));
        let downtime = median_seconds(rounds);
        if !setup.is_baton() {
            report.notes.push(format!("{measure}, {downtime:.2} s without commits"));
            continue;
        }

        let patroni = outcomes.get(&(fault, Setup::Patroni)).map(|rounds| median_seconds(rounds));
        let limit = match (fault, setup) {
            (Fault::HostLost, Setup::BatonVirtualIp) => Some(3.5),
            (Fault::HostLost, _) => Some(3.0),
            _ => patroni.map(|seconds| seconds + TOLERANCE),
        };
        let target = limit.map_or(String::new(), |limit| format!("≤ {limit:.1} s, ")) + "no operator";
        let is_met = limit.is_none_or(|limit| downtime <= limit) && !rounds.iter().any(|round| round.needs_operator);

        let row = BenchmarkResultRow::new("availability", measure, downtime, "s").with_target(target, is_met);
        report.rows.push(BenchmarkResultRow { beside: patroni.map(|seconds| (seconds, "Patroni")), ..row });
        report.rows.extend(build_pooler_row(fault, rounds));
    }
}

/// Compares the two kinds of clients within each round, because failovers differ more than they do.
fn build_pooler_row(fault: Fault, rounds: &[FaultOutcome]) -> Option<BenchmarkResultRow> {
    let delay = |round: &FaultOutcome| Some(round.pooled_downtime?.as_secs_f64() - round.downtime.as_secs_f64());
    let delays: Vec<f64> = rounds.iter().map(delay).collect::<Option<_>>()?;

    let measure = format!("{}: longer behind PgBouncer than direct", argument_name(fault));
    let row = BenchmarkResultRow::new("availability", measure, median(delays), "s");
    Some(if fault == Fault::HostLost { row.at_most(POOLER_TOLERANCE, "s") } else { row })
}
