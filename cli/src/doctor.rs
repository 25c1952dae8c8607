//! Compares an installation with the production checklist.

use std::collections::BTreeSet;

use baton_encoding::join_truncated;
use baton_model::{notifications::NotificationSeverity, time::TimeSpan};
use baton_planner::expand::ProductLabel;
use baton_status::{
    forecast::{DataLoss, LossForecast, LossScope},
    verdict::{GroupVerdict, Protection},
    view::{
        AutoFailoverMode, FeatureLevelUpgradeBlocker, GroupView, NotificationChannelView, NotificationsView,
        SystemStatusView,
    },
};
use serde::Serialize;

use crate::products::warnings::check_stored_groups;

const VOTERS_MIN: usize = 3;
/// `baton ca serve` renews a certificate of 90 days when 60 are left.
const RENEWED_VALIDITY_MIN: TimeSpan = TimeSpan::from_secs(55 * 86_400);
/// A certificate that is valid for longer does not come from `baton ca serve`.
const RENEWED_VALIDITY_MAX: TimeSpan = TimeSpan::from_secs(91 * 86_400);
/// The product that the add-on `rehearsal` requires.
const REHEARSED_PRODUCT: &str = "postgresql";
const NAMED_MAX: usize = 4;

#[derive(Debug, Serialize)]
pub struct DoctorReport {
    pub passed: bool,
    pub checks: Vec<ChecklistItem>,
    /// The items of the checklist about which the coordinators know nothing.
    pub not_checked: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct ChecklistItem {
    pub name: &'static str,
    pub misses: Vec<ChecklistMiss>,
}

#[derive(Debug, Serialize)]
pub struct ChecklistMiss {
    pub problem: String,
    pub remedy: String,
}

impl ChecklistMiss {
    fn new(problem: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { problem: problem.into(), remedy: remedy.into() }
    }

    /// Returns `None` if there are no names.
    fn naming(problem: &str, names: impl IntoIterator<Item: ToString>, remedy: &str) -> Option<Self> {
        let names = join_truncated(names, NAMED_MAX);
        (!names.is_empty()).then(|| Self::new(format!("{problem}: {names}"), remedy))
    }
}

impl DoctorReport {
    /// `groups` has the details of each group, and `version` is that of this program.
    pub fn of(
        status: &SystemStatusView,
        groups: &[GroupView],
        notifications: Option<&NotificationsView>,
        version: &str,
    ) -> Self {
        let checks = [
            ("coordinators", check_coordinators(status, groups)),
            ("certificates", check_certificates(status, groups)),
            ("failover", check_failover(groups)),
            ("notifications", check_notifications(groups, notifications)),
            ("rehearsals", check_rehearsals(groups)),
            ("versions", check_versions(status, groups, version)),
            ("alerts", check_alerts(status)),
        ];
        let checks = Vec::from(checks.map(|(name, misses)| ChecklistItem { name, misses }));

        let passed = checks.iter().all(|check| check.misses.is_empty());
        Self { passed, checks, not_checked: list_unchecked(status, groups) }
    }
}

fn names_where(groups: &[GroupView], holds: impl Fn(&GroupView) -> bool) -> Vec<&str> {
    groups.iter().filter(|group| holds(group)).map(|group| group.name.as_str()).collect()
}

fn check_coordinators(status: &SystemStatusView, groups: &[GroupView]) -> Vec<ChecklistMiss> {
    let voters = status.cluster.members.iter().filter(|member| !member.spare).count();
    if voters < VOTERS_MIN {
        let problem = format!("only {voters} of {VOTERS_MIN} coordinators exist, so losing one stops all failovers");
        return vec![ChecklistMiss::new(problem, "Add coordinators: docs/how-to/coordinators.md")];
    }

    let silent = status.cluster.members.iter().filter(|member| member.silent).map(|member| &member.name);
    if let Some(miss) =
        ChecklistMiss::naming("coordinators do not respond", silent, "Start them, or repair the network")
    {
        return vec![miss];
    }

    // With all members at one site, losing it leaves nothing to fail over to.
    let loses_quorum = |group: &GroupView| {
        let has_second_site = group.members.windows(2).any(|pair| pair[0].site != pair[1].site);
        let counts = |own: &&LossForecast| own.loss != LossScope::Site || has_second_site;
        group.forecast.iter().filter(counts).any(|own| own.outcome.loses_quorum)
    };
    Vec::from_iter(ChecklistMiss::naming(
        "the quorum would be lost together with the primary of",
        names_where(groups, loses_quorum),
        "Move a coordinator to a third host and site: docs/how-to/coordinators.md",
    ))
}

/// Returns each coordinator and host with the remaining validity of its certificate.
fn list_certificates<'a>(
    status: &'a SystemStatusView,
    groups: &'a [GroupView],
) -> impl Iterator<Item = (&'a str, TimeSpan)> {
    let coordinators = status.cluster.members.iter().map(|member| (member.name.as_str(), member.certificate_ends));
    let hosts = groups.iter().flat_map(GroupView::hosts).map(|(name, host)| (name.as_str(), host.certificate_ends));
    coordinators.chain(hosts).filter_map(|(name, ends)| Some((name, ends?.since(status.cluster.now))))
}

