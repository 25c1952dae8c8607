//! The overview page: alerts first, with the most severe highlighted, then every group with its primary.

use std::collections::{BTreeMap, BTreeSet};

use baton_model::{
    alert::{Alert, AlertSeverity},
    ids::{GroupName, RunId},
    time::Moment,
    view::{ClusterView, GroupView, MemberView, RunSummary, RunView, SystemStatusView},
};
use maud::{Markup, html};

use super::{
    PageBody, PageFragment, PageRenderContext, StatusIcon, run::render_first_failure, wall::public_alert_text,
};
use crate::plan_requests::plan_page_for_command;

/// Maximum number of per-site columns in the groups table. With more sites than this, the table shows all group members
/// in one column.
const SITES_MAX: usize = 4;
/// Maximum number of alerts listed below the most severe alert. Further alerts are only counted, in the table row of
/// their group.
const ALERTS_MAX: usize = 12;

/// Returns the run that the most severe alert refers to. The overview page shows that run's task output, which usually
/// explains the failure best.
pub fn top_alert_run(view: &SystemStatusView) -> Option<&RunId> {
    run_for_alert(view.matters.first()?, &view.groups).map(|run| &run.id)
}

/// Renders the overview page. `run` is the run that the most severe alert refers to, if it could be fetched.
pub fn render(view: &SystemStatusView, run: Option<&RunView>, context: &PageRenderContext) -> PageBody {
    let now = view.cluster.now;
    let title = match view.matters.len() {
        0 => "Groups".to_owned(),
        number => format!("({number}) Groups"),
    };
    let parts = vec![
        PageFragment { id: "first", markup: render_top_alert(view, run, context) },
        PageFragment { id: "then", markup: render_other_alerts(view, context) },
        PageFragment { id: "all", markup: render_group_table(view, context) },
    ];
    PageBody { title, now, has_form: false, parts }
}

fn render_top_alert(view: &SystemStatusView, run: Option<&RunView>, context: &PageRenderContext) -> Markup {
    let Some(alert) = view.matters.first() else {
        let groups = match view.groups.len() {
            0 => "There are no groups yet. Create one with \"baton apply GROUP-FILE\".".to_owned(),
            1 => "The group is healthy.".to_owned(),
            number => format!("All {number} groups are healthy."),
        };
        return html! {
            section.sheet.first.calm { h1 { (StatusIcon::Healthy) " No active alerts" } p { (groups) } }
        };
    };
    let now = view.cluster.now;
    let group_link = || {
        let group = alert.group.as_ref()?;
        Some((context.url(format_args!("group/{group}")), format!("View {group}")))
    };
    html! {
        section.sheet.first.mild[alert.grade == AlertSeverity::Warning] aria-live="assertive" {
            h1 {
                (StatusIcon::from(alert.grade)) " "
                @if let Some(group) = &alert.group { (group) ": " }
                (alert.says)
            }
            @if let Some(since) = alert.since {
                p.soft { "since " (context.timestamp(since, now)) ", for " (context.since(since, now)) }
            }
            @if let Some(run) = run { (render_first_failure(run)) }
            p.do {
                @if let Some((page, label)) = alert_link(alert, &view.groups, context).or_else(group_link) {
                    a.button.main href=(page) { (label) }
                }
                @if let Some(command) = &alert.command { code.soft { (command) } }
            }
        }
    }
}

/// Returns the URL and label of the page on which an alert can be resolved.
pub(super) fn alert_link(alert: &Alert, groups: &[GroupView], context: &PageRenderContext) -> Option<(String, String)> {
    if let Some(run) = run_for_alert(alert, groups) {
        return Some((context.url(format_args!("run/{}", run.id)), format!("Review {}", run.id)));
    }
    let (page, runbook) = plan_page_for_command(alert.command.as_deref()?)?;
    Some((context.url(page), format!("Plan {runbook}…")))
}

