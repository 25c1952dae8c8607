//! The short status, for a terminal.

use baton_encoding::join_truncated;
use baton_model::{
    data_loss::format_duration,
    replication::{ReplicationMode, ReplicationRole, ReplicationState},
    time::TimeSpan,
};
use baton_status::{
    alert::{Alert, GroupSummary, IncidentKind},
    forecast::{DataLoss, LossForecast, LossScope},
    verdict::{GroupVerdict, ServiceState},
    view::{GroupView, MemberStanding, MemberView, SystemStatusView},
};

use super::{
    alerts, cluster,
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
};

/// The width of the labels of an incident's lines.
const LABEL_WIDTH: usize = 10;
const CONSEQUENCES_MAX: usize = 6;
/// An event of this age is shown with its date.
const DATED_AGE_MIN: TimeSpan = TimeSpan::from_secs(3600);

/// Renders `baton status`: a line for each group, and its incident.
pub fn status(view: &SystemStatusView, style: &OutputStyle) -> String {
    let own = Vec::from_iter(view.matters.iter().filter(|alert| alert.group.is_none()).cloned());
    let mut output = alerts::render_for_group(&own, style) + &cluster::headline(&view.cluster, style);

    let mut groups = Vec::from_iter(view.groups.iter().map(|group| (group, GroupSummary::of(group))));
    let is_quiet = |summary: &GroupSummary| summary.incident.is_none() && summary.other_alerts.is_empty();
    groups.sort_by_key(|(_, summary)| (summary.describe_action().0 != TextColor::Bad, is_quiet(summary)));
    let mut needs_gap = true;
    for (group, mut summary) in groups {
        // The alert about the quorum stands above.
        summary.incident.take_if(|_| view.stale.is_some());
        output.push_str(if needs_gap { "\n" } else { "" });
        output.push_str(&head(group, &summary, style));
        needs_gap = !is_quiet(&summary);
    }
    output
}

/// Renders `baton status GROUP`, with the alerts about coordinators that are in `view.matters`.
pub fn group(view: &GroupView, style: &OutputStyle) -> String {
    let mut summary = GroupSummary::of(view);
    let of_coordinators = view.matters.iter().filter(|alert| alert.group.is_none() && view.stale.is_none());
    summary.other_alerts.extend(of_coordinators.cloned());
    summary.other_alerts.sort_by_key(|alert| alert.grade);

    let mut members = TextTable::new(&["MEMBER", "SITE", "ROLE", "STATE", "LAG"]);
    for member in &view.members {
        let (color, state) = describe_member(view, member);
        let lag = member
            .replication
            .as_ref()
            .and_then(|own| own.status.lag)
            .filter(|_| !member.primary && view.stale.is_none());
        members.row([
            (TextColor::Bold, member.name.to_string()),
            (TextColor::Plain, member.site.clone().unwrap_or_default()),
            (TextColor::Plain, if member.primary { "primary" } else { "standby" }.to_owned()),
            (color, state.to_owned()),
            (TextColor::Plain, lag.map(format_duration).unwrap_or_default()),
        ]);
    }

    let mut outlook = if summary.shows_forecast() { forecasts(view) } else { Vec::new() };
    let warnings = view.members.iter().flat_map(|member| &member.replication).flat_map(|own| &own.status.warnings);
    outlook.extend(warnings.map(|warning| (TextColor::Warn, text::one_line(warning))));
    outlook.extend(last_rehearsal(view));
    outlook.push((TextColor::Dim, format!("Details: baton status {} --full", view.name)));
    let outlook = outlook.iter().flat_map(|(color, line)| StyledLine::new(0).with(*color, line).wrap(2, style));
    [head(view, &summary, style), members.draw(style), draw_all(&Vec::from_iter(outlook), style)].join("\n")
}