fn check_certificates(status: &SystemStatusView, groups: &[GroupView]) -> Vec<ChecklistMiss> {
    let overdue = list_certificates(status, groups).filter(|(_, validity)| *validity < RENEWED_VALIDITY_MIN);
    let mut overdue = Vec::from_iter(overdue.map(|(name, _)| name));
    overdue.sort_unstable();
    overdue.dedup();

    Vec::from_iter(ChecklistMiss::naming(
        "certificates should have been renewed on",
        overdue,
        "Run \"baton ca sign\" or the Ansible playbook, and wait five minutes. Then automate it: docs/how-to/certificates.md",
    ))
}

/// The forecast covers the standbys and the fencing.
fn check_failover(groups: &[GroupView]) -> Vec<ChecklistMiss> {
    if groups.is_empty() {
        return vec![ChecklistMiss::new("no group exists", "Run \"baton init\", and then \"baton apply\"")];
    }
    let check = |group: &GroupView| {
        let forecast = group.forecast.iter().find(|own| own.loss == LossScope::Host)?;
        let is_unfenced = forecast.outcome.command.as_ref().is_some_and(|command| command.contains("--override lease"));
        let remedy = match GroupVerdict::of(group).protection {
            Protection::None => format!("Restore a standby: \"baton status {}\" says how", group.name),
            _ if is_unfenced => {
                "Use synchronous replication, a watchdog or power fencing: docs/concepts/leases.md".into()
            }
            _ => return None,
        };
        Some(ChecklistMiss::new(format!("{}: {forecast}", group.name), remedy))
    };
    let observed = ChecklistMiss::naming(
        "automatic failover is in observe mode for",
        names_where(groups, |group| group.automatic.as_ref().is_some_and(|own| own.mode == AutoFailoverMode::Observe)),
        "Set \"automatic: { mode: on }\", with max_data_loss if a failover can lose writes, or \"off\": docs/how-to/automatic-failover.md",
    );
    groups.iter().filter_map(check).chain(observed).collect()
}

fn check_notifications(groups: &[GroupView], notifications: Option<&NotificationsView>) -> Vec<ChecklistMiss> {
    const PAGE: &str = "docs/how-to/notifications.md";
    let Some(NotificationsView { channels, alive, .. }) = notifications else {
        return vec![ChecklistMiss::new("no channel is configured", format!("Apply a notification file: {PAGE}"))];
    };

    let warned = Vec::from_iter(channels.iter().filter(|channel| channel.from >= NotificationSeverity::Warning));
    let hears = |channel: &NotificationChannelView, group: &GroupView| {
        channel.groups.is_empty() || channel.groups.contains(&group.name)
    };
    let unheard = ChecklistMiss::naming(
        "no channel would report an automatic failover or a lost standby of",
        names_where(groups, |group| !warned.iter().any(|channel| hears(channel, group))),
        &format!("Add a channel with \"from: warning\": {PAGE}"),
    );
    let is_restricted = !warned.is_empty() && warned.iter().all(|channel| !channel.groups.is_empty());
    let restricted = is_restricted.then(|| {
        let remedy = format!("Add a channel without \"groups\": {PAGE}");
        ChecklistMiss::new("no channel would report a lost coordinator", remedy)
    });

    let untested = channels.iter().filter_map(|NotificationChannelView { name, test_passed, .. }| {
        let problem = match test_passed {
            Some(true) => return None,
            Some(false) => format!("channel {name} has failed its last test"),
            None => format!("channel {name} has not been tested since the file was applied"),
        };
        Some(ChecklistMiss::new(problem, format!("Run \"baton notifications test {name}\"")))
    });
    let silent = match alive {
        None => Some(ChecklistMiss::new("nothing would report a lost quorum", format!("Set \"alive\": {PAGE}"))),
        Some(alive) => alive.why.as_ref().map(|why| {
            ChecklistMiss::new(format!("the request to \"alive\" fails: {why}"), "Correct its URL or secret")
        }),
    };
    unheard.into_iter().chain(restricted).chain(untested).chain(silent).collect()
}