/// Returns whether the alert is about a run. The key of such an alert is exactly `GROUP/run`. Checking only for the
/// suffix `/run` would also match alerts about a component named `run`.
fn is_run_alert(alert: &Alert) -> bool {
    alert.group.as_ref().is_some_and(|group| alert.key.strip_prefix(group.as_str()) == Some("/run"))
}

/// Returns the open run that an alert refers to.
fn run_for_alert<'a>(alert: &Alert, groups: &'a [GroupView]) -> Option<&'a RunSummary> {
    let name = alert.group.as_ref().filter(|_| is_run_alert(alert))?;
    groups.iter().find(|group| group.name == *name)?.open_run.as_ref()
}

fn render_other_alerts(view: &SystemStatusView, context: &PageRenderContext) -> Markup {
    let (alerts, now) = (view.matters.get(1..).unwrap_or_default(), view.cluster.now);
    if alerts.is_empty() {
        return Markup::default();
    }
    let (listed, more) = alerts.split_at(alerts.len().min(ALERTS_MAX));
    html! {
        section.sheet {
            h2 { "Other alerts" }
            ul.matters {
                @for alert in listed {
                    li {
                        (StatusIcon::from(alert.grade))
                        span {
                            @if let Some(group) = &alert.group { a href=(context.url(format_args!("group/{group}"))) { (group) } ": " }
                            (alert.says)
                            @if let Some((page, label)) = alert_link(alert, &view.groups, context) { " " a href=(page) { (label) } }
                            @if let Some(command) = &alert.command { code { (command) } }
                        }
                        span.when { @if let Some(since) = alert.since { "since " (context.timestamp(since, now)) } }
                    }
                }
            }
            @if !more.is_empty() { p.soft { "and " (more.len()) " more, counted under their groups" } }
        }
    }
}

/// Returns every group with its alerts, sorted by severity and then by name.
pub(super) fn groups_by_severity(view: &SystemStatusView) -> Vec<(&GroupView, Vec<&Alert>)> {
    let mut alerts: BTreeMap<&GroupName, Vec<&Alert>> = BTreeMap::new();
    for alert in &view.matters {
        if let Some(group) = &alert.group {
            alerts.entry(group).or_default().push(alert);
        }
    }
    let groups = view.groups.iter().map(|group| (group, alerts.remove(&group.name).unwrap_or_default()));
    let mut groups: Vec<(&GroupView, Vec<&Alert>)> = groups.collect();
    // Each group's alerts are already sorted with the most severe first.
    groups.sort_by_cached_key(|(group, alerts)| {
        let worst = alerts.first().map(|alert| alert.grade);
        (worst.is_none(), worst, group.name.clone())
    });
    groups
}

fn render_group_table(view: &SystemStatusView, context: &PageRenderContext) -> Markup {
    let sites = site_columns(&view.groups);
    html! {
        section.sheet {
            div.head { h2 { "Groups" } span.soft { (format_cluster_summary(&view.cluster)) } }
            table.groups.wide {
                thead {
                    tr {
                        th { "group" }
                        @for site in &sites { th { (site_heading(*site, &sites)) } }
                        th { "failover readiness" }
                        th { "primary since" }
                    }
                }
                tbody {
                    @for (group, alerts) in groups_by_severity(view) {
                        (render_row(group, &alerts, &sites, view.cluster.now, context))
                    }
                }
            }
        }
    }
}

pub(super) fn format_cluster_summary(cluster: &ClusterView) -> String {
    let reachable = cluster.members.iter().filter(|member| !member.silent).count();
    let leads = cluster.leader.as_ref().map_or_else(|| "no leader".to_owned(), |leader| format!("leader {leader}"));
    format!("{leads}, {reachable} of {} coordinators reachable", cluster.members.len())
}

