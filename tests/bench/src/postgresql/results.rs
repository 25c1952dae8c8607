//! Turns the measured downtimes into report rows, with their baselines and targets.

use std::{collections::BTreeMap, time::Duration};

use super::{BENCHMARK, Tool, compared_tool::OutageEvent, scenario::Scenario};
use crate::{sample::LatencyDistribution, table::BenchmarkResultRow};

/// One tool's results in one scenario.
#[derive(Default)]
pub struct ToolResults {
    /// The write downtime of each round.
    pub times: BTreeMap<OutageEvent, Vec<Duration>>,
    /// The number of consecutive failed rounds.
    pub failures: usize,
}

pub fn event_label(event: OutageEvent) -> &'static str {
    match event {
        OutageEvent::Switchover => "switchover",
        OutageEvent::ServerKilled => "server crash",
        OutageEvent::HostLost => "host failure",
        OutageEvent::StandbyLost => "synchronous standby failure",
    }
}

/// The target for Baton's median, in milliseconds.
fn downtime_max(scenario: Scenario, event: OutageEvent) -> Option<f64> {
    match (scenario, event) {
        (Scenario::Defaults, OutageEvent::HostLost) => Some(3_000.0),
        (Scenario::Tuned, OutageEvent::HostLost | OutageEvent::StandbyLost) => Some(1_200.0),
        _ => None,
    }
}

/// The target for Baton's median, as a multiple of another tool's.
fn ratio_max(scenario: Scenario, event: OutageEvent, other: Tool) -> Option<f64> {
    match (scenario, event, other) {
        (Scenario::Defaults, OutageEvent::HostLost, Tool::Patroni) => Some(0.5),
        (Scenario::Tuned, OutageEvent::ServerKilled, Tool::PgAutoFailover) => Some(0.8),
        (Scenario::Tuned | Scenario::Loaded, OutageEvent::Switchover, Tool::Script) => Some(1.2),
        // The other two do not fence.
        (Scenario::Distant, OutageEvent::HostLost, Tool::Patroni | Tool::PgAutoFailover) => Some(1.0),
        _ => None,
    }
}

/// Compares Baton's median downtime in one event with its target, and with each other tool's median.
pub fn build_rows(
    scenario: Scenario,
    event: OutageEvent,
    results: &BTreeMap<Tool, ToolResults>,
) -> Vec<BenchmarkResultRow> {
    let sample_of = |tool: &Tool| {
        let times = results.get(tool)?.times.get(&event).filter(|times| !times.is_empty())?;
        Some(LatencyDistribution::of(times.iter().copied()))
    };
    let Some(ours) = sample_of(&Tool::Baton) else { return Vec::new() };
    let row = |description: &str, value: f64| {
        let measure = format!("{}, {}, {description}", event_label(event), scenario.label());
        BenchmarkResultRow::new(BENCHMARK, measure, value, "ms")
    };
    let median_row = || row("write downtime, p50", ours.median());
    let mut rows = vec![downtime_max(scenario, event).map_or_else(median_row, |max| median_row().at_most(max, "ms"))];
    for other in results.keys().filter(|tool| **tool != Tool::Baton) {
        let Some(theirs) = sample_of(other) else { continue };
        let ratio = ours.median() / theirs.median();
        let row = median_row().with_baseline(theirs.median(), other.name(), ratio);
        rows.push(match ratio_max(scenario, event, *other) {
            Some(max) => row.with_target(format!("≤ {max} × {}", other.name()), ratio <= max),
            None => row,
        });
    }
    rows.push(row("maximum", ours.max()));
    rows
}