fn check_rehearsals(groups: &[GroupView]) -> Vec<ChecklistMiss> {
    let is_untested = |group: &GroupView| {
        let mut moves = group.runbooks.iter().filter(|runbook| runbook.transfers).peekable();
        moves.peek().is_some() && moves.all(|runbook| runbook.practised.is_none())
    };
    let can_rehearse = |group: &GroupView| {
        let products = ProductLabel::parse_all(group.product.as_deref().unwrap_or_default());
        !group.tests.rehearsal_runbooks.is_empty() || products.iter().any(|own| own.origin().name == REHEARSED_PRODUCT)
    };
    let is_unscheduled = |group: &GroupView| can_rehearse(group) && group.tests.rehearsal_schedule.is_none();
    let misses = [
        ChecklistMiss::naming(
            "the primary role has never moved in",
            names_where(groups, is_untested),
            "Run \"baton switchover GROUP --reason …\", or set up drills: docs/how-to/drills.md",
        ),
        ChecklistMiss::naming(
            "no rehearsal is scheduled for",
            names_where(groups, is_unscheduled),
            "Set up and schedule rehearsals: docs/how-to/rehearsal.md",
        ),
    ];
    misses.into_iter().flatten().collect()
}

fn check_versions(status: &SystemStatusView, groups: &[GroupView], version: &str) -> Vec<ChecklistMiss> {
    const REMEDY: &str = "Finish the upgrade: docs/how-to/upgrade.md";
    let older = status.cluster.members.iter().filter(|own| own.behind == Some(FeatureLevelUpgradeBlocker::Older));
    let coordinators = ChecklistMiss::naming("older coordinators run on", older.map(|own| &own.name), REMEDY);

    let hosts = groups.iter().flat_map(GroupView::hosts);
    let others = hosts.filter_map(|(name, host)| Some((name, host.version.as_ref().filter(|own| *own != version)?)));
    let others = BTreeSet::from_iter(others.map(|(name, own)| format!("{name} ({own})")));
    let agents = ChecklistMiss::naming(&format!("agents differ from this baton {version} on"), others, REMEDY);

    let products = check_stored_groups(groups).into_iter().map(|own| {
        let problem = format!("{}: {}", join_truncated(&own.groups, NAMED_MAX), own.warning.message);
        ChecklistMiss::new(problem, own.warning.remedy)
    });
    coordinators.into_iter().chain(agents).chain(products).collect()
}

/// The alerts cover failed routes, probes, channels and rehearsals.
fn check_alerts(status: &SystemStatusView) -> Vec<ChecklistMiss> {
    let mut subjects = Vec::from_iter(
        status.matters.iter().map(|alert| alert.group.as_ref().map_or("the coordinators", |group| group.as_str())),
    );
    subjects.sort_unstable();
    subjects.dedup();
    Vec::from_iter(ChecklistMiss::naming("alerts are active for", subjects, "Follow the advice of \"baton status\""))
}

fn list_unchecked(status: &SystemStatusView, groups: &[GroupView]) -> Vec<String> {
    const ALWAYS: [&str; 3] = [
        "backups of the coordinators and of the CA key, and the coordinators' disks and memory",
        "that unattended upgrades exclude the database",
        "the timeouts of clients, your RPO and RTO, and that each operator has their own access",
    ];
    let named = |text: &str, names: Vec<&str>| {
        (!names.is_empty()).then(|| format!("{text} {}", join_truncated(names, NAMED_MAX)))
    };

    let site_losses = Vec::from_iter(groups.iter().filter_map(|group| group.forecast_for(LossScope::Site)));
    let sites = site_losses.is_empty().then(|| "that the coordinators are at three sites".to_owned());
    let assumptions = BTreeSet::from_iter(site_losses.iter().filter_map(|outcome| outcome.assumes.as_ref()));
    let assumptions = assumptions.into_iter().map(|own| format!("that after the loss of a primary's site, {own}"));

    let mut certificates = list_certificates(status, groups);
    let renewal = certificates
        .any(|(_, validity)| validity > RENEWED_VALIDITY_MAX)
        .then(|| "that \"baton ca serve\" or Ansible will renew the certificates".to_owned());

    let unrouted = names_where(groups, |group| group.endpoints.is_empty());
    let routes = named("how clients find the primary, because Baton moves no route of", unrouted);
    let leased = names_where(groups, |group| group.lease.is_some());
    let watchdogs =
        named("the start conditions, and the watchdog unless its mode is \"required\", on the hosts of", leased);

    let with_protection =
        |protection: Protection| names_where(groups, |group| GroupVerdict::of(group).protection == protection);
    let manual = named("that a person is on call for the manual failover of", with_protection(Protection::Manual));
    let lossy = named("that your RPO allows data loss in a failover of", with_protection(Protection::Lossy));

    let loses_site_data = |group: &GroupView| {
        group.forecast_for(LossScope::Site).is_some_and(|outcome| outcome.data_loss != Some(DataLoss::None))
    };
    let site_loss = named(
        "that your RPO and RTO allow data loss or an outage if the primary's site fails, for",
        names_where(groups, loses_site_data),
    );

    let specific =
        [manual, lossy, site_loss, sites, renewal, routes, watchdogs].into_iter().flatten().chain(assumptions);
    specific.chain(ALWAYS.map(str::to_owned)).collect()
}
