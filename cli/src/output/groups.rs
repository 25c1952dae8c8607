//! Renders groups, members and hosts: the primary, standby status and reachability.

use std::collections::BTreeMap;

use baton_encoding::truncate_list;
use baton_model::{
    host_resources::HostResources,
    ids::{GroupName, HostRole},
};
use baton_status::{
    alert::Alert,
    view::{
        ApplyResultView, GroupView, HostView, MemberStanding, MemberView, RunPhaseView, RunSummary, SystemStatusView,
    },
};

use super::{
    alerts, cluster, health,
    line::{StyledLine, draw_all},
    readiness, replication, run,
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time, tree, verdict,
};

/// Maximum number of group names shown for a host in `baton hosts`. Any further groups appear only as a count.
const GROUPS_MAX: usize = 5;

const GIB: f64 = (1u64 << 30) as f64;

/// Renders the output of `baton status`.
pub fn status(view: &SystemStatusView, style: &OutputStyle) -> String {
    let mut output = String::new();
    if !(view.groups.is_empty() && view.matters.is_empty()) {
        output.push_str(&alerts::render_top(&view.matters, style));
        output.push('\n');
    }
    output.push_str(&cluster::headline(&view.cluster, style));
    if view.groups.is_empty() {
        if view.stale.is_none() {
            output.push_str("no groups yet; create one with \"baton apply GROUP-FILE\"\n");
        }
        return output;
    }
    output.push('\n');
    let mut alerts_by_group: BTreeMap<Option<&GroupName>, Vec<&Alert>> = BTreeMap::new();
    for alert in &view.matters {
        alerts_by_group.entry(alert.group.as_ref()).or_default().push(alert);
    }
    let mut table = TextTable::new(&["GROUP", "PRIMARY", "SINCE", "OTHERS", "REACHABLE", "RUN", "ALERTS"]);
    for group in &view.groups {
        let others = group.members.iter().filter(|member| !member.primary);
        let others: Vec<String> = others.map(|member| format!("{} {}", member.name, member.standing)).collect();
        let of_group = alerts_by_group.remove(&Some(&group.name)).unwrap_or_default();
        table.row([
            (TextColor::Bold, group.name.to_string()),
            match group.unsettled {
                Some(_) => (TextColor::Bad, format!("{} (unconfirmed)", group.primary)),
                None if group.stale.is_some() => (TextColor::Warn, format!("{} (last known)", group.primary)),
                None => (TextColor::Good, group.primary.to_string()),
            },
            (TextColor::Plain, time::format_minute(group.primary_since, &style.zone)),
            (TextColor::Plain, others.join(", ")),
            reachable_hosts_cell(group),
            group.open_run.as_ref().map_or_else(|| (TextColor::Dim, "-".to_owned()), open_run),
            alerts::count(of_group.into_iter()),
        ]);
    }
    output.push_str(&table.draw(style));
    output.push_str(&verdict::summary(&view.groups, style));
    output.push_str(&readiness::line(&view.groups, style));
    output
}

/// Formats the number and phase of a group's unfinished run. The run's ID is shortened to its number: `pom-17` becomes
/// `17`.
fn open_run(run: &RunSummary) -> (TextColor, String) {
    let waits = run.phase == RunPhaseView::Running && (run.waiting || !run.why.is_empty());
    let phase = if waits { "waiting" } else { run.phase.as_str() };
    (tree::phase_paint(run.phase.as_str(), run.over, run.waiting), format!("{} {phase}", run.id.number))
}

