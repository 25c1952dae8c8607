//! Renders the text that a step passes to its commands on standard input. The text is never truncated, because it may
//! contain destructive statements.

use baton_model::{ids::HostName, plan::PlannedCommandStdin};

use super::{
    line::StyledLine,
    style::{OutputStyle, TextColor},
    text,
};

pub(super) fn lines(given: &[PlannedCommandStdin], indent: usize, style: &OutputStyle) -> Vec<StyledLine> {
    let mut lines = Vec::new();
    for PlannedCommandStdin { hosts, text } in given {
        // Name the hosts only if they receive different stdin texts. Otherwise the host list in the step's own line is
        // enough.
        let host_suffix = match given.len() {
            1 => String::new(),
            _ => format!(" on {}", hosts.iter().map(HostName::as_str).collect::<Vec<_>>().join(", ")),
        };
        lines.extend(
            StyledLine::new(indent)
                .with(TextColor::Dim, format!("standard input{host_suffix}:"))
                .wrap(indent + 2, style),
        );
        for line in text::printable(text).trim_end().split('\n') {
            lines.extend(
                StyledLine::new(indent + 2)
                    .with(TextColor::Dim, "| ")
                    .with(TextColor::Plain, line)
                    .wrap(indent + 6, style),
            );
        }
    }
    lines
}
