//! A group is never shown as confirmed with an older epoch or run number than its hosts have acted on.

use baton_engine::state::State;
use baton_model::view::GroupView;

use super::Violation;

/// `acted_on` is a state whose runs have all finished on the hosts. `shown` is what an operator saw later, and
/// `stored` the coordinators' state then.
pub fn check(acted_on: &State, shown: &[GroupView], stored: &State) -> Option<Violation> {
    shown.iter().filter(|view| view.unsettled.is_none()).find_map(|view| {
        let (seen, last_run) = (acted_on.groups.get(&view.name)?, stored.groups.get(&view.name)?.last_run);
        let what = format!(
            "{} is shown as confirmed at epoch {} and run {last_run}, and its hosts have seen epoch {} and run {}",
            view.name, view.epoch, seen.epoch, seen.last_run
        );
        (view.epoch < seen.epoch || last_run < seen.last_run).then(|| Violation::new("evidence", what))
    })
}
