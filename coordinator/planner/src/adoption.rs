//! The built-in `adopt` runbook. It updates Baton's record after a change that was made outside Baton: the primary role
//! was moved, or a member was rejoined as a standby.
//!
//! The runbook runs nothing on the hosts. If a group's applications must move too, the group defines its own runbook
//! with this name.

use std::collections::BTreeSet;

use baton_model::{
    ids::MemberName,
    parse::parse_runbook,
    plan::ExecutionPlan,
    runbook::{ADOPT, Runbook},
};

use crate::drift::{PrimaryRoleDrift, RecordedPrimaryStatus};

const REJOIN_STEP: &str = "  - name: Record that ${new.name} has rejoined
    role.rejoined: { member: \"${new.name}\" }
";
const DETACH_OLD_PRIMARY: &str = "\n      detach_old: true
      because: ${old.name} was unreachable when ${new.name} was found to be primary";

/// Builds the `adopt` runbook, which records a change of primary made outside Baton. `is_detached` is true if Baton's
/// record still shows the new primary as removed from replication.
pub fn runbook(drift: &PrimaryRoleDrift, is_detached: bool) -> Runbook {
    let rejoined = if is_detached { REJOIN_STEP } else { "" };
    let transfer = match drift.recorded_report {
        // The old primary is unreachable and its state is unknown, so the runbook marks it as detached (removed from
        // replication).
        RecordedPrimaryStatus::Unreachable | RecordedPrimaryStatus::UnreachableAfterSplitBrain => DETACH_OLD_PRIMARY,
        RecordedPrimaryStatus::NotPrimary | RecordedPrimaryStatus::SplitBrain => " {}",
    };
    parse_builtin(&format!(
        "runbook: {ADOPT}\ndescription: Record a role change made outside Baton\nsteps:\n{rejoined}  \
         - name: Record that ${{new.name}} is primary\n    role.transfer:{transfer}\n"
    ))
}

/// Builds the `adopt` runbook for members that were rejoined as standbys outside Baton. It only updates Baton's record.
pub fn rejoin_runbook(members: &BTreeSet<MemberName>) -> Runbook {
    let step = |member: &MemberName| {
        format!("  - name: Record that {member} is replicating again\n    role.rejoined: {{ member: \"{member}\" }}\n")
    };
    let steps: String = members.iter().map(step).collect();
    parse_builtin(&format!(
        "runbook: {ADOPT}\ndescription: Record a standby that was rejoined outside Baton\nsteps:\n{steps}"
    ))
}

fn parse_builtin(text: &str) -> Runbook {
    parse_runbook("adopt.yaml", text).expect("the built-in runbook is valid")
}

/// Returns whether the plan only records a role change that has already happened, and sends no tasks to agents.
pub(crate) fn is_record_only(plan: &ExecutionPlan) -> bool {
    plan.runbook.as_str() == ADOPT && plan.tasks().next().is_none()
}
