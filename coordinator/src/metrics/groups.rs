//! The status as metrics. Serious problems come from the list of matters, so that an alarm and
//! `baton status` say the same.

use std::collections::BTreeMap;

use baton_model::{
    assignment::Health,
    ids::GroupName,
    matter::{Grade, Matter, is_serving},
    readiness::Readiness,
    replication::Assessment,
    view::{GroupView, StatusView},
};
use baton_web::metrics::{Metric, Page};

const MATTERS: Metric<2> =
    Metric::gauge("baton_matters", ["group", "grade"], "Matters that need a person, as baton status lists them.");
const PRIMARY: Metric<2> =
    Metric::gauge("baton_group_primary", ["group", "member"], "1 for the member that has the role, 0 for the others.");
const STANDBY_READY: Metric<2> = Metric::gauge(
    "baton_standby_ready",
    ["group", "member"],
    "1 if the standby is ready to take over, 0 if it is lagging or not ready; absent if unknown.",
);
const LAG: Metric<2> =
    Metric::gauge("baton_replication_lag_seconds", ["group", "member"], "The replication lag of the standby.");
const EPOCH: Metric<1> = Metric::gauge("baton_group_epoch", ["group"], "Rises whenever the role moves.");
const SERVING: Metric<1> = Metric::gauge(
    "baton_group_serving",
    ["group"],
    "1 if the probes show every exclusive component up, 0 if one is down, also during a run; absent if unknown.",
);
const DUAL_ACTIVE: Metric<1> =
    Metric::gauge("baton_group_dual_active", ["group"], "1 where the role is active in two places at once.");
const DRIFTED: Metric<1> = Metric::gauge("baton_group_drifted", ["group"], "1 where somebody else has moved the role.");
const READY: Metric<2> = Metric::gauge(
    "baton_group_ready",
    ["group", "runbook"],
    "Whether the runbook could run now; none where it was not tried.",
);
const WAITING: Metric<1> =
    Metric::gauge("baton_run_waiting", ["group"], "1 where the group's run does not go on by itself.");
const OUTAGE: Metric<1> = Metric::gauge(
    "baton_group_outage_seconds",
    ["group"],
    "How long nobody was served, at the most, when the role moved the last time that this was measured.",
);
const DRILL_DUE: Metric<1> = Metric::gauge(
    "baton_group_drill_due_timestamp_seconds",
    ["group"],
    "By when the role is to move again, as the objective has it.",
);
const RUNS: Metric<3> =
    Metric::counter("baton_runs_total", ["group", "runbook", "end"], "Runs that have ended, by how they did.");
const LEASE_LEFT: Metric<2> = Metric::gauge(
    "baton_lease_left_seconds",
    ["group", "host"],
    "What was left of the primary's lease when the host last said so.",
);
const HEALTHY: Metric<3> = Metric::gauge(
    "baton_component_healthy",
    ["group", "component", "host"],
    "1 where it runs as it should, 0 where it does not or must not; none where it is stopped or nobody can tell.",
);
const COORDINATORS: Metric<1> =
    Metric::gauge("baton_host_coordinators", ["host"], "Coordinators that reach the agent of the host.");

