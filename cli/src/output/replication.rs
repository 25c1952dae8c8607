//! The replication table of `baton status GROUP`.

use baton_model::{
    data_loss::format_duration,
    replication::{MemberReplicationStatus, ReplicationRole, StandbyPromotionReadiness},
    size::ByteSize,
};
use baton_status::view::GroupView;

use super::{
    line::{StyledLine, draw_all},
    style::{OutputStyle, TextColor},
    table::TextTable,
    text,
};

/// Renders the replication table. Returns an empty string if no replication status has been recorded for the group.
pub fn table(view: &GroupView, style: &OutputStyle) -> String {
    let members: Vec<_> =
        view.members.iter().filter_map(|member| Some((member, member.replication.as_ref()?))).collect();
    if members.is_empty() {
        return String::new();
    }
    let mut table = TextTable::new(&["MEMBER", "HOST", "ROLE", "STATE", "MODE", "LAG", "READY"]);
    let mut notes = Vec::new();
    for (member, replication) in members {
        let status = &replication.status;
        let is_standby = status.role == ReplicationRole::Standby;
        let cell = |text: Option<&str>| (TextColor::Plain, text.unwrap_or("-").to_owned());
        table.row([
            (TextColor::Bold, member.name.to_string()),
            (TextColor::Plain, replication.host.to_string()),
            cell(Some(status.role.as_str())),
            cell(is_standby.then(|| status.state.as_str())),
            cell(status.mode.filter(|_| is_standby).map(|mode| mode.as_str())),
            cell(lag(replication).filter(|_| is_standby).as_deref()),
            match replication.assessment {
                None => (TextColor::Dim, "-".to_owned()),
                Some(StandbyPromotionReadiness::Ready) => {
                    (TextColor::Good, StandbyPromotionReadiness::Ready.as_str().to_owned())
                }
                Some(other) => (TextColor::Warn, other.as_str().to_owned()),
            },
        ]);
        let has_reason = !status.reason.is_empty() && replication.assessment != Some(StandbyPromotionReadiness::Ready);
        let reason = has_reason.then(|| format!("{}: {}", member.name, status.reason));
        for note in reason.iter().chain(&status.warnings) {
            notes.extend(StyledLine::new(0).with(TextColor::Warn, text::one_line(note)).wrap(2, style));
        }
    }
    format!("\n{}{}", table.draw(style), draw_all(&notes, style))
}

fn lag(replication: &MemberReplicationStatus) -> Option<String> {
    let time = replication.status.lag.map(format_duration);
    let bytes = replication
        .status
        .lag_bytes
        .filter(|bytes| *bytes > 0 || time.is_none())
        .map(|bytes| ByteSize(bytes).format_rounded());
    let parts: Vec<String> = time.into_iter().chain(bytes).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}