fn head(view: &GroupView, summary: &GroupSummary, style: &OutputStyle) -> String {
    let product = view.product.as_ref().map(|name| format!(" ({})", text::one_line(name))).unwrap_or_default();
    let title = StyledLine::new(0).with(TextColor::Bold, view.name.as_str()).with(TextColor::Plain, product + ": ");
    let mut lines = title.with(summary.color, &summary.headline).wrap(2, style);
    let labelled = |label: &str, color: TextColor, message: &str| {
        let label = StyledLine::new(0).with(TextColor::Dim, format!("  {label:<0$}", LABEL_WIDTH - 2));
        label.with(color, text::one_line(message)).wrap(LABEL_WIDTH, style)
    };

    let is_current = |kind: IncidentKind| kind != IncidentKind::Healed || view.open_run.is_none();
    if let Some(incident) = summary.incident.as_ref().filter(|own| is_current(own.kind)) {
        let since = incident.since.map(|since| match view.now.since(since) < DATED_AGE_MIN {
            true => format!("{} ", time::format_time(since, &style.zone)),
            false => format!("{} ", time::format_datetime(since, &style.zone)),
        });
        let (color, action) = summary.describe_action();
        let command = incident.action.as_ref().and_then(|own| own.command.as_ref());
        lines.extend(labelled("Event:", TextColor::Plain, &(since.unwrap_or_default() + &incident.event)));
        lines.extend(labelled("Baton:", TextColor::Plain, &incident.response));
        lines.extend(labelled("Action:", color, &(action + command.map_or("", |_| ":"))));
        lines.extend(command.map(|command| {
            StyledLine::new(LABEL_WIDTH).with(TextColor::Bold, command.replace('…', style.ellipsis())).unbroken()
        }));
        if !incident.alerts.is_empty() {
            lines.extend(labelled("Alerts:", TextColor::Dim, &list_titles(view, &incident.alerts)));
        }
    } else if let Some(run) = &view.open_run {
        lines.extend(labelled("Baton:", TextColor::Plain, &format!("{} ({}) is {}", run.id, run.runbook, run.state())));
    } else if let GroupVerdict { service: ServiceState::Unknown, cause: Some(cause), .. } = GroupVerdict::of(view) {
        lines.extend(labelled("Cause:", TextColor::Plain, &cause));
    }
    draw_all(&lines, style) + &alerts::render_for_group(&summary.other_alerts, style)
}

fn list_titles(view: &GroupView, alerts: &[Alert]) -> String {
    let titles = Vec::from_iter(alerts.iter().map(|alert| alert.title(std::slice::from_ref(view))));
    // A detail, such as the name of a probe, follows a colon.
    let mut titles = Vec::from_iter(titles.iter().filter_map(|title| title.split(':').next()));
    titles.dedup();
    join_truncated(titles, CONSEQUENCES_MAX)
}

fn describe_member(view: &GroupView, member: &MemberView) -> (TextColor, &'static str) {
    let is_unreachable = member.hosts.iter().any(|host| host.is_unreachable() && !host.needs_no_agent);
    match member.standing {
        MemberStanding::Lost => return (TextColor::Warn, "lost"),
        _ if view.stale.is_some() => return (TextColor::Warn, "unknown"),
        _ if member.drained => return (TextColor::Warn, "in maintenance"),
        _ if is_unreachable => return (TextColor::Bad, "unreachable"),
        MemberStanding::Detached => return (TextColor::Warn, "detached"),
        _ => {}
    }

    if member.primary {
        return match GroupVerdict::of(view).service {
            ServiceState::Serving | ServiceState::PrimaryUp => (TextColor::Good, "writable"),
            other => (TextColor::Warn, other.label()),
        };
    }
    let Some(sampled) = &member.replication else { return (TextColor::Dim, "not monitored") };
    match (sampled.status.role, sampled.status.state, sampled.status.mode) {
        (ReplicationRole::Standby, ReplicationState::Replicating, mode) => {
            let color = if sampled.problem.is_none() { TextColor::Good } else { TextColor::Warn };
            (color, mode.map_or("replicating", ReplicationMode::as_str))
        }
        (ReplicationRole::Standby, state, _) => (TextColor::Warn, state.as_str()),
        (role, ..) => (TextColor::Warn, role.as_str()),
    }
}

/// Losses with the same recovery share a line, which shows the largest of them.
fn forecasts(view: &GroupView) -> Vec<(TextColor, String)> {
    let is_same = |one: &LossForecast, other: &LossForecast| {
        let (one, other) = (&one.outcome, &other.outcome);
        (one.recovery, &one.to, one.data_loss, &one.command)
            == (other.recovery, &other.to, other.data_loss, &other.command)
    };
    let describe = |losses: &[LossForecast]| {
        let slowest = losses.iter().max_by_key(|own| own.outcome.downtime)?;
        let condition = match (losses, losses.last()?.loss) {
            ([only], _) => only.condition().replacen("if", "If", 1),
            ([.., last], LossScope::Site) => format!("If {} or site {} is lost", view.primary, last.of),
            _ => format!("If {} is lost", view.primary),
        };
        let color = if slowest.outcome.data_loss == Some(DataLoss::None) { TextColor::Plain } else { TextColor::Warn };
        Some((color, text::one_line(&format!("{condition}: {}", slowest.says))))
    };
    view.forecast.chunk_by(is_same).filter_map(describe).collect()
}

fn last_rehearsal(view: &GroupView) -> Option<(TextColor, String)> {
    const DAY: TimeSpan = TimeSpan::from_secs(86_400);
    let last = view.tests.rehearsals.last()?;
    let age = match view.now.since(last.at).0 / DAY.0 {
        0 => "within the last day".to_owned(),
        days => format!("{} ago", text::count(usize::try_from(days).unwrap_or(usize::MAX), "day")),
    };
    let (color, result) =
        if last.failure.is_none() { (TextColor::Plain, "passed") } else { (TextColor::Warn, "failed") };
    Some((color, format!("Last rehearsal: {result} {age}")))
}
