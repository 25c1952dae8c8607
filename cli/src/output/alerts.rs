//! Renders alerts: the message, then its start time and a suggested command.

use std::collections::BTreeSet;

use baton_status::alert::{Alert, AlertSeverity};

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    text, time,
};

/// The number of alerts shown above the table of groups.
const TOP_ALERTS_MAX: usize = 3;
/// The column at which the text after the severity marker starts.
const INDENT: usize = 3;
/// Maximum number of groups named in the summary of remaining alerts.
const NAMED_MAX: usize = 4;

/// Renders the most severe alerts, followed by one line that counts the remaining alerts and names their groups.
pub fn render_top(alerts: &[Alert], style: &OutputStyle) -> String {
    let (first, others) = alerts.split_at(alerts.len().min(TOP_ALERTS_MAX));
    let mut lines: Vec<StyledLine> = first.iter().flat_map(|alert| alert_lines(alert, true, style)).collect();
    if alerts.is_empty() {
        lines.push(StyledLine::new(0).with(TextColor::Plain, "No active alerts."));
    }
    if !others.is_empty() {
        let groups: BTreeSet<&str> =
            others.iter().filter_map(|alert| alert.group.as_ref()).map(|group| group.as_str()).collect();
        let named: Vec<&str> = groups.iter().copied().take(NAMED_MAX).collect();
        let more = if groups.len() > NAMED_MAX { format!(" {}", style.ellipsis()) } else { String::new() };
        let of = if named.is_empty() { String::new() } else { format!(" of {}{more}", named.join(", ")) };
        let message = format!("and {} more{of}: \"baton status GROUP\" lists them", others.len());
        lines.extend(StyledLine::new(3).with(TextColor::Plain, message).wrap(3, style));
    }
    draw_all(&lines, style)
}

/// Renders all alerts of one group.
pub fn render_for_group(alerts: &[Alert], style: &OutputStyle) -> String {
    let lines: Vec<StyledLine> = alerts.iter().flat_map(|alert| alert_lines(alert, false, style)).collect();
    draw_all(&lines, style)
}

/// Returns a group's alert count, with the marker of the highest severity.
pub fn count<'a>(alerts: impl Iterator<Item = &'a Alert>) -> (TextColor, String) {
    let severities: Vec<AlertSeverity> = alerts.map(|alert| alert.grade).collect();
    match severities.iter().min() {
        Some(worst) => {
            let (color, marker) = severity_marker(*worst);
            (color, format!("{marker} {}", severities.len()))
        }
        None => (TextColor::Dim, "-".to_owned()),
    }
}

fn severity_marker(severity: AlertSeverity) -> (TextColor, &'static str) {
    match severity {
        AlertSeverity::Critical => (TextColor::Bad, "!!"),
        AlertSeverity::Warning => (TextColor::Warn, "!"),
    }
}

/// Renders one alert. If `named` is set, it is prefixed with the group name.
fn alert_lines(alert: &Alert, named: bool, style: &OutputStyle) -> Vec<StyledLine> {
    let (color, marker) = severity_marker(alert.grade);
    let about = alert.group.as_ref().filter(|_| named).map_or_else(String::new, |group| format!("{group}: "));
    let message = format!("{marker:<2} {about}{}", text::one_line(&alert.says));
    let mut lines = StyledLine::new(0).with(color, message).wrap(3, style);
    // Do not suggest the command that the user has just run.
    let known = alert.group.as_ref().filter(|_| !named).map(|group| format!("baton status {group}"));
    let command = alert.command.as_ref().filter(|command| Some(*command) != known.as_ref());
    let since = alert.since.map(|since| format!("since {}", time::format_datetime(since, &style.zone)));
    let command = command.map(|command| command.replace('…', style.ellipsis()));
    match (since, command) {
        (Some(since), Some(command)) if INDENT + text::width(&since) + 2 + text::width(&command) <= style.width => {
            lines.push(StyledLine::new(INDENT).with(TextColor::Dim, since + "  ").with(TextColor::Bold, command));
        }
        (since, command) => {
            lines.extend(since.map(|since| StyledLine::new(INDENT).with(TextColor::Dim, since)));
            lines.extend(command.map(|command| StyledLine::new(INDENT).with(TextColor::Bold, command).unbroken()));
        }
    }
    lines
}
