//! Classifies the text that the engine stores in run history, step notes and the audit trail.
//!
//! The wording has changed between Baton versions, and stored text is never rewritten. This module therefore recognises
//! the old wordings too.

/// The kind of event that a line of a run's history or the audit trail describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HistoryLineKind<'a> {
    /// The run halted, either during its normal steps or while it was being aborted.
    Halted,
    /// The run succeeded, was aborted or was rolled back.
    Finished,
    /// The run was started by its schedule.
    StartedAsScheduled,
    /// A member became primary.
    NewPrimary,
    /// The coordinators' membership changed. `request` is the verb and the names, as in `remove c2`.
    MembershipChange {
        request: &'a str,
    },
    /// A step or task was skipped, because this `when` expression was false.
    FalseCondition {
        expression: &'a str,
    },
    Other,
}

pub fn classify(line: &str) -> HistoryLineKind<'_> {
    // The line that ends a run may lack this prefix, because older clusters (below feature level 4) write only the
    // result.
    let result = ["run finished: ", "the run is over: "].iter().find_map(|prefix| line.strip_prefix(prefix));
    if line.starts_with("halted: ") || line.starts_with("abort halted: ") {
        HistoryLineKind::Halted
    } else if matches!(result.unwrap_or(line), "succeeded" | "aborted" | "rolled back") {
        HistoryLineKind::Finished
    } else if line.starts_with("started as scheduled ") || line.starts_with("it was booked at ") {
        HistoryLineKind::StartedAsScheduled
    } else if let Some(request) = line.strip_prefix("change members: what ") {
        HistoryLineKind::MembershipChange { request }
    } else if let Some(expression) = line.strip_prefix("when: ").and_then(|rest| rest.strip_suffix(" is false")) {
        HistoryLineKind::FalseCondition { expression }
    } else if line.split_once(' ').is_some_and(|(_, rest)| rest.starts_with("is primary")) {
        HistoryLineKind::NewPrimary
    } else {
        HistoryLineKind::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_lines_are_classified_in_old_and_new_wording() {
        for (line, kind) in [
            ("aborted", HistoryLineKind::Finished),
            ("the run is over: succeeded", HistoryLineKind::Finished),
            ("run finished: rolled back", HistoryLineKind::Finished),
            ("abort halted: step 1 failed", HistoryLineKind::Halted),
            ("db2 is primary of pom in epoch 2, after db1", HistoryLineKind::NewPrimary),
            ("change members: what remove c2", HistoryLineKind::MembershipChange { request: "remove c2" }),
            ("started as scheduled (requested at 2026-11-21 03:00 UTC)", HistoryLineKind::StartedAsScheduled),
            ("it was booked at 2026-11-21 03:00 UTC", HistoryLineKind::StartedAsScheduled),
            ("resumed", HistoryLineKind::Other),
        ] {
            assert_eq!(classify(line), kind, "{line}");
        }
    }
}
