//! The timeline of an automatic failover: the failure, the failover, and the runs that healed the group afterwards.

use baton_model::time::{Moment, TimeSpan, display};
use baton_status::view::{GroupView, RunPhaseView, RunSummary, RunView};
use jiff::tz::TimeZone;
use maud::{Html, html};

use crate::format;

const LATER_RUNS_MAX: usize = 20;
/// After the old primary has rejoined, repairs make it synchronous and re-arm automatic failover within this time.
const SETTLING_TIME: TimeSpan = TimeSpan::from_secs(60);

/// `runs` are the group's runs, in any order.
pub(super) fn render(failover: &RunView, group: &GroupView, runs: &[RunSummary], zone: &TimeZone) -> Html {
    let later = find_later_runs(failover, group, runs);
    let mut events = list_failover_events(failover);
    events.extend(later.iter().take(LATER_RUNS_MAX).map(|run| (run.started.when, describe_run(run))));
    events.sort_by_key(|(at, _)| *at);
    let start = events.first().map_or(failover.now, |(at, _)| *at);

    html! {
        section.card {
            header { h2 { "Failure and recovery" } }
            table.reflow {
                thead { tr { th { "Time" } th { "Elapsed" } th { "Event" } } }
                @for (at, event) in &events {
                    tr {
                        td { (display::format_datetime(*at, zone)) }
                        td { "+" (format::duration(at.since(start))) }
                        td.full { (event) }
                    }
                }
                @if later.len() > LATER_RUNS_MAX {
                    tr { td colspan="3" { "More runs followed: " code { "baton runs " (group.name) } } }
                }
            }
        }
    }
}

fn list_failover_events(failover: &RunView) -> Vec<(Moment, String)> {
    let (summary, outage) = (&failover.summary, failover.outage);
    let new = failover.new.as_ref().map_or("the standby", |name| name.as_str());
    let events = [
        (outage.map(|outage| outage.from), format!("{} was last known to serve", failover.old)),
        (Some(summary.started.when), format!("{} started: {}", summary.id, failover.reason)),
        (summary.transfer.as_ref().and_then(|transfer| transfer.at), format!("The primary role moved to {new}")),
        (outage.and_then(|outage| outage.to), format!("{new} was first seen to serve")),
        (summary.ended, format!("{} ended: {}", summary.id, summary.state())),
    ];
    events.into_iter().filter_map(|(at, event)| Some((at?, event))).collect()
}

/// The runs after the failover, until the group has healed or the role moves again.
fn find_later_runs<'a>(failover: &RunView, group: &GroupView, runs: &'a [RunSummary]) -> Vec<&'a RunSummary> {
    let mut later = Vec::from_iter(runs.iter().filter(|run| run.started.when > failover.summary.started.when));
    later.sort_by_key(|run| run.started.when);

    let rejoins_old_primary = |run: &&&RunSummary| {
        run.phase == RunPhaseView::Succeeded
            && run.repaired_member.as_ref().is_none_or(|member| *member == failover.old)
            && group.repairs.iter().any(|repair| repair.rejoins && repair.runbook == run.runbook)
    };
    let rejoined = later.iter().find(rejoins_old_primary).and_then(|run| run.ended);
    let belongs = |run: &&RunSummary| {
        run.transfer.is_none() && rejoined.is_none_or(|at| run.started.when <= at.plus(SETTLING_TIME))
    };
    later.into_iter().take_while(belongs).collect()
}

fn describe_run(run: &RunSummary) -> String {
    let request = match run.repaired_member {
        Some(_) => run.started.why.clone(),
        None => format!("{} ran {}", run.started.who, run.runbook),
    };
    let duration = run.ended.map(|ended| format!(" after {}", format::duration(ended.since(run.started.when))));
    format!("{}: {request} ({}{})", run.id, run.state(), duration.unwrap_or_default())
}
