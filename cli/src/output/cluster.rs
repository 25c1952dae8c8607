//! Renders the state of the coordinator cluster.

use baton_model::time::Moment;
use baton_status::view::ClusterView;

use super::{
    style::{OutputStyle, TextColor},
    table::TextTable,
    text, time,
};

/// Renders a summary such as `3 coordinators, leader c1 in term 4`.
pub fn headline(view: &ClusterView, style: &OutputStyle) -> String {
    let size = text::count(view.members.len(), "coordinator");
    match &view.leader {
        Some(leader) => format!("{size}, leader {} in term {}\n", style.paint(TextColor::Bold, leader), view.term),
        None => style.paint(TextColor::Bad, &format!("{size}, no leader (term {})", view.term)) + "\n",
    }
}

/// Renders the output of `baton cluster members`.
pub fn members(view: &ClusterView, style: &OutputStyle) -> String {
    let mut table = TextTable::new(&["COORDINATOR", "ADDRESS", "ROLE", "LOG", "CERT EXPIRES"]);
    for member in &view.members {
        let (paint, role) = match member.apart {
            _ if member.leader => (TextColor::Good, "leader"),
            _ if member.silent => (TextColor::Bad, "unreachable"),
            _ if member.rolled_back => (TextColor::Bad, "rolled back"),
            _ if member.diverged => (TextColor::Bad, "diverged"),
            Some(reason) => (TextColor::Bad, reason.as_str()),
            None if member.spare => (TextColor::Plain, "non-voter"),
            None => (TextColor::Plain, "follower"),
        };
        // Only the current leader knows each member's log position.
        let log = match (member.disk_stalled_ms, member.matched) {
            (Some(_), _) => (TextColor::Bad, "disk stalled".to_owned()),
            (None, Some(index)) => (TextColor::Plain, index.to_string()),
            (None, None) => (TextColor::Plain, "unknown".to_owned()),
        };
        table.row([
            (TextColor::Bold, member.name.clone()),
            (TextColor::Plain, member.address.clone()),
            (paint, role.to_owned()),
            log,
            (
                TextColor::Plain,
                member.certificate_ends.map(|ends| time::format_date(ends, &style.zone)).unwrap_or_default(),
            ),
        ]);
    }
    for waiting in &view.waiting {
        table.row([
            (TextColor::Bold, waiting.name.clone()),
            (TextColor::Plain, waiting.address.clone()),
            (TextColor::Plain, "waiting to join".to_owned()),
            (TextColor::Plain, String::new()),
            (TextColor::Plain, String::new()),
        ]);
    }
    let facts = format!("term {}, generation {}, applied up to {}\n", view.term, view.generation, view.applied);
    let audit = view.audit.as_ref().map_or_else(String::new, |head| format!("audit trail {head}\n"));
    let facts = style.paint(TextColor::Dim, &format!("{facts}{audit}"));
    format!("{}{facts}{}{}", table.draw(style), format_upgrade_blockers(view), format_revocations(view, style))
}

/// Formats the list of certificate revocations.
///
/// Each revocation applies to one identity, such as `agent/db1`. If the revocation has an ID, only certificates that
/// contain that ID remain valid. Otherwise only certificates issued after the revocation remain valid.
fn format_revocations(view: &ClusterView, style: &OutputStyle) -> String {
    let format_line = |(subject, since): (&String, &Moment)| {
        let time = time::format_datetime(*since, &style.zone);
        match view.revocation_ids.get(subject) {
            Some(id) => format!("revoked: certificates of {subject} issued before revocation {id} of {time}\n"),
            None => format!("revoked: certificates of {subject} issued before {time}\n"),
        }
    };
    view.revoked.iter().map(format_line).collect()
}

/// Lists the coordinators that still run an older version. The cluster cannot enable newer features until they are
/// upgraded. Returns an empty string if there are none.
fn format_upgrade_blockers(view: &ClusterView) -> String {
    let behind = view.members.iter().filter_map(|member| Some(format!("{} {}", member.name, member.behind?.as_str())));
    let behind: Vec<String> = behind.collect();
    if behind.is_empty() {
        return String::new();
    }
    format!("{}: the cluster stays at the older feature level until all coordinators are upgraded\n", behind.join(", "))
}