pub(super) fn tell(page: &mut Page, status: &StatusView) {
    tell_matters(page, status);
    let told = with_matters(status);
    let mut put = |metric: &Metric<1>, number: fn(&Told<'_>) -> Option<f64>| {
        page.put(metric, told.iter().filter_map(|told| Some(([told.group.name.as_str()], number(told)?))));
    };
    put(&EPOCH, |told| Some(told.group.epoch.0 as f64));
    put(&SERVING, |told| told.serving());
    put(&DUAL_ACTIVE, |told| Some(f64::from(told.has(Matter::is_two_active))));
    put(&DRIFTED, |told| Some(f64::from(told.group.drift.as_ref().is_some_and(|drift| !drift.both))));
    put(&OUTAGE, |told| Some(told.group.outage?.lasted(told.group.now).0 as f64 / 1_000.0));
    put(&DRILL_DUE, |told| Some(told.group.drill_due?.0 as f64 / 1_000.0));
    put(&WAITING, |told| Some(f64::from(told.group.open_run.as_ref().is_some_and(|run| run.waiting))));
    let groups = || status.groups.iter().map(|group| (group.name.as_str(), group));
    let members = groups().flat_map(|(name, group)| group.members.iter().map(move |member| (name, member)));
    page.put(&PRIMARY, members.map(|(name, member)| ([name, member.name.as_str()], f64::from(member.primary))));
    let sampled = || {
        let members = groups().flat_map(|(name, group)| group.members.iter().map(move |member| (name, member)));
        members.filter_map(|(name, member)| Some(([name, member.name.as_str()], member.replication.as_ref()?)))
    };
    let assessed = sampled().filter_map(|(labels, member)| Some((labels, member.assessment?)));
    let known = assessed.filter(|(_, assessment)| *assessment != Assessment::Unknown);
    page.put(&STANDBY_READY, known.map(|(labels, assessment)| (labels, f64::from(assessment == Assessment::Ready))));
    let standbys = sampled().filter(|(_, member)| member.assessment.is_some());
    page.put(&LAG, standbys.filter_map(|(labels, member)| Some((labels, member.status.lag?.0 as f64 / 1_000.0))));
    let runbooks = groups().flat_map(|(name, group)| group.runbooks.iter().map(move |runbook| (name, runbook)));
    page.put(
        &READY,
        runbooks.filter_map(|(name, runbook)| {
            let ready = match runbook.ready.as_ref()?.readiness {
                Readiness::Ready => 1.0,
                Readiness::NotReady { .. } => 0.0,
                Readiness::NotTried { .. } => return None,
            };
            Some(([name, runbook.name.as_str()], ready))
        }),
    );
    let ends = groups().flat_map(|(name, group)| group.ends.iter().map(move |(runbook, ends)| (name, runbook, ends)));
    page.put(
        &RUNS,
        ends.flat_map(|(name, runbook, ends)| {
            let counts = [("succeeded", ends.succeeded), ("aborted", ends.aborted), ("rolled_back", ends.rolled_back)];
            counts.map(|(end, count)| ([name, runbook.as_str(), end], count as f64))
        }),
    );
    let leases = groups().filter_map(|(name, group)| Some((name, group.lease.as_ref()?)));
    let holders = leases.flat_map(|(name, lease)| lease.holders.iter().map(move |(host, left)| (name, host, left)));
    page.put(
        &LEASE_LEFT,
        holders.filter_map(|(name, host, left)| Some(([name, host.as_str()], (*left)?.0 as f64 / 1_000.0))),
    );
    let components = groups().flat_map(|(name, group)| group.components.iter().map(move |view| (name, view)));
    page.put(
        &HEALTHY,
        components.filter_map(|(name, view)| {
            let healthy = match view.health? {
                Health::Healthy => 1.0,
                Health::Failed | Health::Intruding => 0.0,
                Health::Stopped | Health::Unknown => return None,
            };
            Some(([name, view.component.as_str(), view.host.as_str()], healthy))
        }),
    );
    // Hosts that belong only to lost members are left out, because nobody waits for them.
    let members = status.groups.iter().flat_map(|group| &group.members).filter(|member| member.standing != "lost");
    let shared = status.groups.iter().flat_map(|group| group.roles.values().flatten());
    let hosts = members.flat_map(|member| &member.hosts).chain(shared);
    let hosts: BTreeMap<&str, usize> = hosts.map(|host| (host.name.as_str(), host.reached_by.len())).collect();
    page.put(&COORDINATORS, hosts.into_iter().map(|(host, coordinators)| ([host], coordinators as f64)));
}

/// Every group gets a value, even if it has no problems, so that an alarm can end. Problems of the
/// coordinators have no group.
fn tell_matters(page: &mut Page, status: &StatusView) {
    let groups = status.groups.iter().map(|group| group.name.as_str()).chain([""]);
    let mut counts: BTreeMap<[&str; 2], u32> =
        groups.flat_map(|group| [Grade::Critical, Grade::Warning].map(|grade| ([group, word(grade)], 0))).collect();
    for matter in &status.matters {
        let group = matter.group.as_ref().map_or("", |group| group.as_str());
        *counts.entry([group, word(matter.grade)]).or_default() += 1;
    }
    page.put(&MATTERS, counts.into_iter().map(|(labels, count)| (labels, f64::from(count))));
}

fn word(grade: Grade) -> &'static str {
    match grade {
        Grade::Critical => "critical",
        Grade::Warning => "warning",
    }
}

/// The kind of a matter, such as `run` in `orders/run`, or `serving` in `orders/serving/db`.
fn kind(matter: &Matter) -> &str {
    matter.key.split('/').nth(1).unwrap_or_default()
}

/// A group and its matters.
struct Told<'a> {
    group: &'a GroupView,
    matters: Vec<&'a Matter>,
}

fn with_matters(status: &StatusView) -> Vec<Told<'_>> {
    let mut matters: BTreeMap<Option<&GroupName>, Vec<&Matter>> = BTreeMap::new();
    for matter in &status.matters {
        matters.entry(matter.group.as_ref()).or_default().push(matter);
    }
    let groups = status.groups.iter();
    groups.map(|group| Told { group, matters: matters.remove(&Some(&group.name)).unwrap_or_default() }).collect()
}

impl Told<'_> {
    fn has(&self, is_it: impl Fn(&Matter) -> bool) -> bool {
        self.matters.iter().copied().any(is_it)
    }

    fn serving(&self) -> Option<f64> {
        let is_unreachable = self.has(|matter| matter.grade == Grade::Critical && kind(matter) == "hosts");
        // If no coordinator reaches the primary, an earlier healthy probe does not count.
        is_serving(self.group).filter(|serving| !(*serving && is_unreachable)).map(f64::from)
    }
}
