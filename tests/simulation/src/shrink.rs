//! Reduces a failing simulation plan to as few events as possible that still violate the same invariant.

use crate::{driver::SimulationRunner, plan::SimulationPlan, simulator::TICK_MS, verdict::SimulationFailure};

/// Maximum number of simulations to run while shrinking.
const TRIES_MAX: u32 = 200;

/// Returns the failure with the smallest plan found.
pub fn shrink(driver: &SimulationRunner, failure: &SimulationFailure) -> SimulationFailure {
    let mut best = failure.clone();
    let mut tries = 0;
    let mut attempt = |best: &mut SimulationFailure, plan: SimulationPlan| -> bool {
        tries += 1;
        let verdict = driver.run_plan(&plan);
        match verdict.failure.filter(|found| found.invariant == best.invariant) {
            Some(found) => {
                *best = found;
                true
            }
            None => false,
        }
    };
    // Drop the events that come after the failure, because they cannot have caused it. This does not help with a
    // runbook run that never finishes, because that failure is detected only after the last event.
    let last = ((failure.at - failure.begun) * 1_000.0) as u64 / TICK_MS + 1;
    let mut early = failure.plan.clone();
    early.events.retain(|event| event.tick <= last);
    if early != failure.plan {
        attempt(&mut best, early);
    }
    let mut size = best.plan.events.len().div_ceil(2).max(1);
    let mut budget = TRIES_MAX;
    loop {
        let mut at = 0;
        let mut smaller = false;
        while at < best.plan.events.len() && budget > 0 {
            budget -= 1;
            let mut plan = best.plan.clone();
            let end = (at + size).min(plan.events.len());
            plan.events.drain(at..end);
            if attempt(&mut best, plan) {
                smaller = true;
            } else {
                at += size;
            }
        }
        if budget == 0 || size == 1 && !smaller {
            return best;
        }
        size = size.div_ceil(2).max(1);
    }
}
