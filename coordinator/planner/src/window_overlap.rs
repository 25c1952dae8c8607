//! Detects parallel steps whose maintenance windows never overlap. Parallel steps start together, so they wait until
//! all their windows are open.
//!
//! This is only a warning: the run waits, and an operator can override the windows at any time.

use std::collections::BTreeSet;

use baton_model::{
    outcome::Fault,
    plan::{PlanStep, StepCondition, StepMaintenanceWindow},
};

/// Returns a warning if these parallel steps can never start without an override.
pub fn check_window_overlap(steps: &[PlanStep]) -> Option<Fault> {
    let unconditional = steps.iter().filter(|step| step.condition == StepCondition::Always);
    let windows: Vec<&StepMaintenanceWindow> = unconditional.filter_map(|step| step.window.as_ref()).collect();
    let mut moments = windows.iter().flat_map(|window| &window.openings).map(|opening| opening.opens);
    if windows.len() < 2 || moments.any(|at| windows.iter().all(|candidate| candidate.is_open(at))) {
        return None;
    }
    let names: BTreeSet<&str> = windows.iter().map(|window| window.name.as_str()).collect();
    let names: Vec<&str> = names.into_iter().collect();
    let ids: Vec<&str> = steps.iter().map(|step| step.id.0.as_str()).collect();
    let message = format!(
        "steps {} run in parallel, but their maintenance windows ({}) never overlap: the run will wait \
         until an operator overrides them.",
        ids.join(", "),
        names.join(", ")
    );
    let remedy =
        "Use the same window for these steps, run them sequentially, or start the run with --override window=REASON.";
    Some(Fault::new(btn::DISJOINT_WINDOWS, message, remedy))
}
