//! Redacts secrets from errors and dry-run results, and truncates long errors, before they leave the host. Every agent
//! response passes through this module.

use baton_model::outcome::{DryRunObservation, Fault};

use crate::action::ActionContext;

/// Size limit of an error's message, and of its remedy.
const FAULT_BYTES_MAX: usize = 4 * 1024;
const TRUNCATION_MARKER: &str = " [cut]";

pub fn sanitize_fault(context: &ActionContext, mut fault: Fault) -> Fault {
    // Redact first, because a secret split by truncation would not be found.
    fault.message = context.redact(&fault.message);
    fault.remedy = context.redact(&fault.remedy);
    truncate_fault(fault)
}

/// Truncates an error. It is stored in every coordinator's Raft log, and a database error can be as long as the
/// statement that caused it.
pub fn truncate_fault(mut fault: Fault) -> Fault {
    for text in [&mut fault.message, &mut fault.remedy] {
        if text.len() > FAULT_BYTES_MAX {
            text.truncate(text.floor_char_boundary(FAULT_BYTES_MAX - TRUNCATION_MARKER.len()));
            text.push_str(TRUNCATION_MARKER);
        }
    }
    fault
}

pub fn sanitize_observation(context: &ActionContext, observation: DryRunObservation) -> DryRunObservation {
    match observation {
        DryRunObservation::InPlace { note } => DryRunObservation::InPlace { note: context.redact(&note) },
        DryRunObservation::Differs { change } => DryRunObservation::Differs { change: context.redact(&change) },
        DryRunObservation::CannotTell { why } => DryRunObservation::CannotTell { why: context.redact(&why) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_error_is_truncated_at_character_boundary() {
        let long = truncate_fault(Fault::new("BTN-0001", "ä".repeat(FAULT_BYTES_MAX), "short"));
        assert!(long.message.len() <= FAULT_BYTES_MAX && long.message.len() > FAULT_BYTES_MAX - 16);
        assert!(long.message.ends_with(TRUNCATION_MARKER) && long.remedy == "short");
        let whole = "x".repeat(FAULT_BYTES_MAX);
        assert_eq!(truncate_fault(Fault::new("BTN-0001", whole.clone(), "")).message, whole);
    }
}
