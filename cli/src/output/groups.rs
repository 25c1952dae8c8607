//! Groups, members, hosts: who is primary, who is out of step, who can be reached.

use std::collections::BTreeMap;

use baton_model::{
    ids::{GroupName, HostRole},
    matter::Matter,
    view::{AppliedView, GroupView, HostRoom, HostView, MemberView, RunSummary, StatusView},
};

use super::{
    cluster, health,
    line::{Line, draw_all},
    look::{Look, Paint},
    matters, readiness, replication, run,
    table::Table,
    text, time, tree,
};

/// Groups of one host that a line of `baton hosts` names; the others are counted.
const GROUPS_MAX: usize = 5;

const GIB: f64 = (1u64 << 30) as f64;

/// `baton status`.
pub fn status(view: &StatusView, look: &Look) -> String {
    let mut drawn = String::new();
    if !(view.groups.is_empty() && view.matters.is_empty()) {
        drawn.push_str(&matters::worst(&view.matters, look));
        drawn.push('\n');
    }
    drawn.push_str(&cluster::headline(&view.cluster, look));
    if view.groups.is_empty() {
        drawn.push_str("no groups yet: \"baton apply GROUP-FILE\" defines one\n");
        return drawn;
    }
    drawn.push('\n');
    let mut matters_of: BTreeMap<Option<&GroupName>, Vec<&Matter>> = BTreeMap::new();
    for matter in &view.matters {
        matters_of.entry(matter.group.as_ref()).or_default().push(matter);
    }
    let mut table = Table::new(&["GROUP", "PRIMARY", "SINCE", "OTHERS", "REACHED", "RUN", "MATTERS"]);
    for group in &view.groups {
        let others = group.members.iter().filter(|member| !member.primary);
        let others: Vec<String> = others.map(|member| format!("{} {}", member.name, member.standing)).collect();
        let of_group = matters_of.remove(&Some(&group.name)).unwrap_or_default();
        table.row([
            (Paint::Bold, group.name.to_string()),
            match group.unsettled {
                Some(_) => (Paint::Bad, format!("{} (unconfirmed)", group.primary)),
                None => (Paint::Good, group.primary.to_string()),
            },
            (Paint::Plain, time::minute(group.primary_since, &look.zone)),
            (Paint::Plain, others.join(", ")),
            reached(group),
            group.open_run.as_ref().map_or_else(|| (Paint::Dim, "-".to_owned()), open_run),
            matters::count(of_group.into_iter()),
        ]);
    }
    drawn.push_str(&table.draw(look));
    drawn.push_str(&readiness::line(&view.groups, look));
    drawn
}

/// The open run by its number alone, because its name begins with the group's. What it waits for stands above the table.
fn open_run(run: &RunSummary) -> (Paint, String) {
    let waits = run.phase == "running" && (run.waiting || !run.why.is_empty());
    let phase = if waits { "waits" } else { &run.phase };
    (tree::phase_paint(&run.phase, run.over, run.waiting), format!("{} {phase}", run.id.number))
}

/// `baton status GROUP`.
pub fn group(view: &GroupView, look: &Look) -> String {
    let product = view.product.as_ref().map(|product| format!("  ({})", text::one_line(product))).unwrap_or_default();
    let title = Line::new(0)
        .with(Paint::Bold, view.name.as_str())
        .with(Paint::Plain, format!("  {}", text::one_line(&view.description)))
        .with(Paint::Plain, product);
    let since = time::stamp(view.primary_since, &look.zone);
    let (paint, claim) = match view.unsettled {
        Some(_) => (Paint::Bad, "is the last recorded primary (unconfirmed),"),
        None => (Paint::Good, "is primary"),
    };
    let primary = Line::new(0)
        .with(paint, view.primary.as_str())
        .with(Paint::Plain, format!(" {claim} since {since}, in epoch {} (revision {})", view.epoch, view.revision));
    let mut lines = title.flow(2, look);
    lines.extend(primary.flow(2, look));
    let mut drawn = draw_all(&lines, look);
    drawn.push_str(&matters::of_group(&view.matters, look));
    drawn.push_str(&health::lines(view, look));
    // A run that does not go on by itself stands among the matters.
    let at_work = view.open_run.as_ref().filter(|run| !run.waiting && run.why.is_empty());
    if let Some(run) = at_work {
        let words = format!("{} ({}) is {}", run.id, run.runbook, run.phase);
        drawn.push_str(&look.paint(tree::phase_paint(&run.phase, run.over, run.waiting), &words));
        drawn.push('\n');
    }
    drawn.push('\n');
    let mut members = Table::new(&["MEMBER", "SITE", "STANDING", "HOST", "ADDRESS", "REACHED BY", "AGENT"]);
    for member in &view.members {
        for (n, host) in member.hosts.iter().enumerate() {
            members.row(member_row(member, host, n == 0));
        }
    }
    for (role, hosts) in &view.roles {
        hosts.iter().for_each(|host| members.row(role_row(role, host)));
    }
    drawn.push_str(&members.draw(look));
    drawn.push_str(&replication::table(view, look));
    drawn.push_str(&health::tables(view, look));
    drawn.push('\n');
    let mut runbooks = Table::new(&["RUNBOOK", "KIND", "WHAT IT DOES"]);
    for runbook in &view.runbooks {
        let kind = format!("{:?}", runbook.kind).to_lowercase();
        let cells = [runbook.name.to_string(), kind, runbook.description.clone()];
        runbooks.row(cells.map(|cell| (Paint::Plain, cell)));
    }
    drawn.push_str(&runbooks.draw(look));
    drawn.push_str(&readiness::table(view, look));
    if !view.record.is_empty() {
        drawn.push('\n');
        drawn.push_str(&run::record(&view.record, None, look));
    }
    drawn
}

