//! The replication table of `baton status GROUP`.

use baton_model::{
    bill::length,
    replication::{Assessment, MemberReplication, ReplicationRole},
    size::Size,
    view::GroupView,
};

use super::{
    line::{Line, draw_all},
    look::{Look, Paint},
    table::Table,
    text,
};

/// Empty if the group has no replication sample.
pub fn table(view: &GroupView, look: &Look) -> String {
    let members: Vec<_> =
        view.members.iter().filter_map(|member| Some((member, member.replication.as_ref()?))).collect();
    if members.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["MEMBER", "HOST", "ROLE", "STATE", "MODE", "LAG", "READY"]);
    let mut notes = Vec::new();
    for (member, replication) in members {
        let status = &replication.status;
        let is_standby = status.role == ReplicationRole::Standby;
        let cell = |text: Option<&str>| (Paint::Plain, text.unwrap_or("-").to_owned());
        table.row([
            (Paint::Bold, member.name.to_string()),
            (Paint::Plain, replication.host.to_string()),
            cell(Some(status.role.as_str())),
            cell(is_standby.then(|| status.state.as_str())),
            cell(status.mode.filter(|_| is_standby).map(|mode| mode.as_str())),
            cell(lag(replication).filter(|_| is_standby).as_deref()),
            match replication.assessment {
                None => (Paint::Dim, "-".to_owned()),
                Some(Assessment::Ready) => (Paint::Good, Assessment::Ready.as_str().to_owned()),
                Some(other) => (Paint::Warn, other.as_str().to_owned()),
            },
        ]);
        let has_reason = !status.reason.is_empty() && replication.assessment != Some(Assessment::Ready);
        let reason = has_reason.then(|| format!("{}: {}", member.name, status.reason));
        for note in reason.iter().chain(&status.warnings) {
            notes.extend(Line::new(0).with(Paint::Warn, text::one_line(note)).flow(2, look));
        }
    }
    format!("\n{}{}", table.draw(look), draw_all(&notes, look))
}

fn lag(replication: &MemberReplication) -> Option<String> {
    let time = replication.status.lag.map(length);
    let bytes =
        replication.status.lag_bytes.filter(|bytes| *bytes > 0 || time.is_none()).map(|bytes| Size(bytes).rough());
    let parts: Vec<String> = time.into_iter().chain(bytes).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}