/// Renders the output of `baton status GROUP`.
pub fn group(view: &GroupView, style: &OutputStyle) -> String {
    let product = view.product.as_ref().map(|product| format!("  ({})", text::one_line(product))).unwrap_or_default();
    let title = StyledLine::new(0)
        .with(TextColor::Bold, view.name.as_str())
        .with(TextColor::Plain, format!("  {}", text::one_line(&view.description)))
        .with(TextColor::Plain, product);
    let since = time::format_datetime(view.primary_since, &style.zone);
    let (paint, claim) = match view.unsettled {
        Some(_) => (TextColor::Bad, "is the last recorded primary (unconfirmed),"),
        None if view.stale.is_some() => (TextColor::Warn, "is the last known primary,"),
        None => (TextColor::Good, "is primary"),
    };
    let primary = StyledLine::new(0).with(paint, view.primary.as_str()).with(
        TextColor::Plain,
        format!(" {claim} since {since}, in epoch {} (revision {})", view.epoch, view.revision),
    );
    let mut lines = title.wrap(2, style);
    lines.extend(primary.wrap(2, style));
    let mut output = draw_all(&lines, style);
    output.push_str(&alerts::render_for_group(&view.matters, style));
    output.push_str(&verdict::lines(view, style));
    output.push_str(&health::lines(view, style));
    // A run that needs an operator is already listed among the alerts, but one at a gate only after some minutes.
    let active_run = view.open_run.as_ref().filter(|run| run.gate.is_some() || (!run.waiting && run.why.is_empty()));
    if let Some(run) = active_run {
        let message = format!("{} ({}) is {}", run.id, run.runbook, run.state());
        output.push_str(&style.paint(tree::phase_paint(run.phase.as_str(), run.over, run.waiting), &message));
        output.push('\n');
    }
    output.extend(view.tests.open_rehearsal.iter().map(|run| format!("{run} (a rehearsal) is running\n")));
    output.push('\n');
    let mut members = TextTable::new(&["MEMBER", "SITE", "STATUS", "HOST", "ADDRESS", "REACHED BY", "AGENT"]);
    for member in &view.members {
        for (n, host) in member.hosts.iter().enumerate() {
            members.row(member_row(member, host, n == 0));
        }
    }
    for (role, hosts) in &view.roles {
        hosts.iter().for_each(|host| members.row(role_row(role, host)));
    }
    output.push_str(&members.draw(style));
    output.push_str(&replication::table(view, style));
    output.push_str(&health::tables(view, style));
    output.push('\n');
    let mut runbooks = TextTable::new(&["RUNBOOK", "KIND", "DESCRIPTION"]);
    for runbook in &view.runbooks {
        let kind = format!("{:?}", runbook.kind).to_lowercase();
        let cells = [runbook.name.to_string(), kind, runbook.description.clone()];
        runbooks.row(cells.map(|cell| (TextColor::Plain, cell)));
    }
    output.push_str(&runbooks.draw(style));
    output.push_str(&readiness::table(view, style));
    if !view.record.is_empty() {
        output.push('\n');
        output.push_str(&run::history_table(&view.record, None, style));
    }
    output
}

/// Builds the table row for a host that belongs to no group member, such as a proxy. The STATUS column shows the host's
/// role.
fn role_row(role: &HostRole, host: &HostView) -> [(TextColor, String); 7] {
    let (reach_paint, reach) = connectivity_cell(host);
    [
        (TextColor::Dim, "-".to_owned()),
        (TextColor::Plain, String::new()),
        (TextColor::Plain, role.to_string()),
        (TextColor::Plain, host.name.to_string()),
        (TextColor::Plain, host.address.clone().unwrap_or_default()),
        (reach_paint, reach),
        (TextColor::Dim, host.version.clone().unwrap_or_default()),
    ]
}

fn member_row(member: &MemberView, host: &HostView, first: bool) -> [(TextColor, String); 7] {
    let paint = match member.standing {
        MemberStanding::Primary => TextColor::Good,
        MemberStanding::Standby => TextColor::Plain,
        _ => TextColor::Warn,
    };
    let once = |text: String| if first { text } else { String::new() };
    let (reach_paint, reach) = connectivity_cell(host);
    [
        (TextColor::Bold, once(member.name.to_string())),
        (TextColor::Plain, once(member.site.clone().unwrap_or_default())),
        (paint, once(member.standing.to_string())),
        (TextColor::Plain, host.name.to_string()),
        (TextColor::Plain, host.address.clone().unwrap_or_default()),
        (reach_paint, reach),
        (TextColor::Dim, host.version.clone().unwrap_or_default()),
    ]
}

