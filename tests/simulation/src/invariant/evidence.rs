//! Invariant: if `baton status` shows an outdated state of a group, it must also mark the group's primary as
//! unconfirmed. A state is outdated if the group's hosts have already acted on a later epoch or a later runbook run.

use baton_engine::state::ReplicatedState;
use baton_status::view::GroupView;

use super::InvariantViolation;

/// Checks that the group status `shown` to an operator is not outdated.
///
/// `stored` is the coordinators' state when the status was shown. `acted_on` is a state from earlier in the simulation,
/// which the hosts are known to have reached. Neither `shown` nor `stored` may be behind it.
pub fn check(acted_on: &ReplicatedState, shown: &[GroupView], stored: &ReplicatedState) -> Option<InvariantViolation> {
    shown.iter().filter(|view| view.unsettled.is_none()).find_map(|view| {
        let (seen, last_run) = (acted_on.groups.get(&view.name)?, stored.groups.get(&view.name)?.last_run);
        let message = format!(
            "{} is shown as confirmed at epoch {} and run {last_run}, but its hosts have seen epoch {} and run {}",
            view.name, view.epoch, seen.epoch, seen.last_run
        );
        (view.epoch < seen.epoch || last_run < seen.last_run).then(|| InvariantViolation::new("evidence", message))
    })
}
