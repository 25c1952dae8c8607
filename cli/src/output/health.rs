//! Renders the lower half of `baton status GROUP`: component health, the lease, actions that agents took on their own,
//! and configuration drift.

use baton_model::{assignment::ComponentHealth, group::FencingMode};
use baton_status::view::{AutoFailoverMode, AutoFailoverView, ComponentView, GroupView};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
};

/// Summarizes the lease, the synchronous standby set, automatic failover and the repairs in one line each.
pub fn lines(view: &GroupView, style: &OutputStyle) -> String {
    let mut output = String::new();
    let mut line = |paint: TextColor, message: String| {
        output.push_str(&draw_all(&StyledLine::new(0).with(paint, message).wrap(2, style), style));
    };
    if let Some(lease) = &view.lease {
        let holders: Vec<String> = lease
            .holders
            .iter()
            .map(|(host, left)| match left {
                Some(left) => format!("{host} for {} more", time::format_duration(*left)),
                None => format!("not held by {host}"),
            })
            .collect();
        let held = lease.holders.values().all(Option::is_some);
        let paint = if held { TextColor::Plain } else { TextColor::Warn };
        line(paint, format!("lease of {}: {}", lease.lasts, holders.join(", ")));
    }
    if let Some(replication) = &view.replication {
        let is_degraded = replication.required_acks < replication.configured_acks || replication.blocks_commits();
        let paint = if is_degraded { TextColor::Warn } else { TextColor::Plain };
        let fencing =
            if replication.fencing == FencingMode::Quorum && view.lease.is_some() { "; quorum fencing" } else { "" };
        let failsafe = if replication.failsafe_mode { "; failsafe mode" } else { "" };
        line(paint, format!("synchronous: {}{fencing}{failsafe}", replication.describe_set()));
        if !replication.possibly_diverged.is_empty() {
            let members: Vec<&str> = replication.possibly_diverged.iter().map(|member| member.as_str()).collect();
            line(TextColor::Warn, format!("possibly diverged: {}", members.join(", ")));
        }
    }
    if let Some(automatic) = &view.automatic {
        let paused = if automatic.paused.is_some() { " (paused)" } else { "" };
        line(TextColor::Plain, format!("automatic failover mode: {}{paused}{}", automatic.mode, condition(automatic)));
        if !view.repairs.is_empty() {
            let names: Vec<&str> = view.repairs.iter().map(|repair| repair.name.as_str()).collect();
            line(TextColor::Plain, format!("repairs{paused}: {}", names.join(", ")));
        }
        // Show the latest automatic failover decision only if it concerns the current primary.
        // A group that repairs itself and has no alert has overcome the problem.
        let has_healed = !view.repairs.is_empty() && automatic.mode == AutoFailoverMode::On && view.matters.is_empty();
        if let Some(judged) = automatic.judged.last().filter(|judged| judged.at > view.primary_since && !has_healed) {
            let message = format!("{} {}", time::format_datetime(judged.at, &style.zone), text::one_line(&judged.what));
            line(TextColor::Dim, format!("last evaluation: {message}"));
        }
    }
    output
}

fn condition(automatic: &AutoFailoverView) -> String {
    if automatic.what.is_empty() { String::new() } else { format!(": {}", text::one_line(&automatic.what)) }
}

/// Renders three tables: component health, actions that agents took on their own, and configuration drift.
pub fn tables(view: &GroupView, style: &OutputStyle) -> String {
    let mut output = String::new();
    if !view.components.is_empty() {
        let mut table = TextTable::new(&["COMPONENT", "HOST", "MEMBER", "HEALTH", "SINCE", "LAST SEEN"]);
        for component in &view.components {
            table.row(component_row(component, style));
        }
        output.push('\n');
        output.push_str(&table.draw(style));
    }
    if !view.alerts.is_empty() {
        let mut table = TextTable::new(&["TIME", "HOST", "AGENT INTERVENTION"]);
        for alert in &view.alerts {
            let paint = if alert.failed { TextColor::Bad } else { TextColor::Warn };
            table.row([
                (TextColor::Plain, time::format_datetime(alert.at, &style.zone)),
                (TextColor::Plain, alert.host.to_string()),
                (paint, alert.what.clone()),
            ]);
        }
        output.push('\n');
        output.push_str(&table.draw(style));
    }
    if !view.alike.is_empty() {
        let mut table = TextTable::new(&["DRIFT", "HOST", "BASELINE", "SINCE", "DIFFERENCE"]);
        for drift in &view.alike {
            table.row([
                (TextColor::Bold, drift.name.to_string()),
                (TextColor::Plain, drift.host.to_string()),
                (TextColor::Plain, drift.with.to_string()),
                (TextColor::Plain, time::format_datetime(drift.since, &style.zone)),
                (if drift.only_told { TextColor::Plain } else { TextColor::Warn }, drift.describe(usize::MAX)),
            ]);
        }
        output.push('\n');
        output.push_str(&table.draw(style));
    }
    output
}

fn component_row(view: &ComponentView, style: &OutputStyle) -> [(TextColor, String); 6] {
    let (paint, health) = match view.health {
        None => (TextColor::Warn, "no report".to_owned()),
        Some(health) => (health_color(health), health.as_str().to_owned()),
    };
    let exclusive = if view.exclusive { " (exclusive)" } else { "" };
    let at = view.at.map_or(String::new(), |at| format!("{} ", time::format_time(at, &style.zone)));
    [
        (TextColor::Bold, format!("{}{exclusive}", view.component)),
        (TextColor::Plain, view.host.to_string()),
        (TextColor::Plain, view.member.as_ref().map_or("-".to_owned(), ToString::to_string)),
        (paint, health),
        (TextColor::Plain, view.since.map_or("-".to_owned(), |since| time::format_datetime(since, &style.zone))),
        (TextColor::Dim, format!("{at}{}", text::one_line(&view.what))),
    ]
}

fn health_color(health: ComponentHealth) -> TextColor {
    match health {
        ComponentHealth::Healthy => TextColor::Good,
        ComponentHealth::Failed | ComponentHealth::Intruding => TextColor::Bad,
        ComponentHealth::Unknown => TextColor::Warn,
        ComponentHealth::Stopped => TextColor::Dim,
    }
}