/// Renders the output of `baton hosts`.
pub fn hosts(hosts: &[HostView], style: &OutputStyle) -> String {
    let mut table =
        TextTable::new(&["HOST", "ADDRESS", "GROUPS", "REACHED BY", "AGENT", "MEMORY FREE, LOAD", "CERT EXPIRES"]);
    for host in hosts {
        let groups = truncate_list(host.groups.iter().map(GroupName::to_string).collect(), GROUPS_MAX);
        let (reach_paint, reach) = connectivity_cell(host);
        table.row([
            (TextColor::Bold, host.name.to_string()),
            (TextColor::Plain, host.address.clone().unwrap_or_default()),
            (TextColor::Plain, groups.join(", ")),
            (reach_paint, reach),
            (TextColor::Dim, host.version.clone().unwrap_or_default()),
            (TextColor::Plain, host.room.as_ref().map(resources).unwrap_or_default()),
            (
                TextColor::Plain,
                host.certificate_ends.map(|ends| time::format_date(ends, &style.zone)).unwrap_or_default(),
            ),
        ]);
    }
    table.draw(style)
}

/// Formats free memory, load and CPU count. Kept short, so that addresses do not wrap on a narrow screen.
fn resources(room: &HostResources) -> String {
    let [free, all] = [room.memory_free_bytes, room.memory_bytes].map(|bytes| bytes as f64 / GIB);
    format!("{free:.1} of {all:.1} GiB, {:.2} on {}", room.load, room.processors)
}

/// Lists the coordinators that the host's agent is and is not connected to. Coordinators that did not respond are in
/// neither list.
fn connectivity_cell(host: &HostView) -> (TextColor, String) {
    match (host.reached_by.as_slice(), host.not_reached_by.as_slice()) {
        ([], []) => (TextColor::Warn, "unknown".to_owned()),
        ([], _) => (TextColor::Bad, "none".to_owned()),
        (by, []) => (TextColor::Good, by.join(", ")),
        (by, not) => (TextColor::Warn, format!("{}, not by {}", by.join(", "), not.join(", "))),
    }
}

/// Counts the group's hosts that at least one coordinator can reach.
fn reachable_hosts_cell(group: &GroupView) -> (TextColor, String) {
    let hosts = group.hosts();
    let reached = hosts.values().filter(|host| !host.reached_by.is_empty()).count();
    let paint = if reached == hosts.len() { TextColor::Good } else { TextColor::Bad };
    (paint, format!("{reached}/{}", hosts.len()))
}

/// Renders the output of `baton apply`.
pub fn applied(view: &ApplyResultView, style: &OutputStyle) -> String {
    let access = view.access.as_ref().map_or_else(String::new, |change| format!("access file {change}\n"));
    let notices = view.notices.as_ref().map_or_else(String::new, |notices| {
        format!("notifications {}, at revision {}\n", notices.change, notices.revision)
    });
    let others = access + &notices;
    if view.changes.is_empty() {
        return others;
    }
    let mut table = TextTable::new(&["GROUP", "CHANGE", "REVISION", "RUNBOOKS"]);
    for change in &view.changes {
        let paint = if change.change == "unchanged" { TextColor::Dim } else { TextColor::Good };
        let runbooks: Vec<&str> = change.runbooks.iter().map(|name| name.as_str()).collect();
        table.row([
            (TextColor::Bold, change.group.to_string()),
            (paint, change.change.clone()),
            (TextColor::Plain, change.revision.to_string()),
            (TextColor::Plain, runbooks.join(", ")),
        ]);
    }
    table.draw(style) + &others
}
