//! Exports the group status as metrics. They display the verdict and the alerts, so Prometheus and `baton status`
//! agree.

use std::collections::BTreeMap;

use baton_model::{assignment::ComponentHealth, readiness::RunbookReadiness, replication::StandbyPromotionReadiness};
use baton_status::{
    alert::AlertSeverity,
    forecast::{DataLoss, ForecastOutcome, Recovery},
    verdict::{GroupVerdict, ServiceState, is_primary_unreachable, probes_show_service},
    view::{GroupView, MemberStanding, SystemStatusView},
};
use baton_web::metrics::{MetricDefinition, MetricsWriter};

const ALERTS: MetricDefinition<2> =
    MetricDefinition::gauge("baton_matters", ["group", "grade"], "Open alerts, as listed by baton status.");
const PRIMARY: MetricDefinition<2> =
    MetricDefinition::gauge("baton_group_primary", ["group", "member"], "1 for the primary member, 0 for the others.");
const STANDBY_READY: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_standby_ready",
    ["group", "member"],
    "1 if the standby is ready to take over, 0 if it is lagging or not ready; absent if unknown.",
);
const LAG: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_replication_lag_seconds",
    ["group", "member"],
    "The replication lag of the standby.",
);
const EPOCH: MetricDefinition<1> =
    MetricDefinition::gauge("baton_group_epoch", ["group"], "Increases with every change of primary.");
const SERVING: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_group_serving",
    ["group"],
    "1 if the probes show every exclusive component up, 0 if one is down, also during a run; absent if unknown.",
);
const COMMITS: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_group_accepts_commits",
    ["group"],
    "1 if clients can commit, 0 if the service is down or commits are blocked; absent if unknown.",
);
const FORECAST_AUTOMATIC: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_forecast_automatic",
    ["group", "loss"],
    "1 if the service would return without an operator after the loss of the primary's server, host or site.",
);
const FORECAST_RECOVERABLE: MetricDefinition<2> =
    MetricDefinition::gauge("baton_forecast_recoverable", ["group", "loss"], "1 if a run could restore the service.");
const FORECAST_LOSSLESS: MetricDefinition<2> =
    MetricDefinition::gauge("baton_forecast_lossless", ["group", "loss"], "1 if that run would lose no commit.");
const FORECAST_DOWNTIME: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_forecast_downtime_seconds",
    ["group", "loss"],
    "The expected downtime, not counting an operator's delay.",
);
const DUAL_ACTIVE: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_group_dual_active",
    ["group"],
    "1 if two members are active at the same time (split brain).",
);
const DRIFTED: MetricDefinition<1> =
    MetricDefinition::gauge("baton_group_drifted", ["group"], "1 if the primary role was moved outside of Baton.");
const READY: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_group_ready",
    ["group", "runbook"],
    "1 if the runbook is ready to run, 0 if not; absent if it was not checked.",
);
const WAITING: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_run_waiting",
    ["group"],
    "1 if the group's open run is waiting and will not continue automatically.",
);
const OUTAGE: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_group_outage_seconds",
    ["group"],
    "Upper bound of the downtime during the last measured change of primary.",
);
const DRILL_DUE: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_group_drill_due_timestamp_seconds",
    ["group"],
    "Deadline for the next change of primary, according to the drill objective.",
);
const RUNS: MetricDefinition<3> =
    MetricDefinition::counter("baton_runs_total", ["group", "runbook", "end"], "Finished runs, by outcome.");
const LEASE_LEFT: MetricDefinition<2> = MetricDefinition::gauge(
    "baton_lease_left_seconds",
    ["group", "host"],
    "Time remaining on the primary's lease, as last reported by the host.",
);
const HEALTHY: MetricDefinition<3> = MetricDefinition::gauge(
    "baton_component_healthy",
    ["group", "component", "host"],
    "1 if the component is healthy, 0 if it has failed or runs where it must not; absent if it is stopped \
     or unknown.",
);
const COORDINATORS: MetricDefinition<1> =
    MetricDefinition::gauge("baton_host_coordinators", ["host"], "Coordinators that reach the agent of the host.");