/// Returns one column per site, plus a last one for members without a site. With too many sites, returns a single
/// column.
fn site_columns(groups: &[GroupView]) -> Vec<Option<&str>> {
    let members = groups.iter().flat_map(|group| &group.members);
    let sites: BTreeSet<Option<&str>> = members.map(|member| member.site.as_deref()).collect();
    if sites.len() > SITES_MAX {
        return vec![None];
    }
    let (named, nowhere): (Vec<_>, Vec<_>) = sites.into_iter().partition(Option::is_some);
    named.into_iter().chain(nowhere).collect()
}

fn site_heading<'a>(site: Option<&'a str>, sites: &[Option<&str>]) -> &'a str {
    site.unwrap_or(if sites.len() == 1 { "members" } else { "no site" })
}

fn render_row(
    group: &GroupView,
    alerts: &[&Alert],
    sites: &[Option<&str>],
    now: Moment,
    context: &PageRenderContext,
) -> Markup {
    let is_trouble = alerts.first().is_some_and(|alert| alert.grade == AlertSeverity::Critical);
    let is_at = |member: &MemberView, site: Option<&str>| sites.len() == 1 || member.site.as_deref() == site;
    html! {
        tr.trouble[is_trouble] {
            td { a href=(context.url(format_args!("group/{}", group.name))) { (group.name) } small { (group.description) } }
            @for site in sites {
                td data-of=(site_heading(*site, sites)) {
                    @for member in group.members.iter().filter(|member| is_at(member, *site)) {
                        div { (render_member_status(member)) }
                    }
                }
            }
            td { (render_readiness(group, alerts, now, context)) }
            td.soft data-of="primary since" { (context.timestamp(group.primary_since, now)) }
        }
    }
}

pub(super) fn render_member_status(member: &MemberView) -> Markup {
    match (member.primary, member.standing.as_str()) {
        (true, _) => html! { (StatusIcon::Primary) b { (member.name) } " primary" },
        (false, "standby") => html! { (StatusIcon::Standby) (member.name) },
        (false, other) => html! { (StatusIcon::Off) (member.name) " " span.wait { (other) } },
    }
}

/// Renders a group's status cell in the overview table: its unfinished run if there is one, otherwise its most severe
/// alert.
fn render_readiness(group: &GroupView, alerts: &[&Alert], now: Moment, context: &PageRenderContext) -> Markup {
    let others = alerts.iter().filter(|alert| !is_run_alert(alert)).count();
    let more = |number: usize| html! { @if number > 0 { " " small { "and " (number) " more" } } };
    if let Some(run) = &group.open_run {
        let waits = run.phase == "running" && (run.waiting || !run.why.is_empty());
        let (icon, label) = match (waits, run.waiting) {
            (true, _) => (StatusIcon::Waiting, "waiting"),
            (false, true) => (StatusIcon::Failed, run.phase.as_str()),
            (false, false) => (StatusIcon::Running, run.phase.as_str()),
        };
        return html! { (icon) a href=(context.url(format_args!("run/{}", run.id))) { (run.id) " " (label) } (more(others)) };
    }
    let checks = group.runbooks.iter().filter_map(|runbook| runbook.ready.as_ref());
    html! {
        @match alerts.first() {
            Some(worst) => { (StatusIcon::from(worst.grade)) (public_alert_text(worst, std::slice::from_ref(group))) (more(others.saturating_sub(1))) }
            None => { (render_healthy(group)) @if let Some(since) = checks.map(|check| check.since).max() { " " span.soft { "since " (context.timestamp(since, now)) } } }
        }
    }
}

/// Renders the status of a group that has no alerts. The label is "ready" if at least one of the group's runbooks has a
/// readiness check result, and "healthy" otherwise.
pub(super) fn render_healthy(group: &GroupView) -> Markup {
    let is_known = group.runbooks.iter().any(|runbook| runbook.ready.is_some());
    let moves = group.automatic.as_ref().is_some_and(|automatic| automatic.mode == "on");
    html! { (StatusIcon::Healthy) (if is_known { "ready" } else { "healthy" }) @if moves { ", automatic failover on" } }
}
