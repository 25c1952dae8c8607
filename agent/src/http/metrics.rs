//! Prometheus metrics about the agent and its host. The metric that shows which member of a group is primary is
//! exported by the coordinators, not here.

use std::{fs, path::PathBuf, sync::Arc};

use baton_model::{assignment::HostRole, ids::GroupName, time::TimeSpan};
use baton_platform::tls::ReloadableTlsIdentity;
use baton_web::metrics::{MetricDefinition, MetricsWriter, ProcessMetrics};

use crate::{http::status::is_leased, state::shared_state::SharedHostState};

const COORDINATORS: MetricDefinition<0> =
    MetricDefinition::gauge("baton_agent_coordinators", [], "Coordinators that have a session with this agent.");
const LEASE_LEFT: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_agent_lease_left_seconds",
    ["group"],
    "Time left on the lease of a group whose primary is on this host. At 0 its components are stopped.",
);
const TASKS: MetricDefinition<2> = MetricDefinition::counter(
    "baton_agent_tasks_total",
    ["action", "outcome"],
    "Tasks finished on this host since the agent started.",
);
const STOPS: MetricDefinition<2> = MetricDefinition::counter(
    "baton_agent_stops_total",
    ["group", "result"],
    "Component stops initiated by this agent without an order, by result (settled or failed).",
);
const JOURNAL: MetricDefinition<0> =
    MetricDefinition::gauge("baton_agent_journal_bytes", [], "Size of this agent's journal.");

/// Renders the agent's Prometheus metrics.
pub struct AgentMetrics {
    tls: Arc<ReloadableTlsIdentity>,
    journal: PathBuf,
    process: ProcessMetrics,
}

impl AgentMetrics {
    pub fn new(tls: Arc<ReloadableTlsIdentity>, journal: PathBuf, started_unix_ms: u64) -> Self {
        Self { tls, journal, process: ProcessMetrics::new(started_unix_ms) }
    }

    pub(crate) fn render(&self, host_state: &SharedHostState) -> String {
        let mut page = MetricsWriter::default();
        self.process.write_metrics(&mut page, &self.tls.identity().to_string(), self.tls.certificate_ends_unix_s());
        page.write_value(&JOURNAL, fs::metadata(&self.journal).ok().map(|journal| journal.len() as f64));
        write_host_metrics(&mut page, host_state);
        page.into_text()
    }
}

fn write_host_metrics(page: &mut MetricsWriter, host_state: &SharedHostState) {
    let counters = host_state.counters();
    page.write_value(&COORDINATORS, Some(counters.coordinators as f64));
    page.write_series(
        &TASKS,
        counters.tasks().map(|(action, outcome, count)| ([action, outcome.as_str()], count as f64)),
    );
    let result = |failed| if failed { "failed" } else { "settled" };
    page.write_series(
        &STOPS,
        counters.stops().map(|(group, failed, count)| ([group.as_str(), result(failed)], count as f64)),
    );
    let left: Vec<(GroupName, TimeSpan)> = host_state.read(|state, now_ms| {
        let held = state.assigned().list.iter().filter(|of| of.part == HostRole::Primary && is_leased(of));
        let lease_reports = state.lease_reports(now_ms).into_iter();
        let of_primary = lease_reports.filter(|lease_report| held.clone().any(|of| of.group == lease_report.group));
        of_primary.map(|lease_report| (lease_report.group, lease_report.lease_left)).collect()
    });
    let seconds = |left: TimeSpan| left.0 as f64 / 1_000.0;
    page.write_series(&LEASE_LEFT, left.iter().map(|(group, left)| ([group.as_str()], seconds(*left))));
}

#[cfg(test)]
mod tests;