pub(super) fn write_metrics(page: &mut MetricsWriter, status: &SystemStatusView) {
    write_alert_counts(page, status);
    let mut put = |metric: &MetricDefinition<1>, number: fn(&GroupView) -> Option<f64>| {
        page.write_series(
            metric,
            status.groups.iter().filter_map(|group| Some(([group.name.as_str()], number(group)?))),
        );
    };
    put(&EPOCH, |group| Some(group.epoch.0 as f64));
    put(&SERVING, |group| probes_show_service(group).filter(|up| !up || !is_primary_unreachable(group)).map(f64::from));
    put(&COMMITS, |group| service(group).accepts_commits().map(f64::from));
    put(&DUAL_ACTIVE, |group| Some(f64::from(service(group) == ServiceState::SplitBrain)));
    put(&DRIFTED, |group| Some(f64::from(group.drift.as_ref().is_some_and(|drift| !drift.both))));
    put(&OUTAGE, |group| Some(group.outage?.max_duration(group.now).0 as f64 / 1_000.0));
    put(&DRILL_DUE, |group| Some(group.drill_due?.0 as f64 / 1_000.0));
    put(&WAITING, |group| Some(f64::from(group.open_run.as_ref().is_some_and(|run| run.waiting))));
    write_forecasts(page, status);
    let groups = || status.groups.iter().map(|group| (group.name.as_str(), group));
    let members = groups().flat_map(|(name, group)| group.members.iter().map(move |member| (name, member)));
    page.write_series(
        &PRIMARY,
        members.map(|(name, member)| ([name, member.name.as_str()], f64::from(member.primary))),
    );
    let sampled = || {
        let members = groups().flat_map(|(name, group)| group.members.iter().map(move |member| (name, member)));
        members.filter_map(|(name, member)| Some(([name, member.name.as_str()], member.replication.as_ref()?)))
    };
    let assessed = sampled().filter_map(|(labels, member)| Some((labels, member.assessment?)));
    let known = assessed.filter(|(_, assessment)| *assessment != StandbyPromotionReadiness::Unknown);
    page.write_series(
        &STANDBY_READY,
        known.map(|(labels, assessment)| (labels, f64::from(assessment == StandbyPromotionReadiness::Ready))),
    );
    let standbys = sampled().filter(|(_, member)| member.assessment.is_some());
    page.write_series(
        &LAG,
        standbys.filter_map(|(labels, member)| Some((labels, member.status.lag?.0 as f64 / 1_000.0))),
    );
    let runbooks = groups().flat_map(|(name, group)| group.runbooks.iter().map(move |runbook| (name, runbook)));
    page.write_series(
        &READY,
        runbooks.filter_map(|(name, runbook)| {
            let ready = match runbook.ready.as_ref()?.readiness {
                RunbookReadiness::Ready => 1.0,
                RunbookReadiness::NotReady { .. } => 0.0,
                RunbookReadiness::NotTried { .. } => return None,
            };
            Some(([name, runbook.name.as_str()], ready))
        }),
    );
    let ends = groups().flat_map(|(name, group)| group.ends.iter().map(move |(runbook, ends)| (name, runbook, ends)));
    page.write_series(
        &RUNS,
        ends.flat_map(|(name, runbook, ends)| {
            let counts = [("succeeded", ends.succeeded), ("aborted", ends.aborted), ("rolled_back", ends.rolled_back)];
            counts.map(|(end, count)| ([name, runbook.as_str(), end], count as f64))
        }),
    );
    let leases = groups().filter_map(|(name, group)| Some((name, group.lease.as_ref()?)));
    let holders = leases.flat_map(|(name, lease)| lease.holders.iter().map(move |(host, left)| (name, host, left)));
    page.write_series(
        &LEASE_LEFT,
        holders.filter_map(|(name, host, left)| Some(([name, host.as_str()], (*left)?.0 as f64 / 1_000.0))),
    );
    let components = groups().flat_map(|(name, group)| group.components.iter().map(move |view| (name, view)));
    page.write_series(
        &HEALTHY,
        components.filter_map(|(name, view)| {
            let healthy = match view.health? {
                ComponentHealth::Healthy => 1.0,
                ComponentHealth::Failed | ComponentHealth::Intruding => 0.0,
                ComponentHealth::Stopped | ComponentHealth::Unknown => return None,
            };
            Some(([name, view.component.as_str(), view.host.as_str()], healthy))
        }),
    );
    // Omit hosts that belong only to group members marked as lost, because those hosts are not expected to connect.
    let members =
        status.groups.iter().flat_map(|group| &group.members).filter(|member| member.standing != MemberStanding::Lost);
    let shared = status.groups.iter().flat_map(|group| group.roles.values().flatten());
    let hosts = members.flat_map(|member| &member.hosts).chain(shared);
    let hosts: BTreeMap<&str, usize> = hosts.map(|host| (host.name.as_str(), host.reached_by.len())).collect();
    page.write_series(&COORDINATORS, hosts.into_iter().map(|(host, coordinators)| ([host], coordinators as f64)));
}

/// Writes the number of alerts per group and severity. A group without alerts gets a zero, so that a Prometheus alert
/// can resolve. Alerts about coordinators have an empty group label.
fn write_alert_counts(page: &mut MetricsWriter, status: &SystemStatusView) {
    let groups = status.groups.iter().map(|group| group.name.as_str()).chain([""]);
    let mut counts: BTreeMap<[&str; 2], u32> = groups
        .flat_map(|group| {
            [AlertSeverity::Critical, AlertSeverity::Warning].map(|severity| ([group, severity_label(severity)], 0))
        })
        .collect();
    for alert in &status.matters {
        let group = alert.group.as_ref().map_or("", |group| group.as_str());
        *counts.entry([group, severity_label(alert.grade)]).or_default() += 1;
    }
    page.write_series(&ALERTS, counts.into_iter().map(|(labels, count)| (labels, f64::from(count))));
}

fn severity_label(severity: AlertSeverity) -> &'static str {
    match severity {
        AlertSeverity::Critical => "critical",
        AlertSeverity::Warning => "warning",
    }
}

fn service(group: &GroupView) -> ServiceState {
    GroupVerdict::of(group).service
}

fn write_forecasts(page: &mut MetricsWriter, status: &SystemStatusView) {
    let mut put = |metric: &MetricDefinition<2>, number: fn(&ForecastOutcome) -> Option<f64>| {
        let forecasts = status.groups.iter().flat_map(|group| group.forecast.iter().map(move |own| (&group.name, own)));
        page.write_series(
            metric,
            forecasts.filter_map(|(name, own)| Some(([name.as_str(), own.loss.as_str()], number(&own.outcome)?))),
        );
    };
    put(&FORECAST_AUTOMATIC, |outcome| Some(f64::from(outcome.recovery == Recovery::Automatic)));
    put(&FORECAST_RECOVERABLE, |outcome| Some(f64::from(outcome.recovery != Recovery::None)));
    put(&FORECAST_LOSSLESS, |outcome| Some(f64::from(outcome.data_loss == Some(DataLoss::None))));
    put(&FORECAST_DOWNTIME, |outcome| Some(outcome.downtime?.0 as f64 / 1_000.0));
}
