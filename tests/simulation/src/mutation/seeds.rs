//! Searches for a simulation seed that detects an injected bug. The engine's internal invariant checks are disabled.
//!
//! The bug counts as detected only if it violates an invariant that its patch lists. Otherwise a binary that fails to
//! start would appear to detect every bug.

use std::path::Path;

use anyhow::{Result, bail};

use super::{NO_MUTATION, SWITCH};
use crate::{
    driver::SimulationRunner,
    invariant::INVARIANT_NAMES,
    plan::{outage, sequence, site},
    verdict::SimulationFailure,
};

/// The number of seeds that are first run with all injected bugs disabled. They must all pass, to show that later
/// failures are caused by the injected bugs.
const CONTROL_SEEDS: u64 = 20;
/// A mutation patch has this as its second line if its bug needs a sequence of disaster recovery operations to show.
/// Only the seeds that simulate such sequences can detect it.
const IN_SEQUENCES: &str = "Seeds: sequences";
/// The second line of a patch whose bug shows only in a site move.
const IN_SITES: &str = "Seeds: sites";
const IN_OUTAGES: &str = "Seeds: outages";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SeedSearch {
    /// The invariants that the bug should violate. A violation of any of them detects the bug.
    breaks: Vec<String>,
    /// The start of the seed range that can detect the bug.
    first_seed: u64,
}

/// Says whether a failed simulation counts as detecting the injected bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MutationDetectionOutcome {
    Detected,
    /// An invariant was violated, but not one that the injected bug is expected to violate.
    OtherInvariant,
    /// The simulation failed without violating an invariant.
    Inconclusive,
}

/// Creates a driver that runs the mutated binary with one mutation enabled.
pub(super) fn mutated_driver(program: &Path, jobs: usize, enabled: &str) -> Result<SimulationRunner> {
    let mut driver = SimulationRunner::new(Some(program.to_owned()), Some(jobs))?;
    driver.fail_fast = true;
    driver.prints_progress = false;
    driver.environment = vec![(SWITCH.to_owned(), enabled.to_owned())];
    driver.arguments = vec!["--ground-alone".to_owned()];
    Ok(driver)
}

pub(super) fn check_baseline(program: &Path, jobs: usize) -> Result<()> {
    let summary = mutated_driver(program, jobs, NO_MUTATION)?.seeds(1, CONTROL_SEEDS)?;
    let Some(verdict) = summary.failed.first() else { return Ok(()) };
    let description = verdict.failure.as_ref().map_or_else(String::new, format_failure);
    bail!("seed {} fails with all mutations disabled, so the results would be meaningless: {description}", verdict.seed)
}

fn format_failure(failure: &SimulationFailure) -> String {
    format!("{}: {}", failure.invariant, failure.what)
}

impl SeedSearch {
    /// `breaks` lists the invariants, and `seeds` is the patch's second line.
    pub(super) fn parse(breaks: &str, seeds: Option<&str>) -> Result<Self> {
        let breaks: Vec<String> = breaks.split(", ").map(str::to_owned).collect();
        if let Some(unknown) = breaks.iter().find(|expected| !INVARIANT_NAMES.contains(&expected.as_str())) {
            bail!("unknown invariant {unknown:?}; known invariants: {}", INVARIANT_NAMES.join(", "));
        }
        let first_seed = match seeds {
            Some(IN_SEQUENCES) => sequence::FIRST_SEED,
            Some(IN_SITES) => site::FIRST_SEED,
            Some(IN_OUTAGES) => outage::FIRST_SEED,
            _ => 0,
        };
        Ok(Self { breaks, first_seed })
    }

    /// Describes the first seed that detects the bug: its number, the number of seeds tried and the violated invariant.
    pub(super) fn detect(
        &self,
        enabled: &SimulationRunner,
        from: u64,
        within: u64,
        bug: &str,
    ) -> Result<Option<String>> {
        let from = from + self.first_seed;
        let (mut next, end) = (from, from + within);
        while next < end {
            // Run the remaining seeds until one fails. The seeds that were run are consecutive, so the next iteration can
            // continue after the last of them.
            let summary = enabled.seeds(next, end - next)?;
            next += summary.seeds;
            // Examine the failures in seed order, so that the result does not depend on the number of parallel jobs.
            for verdict in &summary.failed {
                let Some(failure) = &verdict.failure else { continue };
                let (seed, description) = (verdict.seed, format_failure(failure));
                match self.classify(&failure.invariant) {
                    MutationDetectionOutcome::Detected => {
                        return Ok(Some(format!("seed {seed} ({} tried), {description}", seed - from + 1)));
                    }
                    MutationDetectionOutcome::OtherInvariant => {
                        eprintln!("{bug}: seed {seed} violates a different invariant, {description}")
                    }
                    MutationDetectionOutcome::Inconclusive => {
                        bail!("{bug}: seed {seed} failed for an unrelated reason, {description}")
                    }
                }
            }
        }
        Ok(None)
    }

    fn classify(&self, invariant: &str) -> MutationDetectionOutcome {
        if self.breaks.iter().any(|name| name == invariant) {
            MutationDetectionOutcome::Detected
        } else if INVARIANT_NAMES.contains(&invariant) {
            MutationDetectionOutcome::OtherInvariant
        } else {
            MutationDetectionOutcome::Inconclusive
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search() -> SeedSearch {
        SeedSearch { breaks: vec!["truth".to_owned()], first_seed: 0 }
    }

    #[test]
    fn injected_bug_counts_as_detected_only_if_expected_invariant_fails() {
        assert_eq!(search().classify("truth"), MutationDetectionOutcome::Detected);
        assert_eq!(search().classify("once"), MutationDetectionOutcome::OtherInvariant);
        for broken in ["simulation", "no spin", "no panic", "no end", "setup", "engine: order"] {
            assert_eq!(search().classify(broken), MutationDetectionOutcome::Inconclusive, "{broken}");
        }
    }

    #[test]
    fn simulation_startup_failure_does_not_count_as_mutation_detection() {
        for program in ["/bin/false", "/there/is/none"] {
            let driver =
                mutated_driver(Path::new(program), 2, "00").expect("creating a runner does not start the program");
            let search_error = search().detect(&driver, 1, 5, "00 a bug").expect_err("no simulation completed");
            assert!(search_error.to_string().contains("seed 1 failed for an unrelated reason"), "{search_error:#}");
            let baseline_error = check_baseline(Path::new(program), 2).expect_err("no simulation completed");
            assert!(baseline_error.to_string().contains("with all mutations disabled"), "{baseline_error:#}");
        }
    }
}