/// A host of no member. Its role in the group stands in the place of a standing.
fn role_row(role: &HostRole, host: &HostView) -> [(Paint, String); 7] {
    let (reach_paint, reach) = reach(host);
    [
        (Paint::Dim, "-".to_owned()),
        (Paint::Plain, String::new()),
        (Paint::Plain, role.to_string()),
        (Paint::Plain, host.name.to_string()),
        (Paint::Plain, host.address.clone().unwrap_or_default()),
        (reach_paint, reach),
        (Paint::Dim, host.version.clone().unwrap_or_default()),
    ]
}

fn member_row(member: &MemberView, host: &HostView, first: bool) -> [(Paint, String); 7] {
    let paint = match member.standing.as_str() {
        "primary" => Paint::Good,
        "standby" => Paint::Plain,
        _ => Paint::Warn,
    };
    let once = |text: String| if first { text } else { String::new() };
    let (reach_paint, reach) = reach(host);
    [
        (Paint::Bold, once(member.name.to_string())),
        (Paint::Plain, once(member.site.clone().unwrap_or_default())),
        (paint, once(member.standing.clone())),
        (Paint::Plain, host.name.to_string()),
        (Paint::Plain, host.address.clone().unwrap_or_default()),
        (reach_paint, reach),
        (Paint::Dim, host.version.clone().unwrap_or_default()),
    ]
}

/// `baton hosts`.
pub fn hosts(hosts: &[HostView], look: &Look) -> String {
    let mut table =
        Table::new(&["HOST", "ADDRESS", "GROUPS", "REACHED BY", "AGENT", "MEMORY FREE, LOAD", "CERTIFICATE ENDS"]);
    for host in hosts {
        let mut groups: Vec<&str> = host.groups.iter().take(GROUPS_MAX).map(GroupName::as_str).collect();
        let more = host.groups.len().saturating_sub(GROUPS_MAX);
        let more = (more > 0).then(|| format!("{more} more"));
        groups.extend(more.as_deref());
        let (reach_paint, reach) = reach(host);
        table.row([
            (Paint::Bold, host.name.to_string()),
            (Paint::Plain, host.address.clone().unwrap_or_default()),
            (Paint::Plain, groups.join(", ")),
            (reach_paint, reach),
            (Paint::Dim, host.version.clone().unwrap_or_default()),
            (Paint::Plain, host.room.as_ref().map(room).unwrap_or_default()),
            (Paint::Plain, host.certificate_ends.map(|ends| time::day(ends, &look.zone)).unwrap_or_default()),
        ]);
    }
    table.draw(look)
}

/// Free memory, and the load with the number of processors. It is short, so that on a narrow screen addresses stay whole beside it.
fn room(room: &HostRoom) -> String {
    let [free, all] = [room.memory_free_bytes, room.memory_bytes].map(|bytes| bytes as f64 / GIB);
    format!("{free:.1} of {all:.1} GiB, {:.2} on {}", room.load, room.processors)
}

/// Which coordinators the host's agent is connected to, and which it is not. Those that did not answer are in neither list.
fn reach(host: &HostView) -> (Paint, String) {
    match (host.reached_by.as_slice(), host.not_reached_by.as_slice()) {
        ([], []) => (Paint::Warn, "unknown".to_owned()),
        ([], _) => (Paint::Bad, "nobody".to_owned()),
        (by, []) => (Paint::Good, by.join(", ")),
        (by, not) => (Paint::Warn, format!("{}, not by {}", by.join(", "), not.join(", "))),
    }
}

/// How many of a group's hosts some coordinator reaches.
fn reached(group: &GroupView) -> (Paint, String) {
    let hosts = group.hosts();
    let reached = hosts.values().filter(|host| !host.reached_by.is_empty()).count();
    let paint = if reached == hosts.len() { Paint::Good } else { Paint::Bad };
    (paint, format!("{reached}/{}", hosts.len()))
}

/// `baton apply`.
pub fn applied(view: &AppliedView, look: &Look) -> String {
    let access = view.access.as_ref().map_or_else(String::new, |change| format!("access file {change}\n"));
    let notices = view
        .notices
        .as_ref()
        .map_or_else(String::new, |notices| format!("notices {}, at revision {}\n", notices.change, notices.revision));
    let others = access + &notices;
    if view.changes.is_empty() {
        return others;
    }
    let mut table = Table::new(&["GROUP", "CHANGE", "REVISION", "RUNBOOKS"]);
    for change in &view.changes {
        let paint = if change.change == "unchanged" { Paint::Dim } else { Paint::Good };
        let runbooks: Vec<&str> = change.runbooks.iter().map(|name| name.as_str()).collect();
        table.row([
            (Paint::Bold, change.group.to_string()),
            (paint, change.change.clone()),
            (Paint::Plain, change.revision.to_string()),
            (Paint::Plain, runbooks.join(", ")),
        ]);
    }
    table.draw(look) + &others
}
