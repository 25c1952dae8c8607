//! Mutation tests, which check that the test suite can detect bugs. Each patch in `mutations/` injects one bug into
//! Baton, and its first line says what must detect it: a simulation seed, or a unit test.
//!
//! All patches are applied to one copy of the source tree, so a single build suffices and Baton itself contains none of
//! this code. An environment variable enables one bug at a time.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result, bail};
use baton_test_kit::repository;

use self::{seeds::SeedSearch, tree::MutatedTree, unit_test::UnitTest};
use crate::driver::SimulationRunner;

mod seeds;
mod tree;
mod unit_test;

/// The environment variable that holds the number of the enabled mutation.
const SWITCH: &str = "SIM_MUTATION";
/// The value of the `SIM_MUTATION` environment variable that disables all injected bugs.
const NO_MUTATION: &str = "none";

/// An injected bug, as described by its patch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InjectedBug {
    number: String,
    name: String,
    detector: BugDetector,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum BugDetector {
    Seeds(SeedSearch),
    Test(UnitTest),
}

/// The result of trying to detect one injected bug.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MutationTestResult {
    pub number: String,
    pub name: String,
    /// Describes the seed or the test that detected the bug, if any did.
    pub detected_by: Option<String>,
}

/// Returns all patches, sorted by number.
pub fn patches() -> Result<Vec<PathBuf>> {
    let directory = repository::path("tests/simulation/mutations");
    let entries = fs::read_dir(&directory).with_context(|| format!("list {}", directory.display()))?;
    let mut patches: Vec<PathBuf> = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    patches.retain(|path| path.extension().is_some_and(|extension| extension == "patch"));
    patches.sort();
    Ok(patches)
}

/// Tries to detect each injected bug, with its unit test or with up to `within` seeds, starting at `from`. `only` lists
/// the numbers of the bugs to test. If it is empty, all bugs are tested.
pub fn run_mutations(
    driver: &SimulationRunner,
    from: u64,
    within: u64,
    only: &[String],
) -> Result<Vec<MutationTestResult>> {
    let patches = patches()?;
    let bugs = patches.iter().map(|patch| InjectedBug::from_patch(patch)).collect::<Result<Vec<_>>>()?;
    if let Some(unknown) = only.iter().find(|number| bugs.iter().all(|bug| bug.number != **number)) {
        bail!("there is no mutation {unknown}; see tests/simulation/mutations");
    }
    let packages: BTreeSet<&str> = bugs.iter().filter_map(InjectedBug::test_package).collect();
    let tree = MutatedTree::create(&patches)?;

    let mut simulation: Option<PathBuf> = None;
    let mut all = Vec::new();
    for InjectedBug { number, name, detector } in
        bugs.iter().filter(|bug| only.is_empty() || only.contains(&bug.number))
    {
        let detected_by = match detector {
            BugDetector::Test(test) => test.detect(&tree, &packages, number)?,
            BugDetector::Seeds(search) => {
                let program = simulation.take().map_or_else(|| prepare_simulation(&tree, driver.jobs), Ok)?;
                let enabled = seeds::mutated_driver(simulation.insert(program), driver.jobs, number)?;
                search.detect(&enabled, from, within, &format!("{number} {name}"))?
            }
        };
        let found = MutationTestResult { number: number.clone(), name: name.clone(), detected_by };
        eprintln!("{}", found.summary());
        all.push(found);
    }
    Ok(all)
}

/// Builds the mutated simulation, and checks that it passes with all injected bugs disabled.
fn prepare_simulation(tree: &MutatedTree, jobs: usize) -> Result<PathBuf> {
    let program = tree.build_simulation()?;
    seeds::check_baseline(&program, jobs)?;
    Ok(program)
}

impl InjectedBug {
    fn from_patch(patch: &Path) -> Result<Self> {
        let stem = patch.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let (number, name) = stem.split_once('-').context("patch file names must have the form NUMBER-NAME.patch")?;
        let text = fs::read_to_string(patch).with_context(|| format!("read {}", patch.display()))?;

        let mut lines = text.lines();
        let detector = match lines.next().and_then(|line| line.split_once(": ")) {
            Some(("Breaks", invariants)) => SeedSearch::parse(invariants, lines.next()).map(BugDetector::Seeds),
            Some(("Test", test)) => UnitTest::parse(test).map(BugDetector::Test),
            _ => bail!("the first line of {stem} must be \"Breaks: INVARIANT, INVARIANT\" or \"Test: PACKAGE TEST\""),
        };
        let detector = detector.with_context(|| format!("read the header of patch {stem}"))?;
        Ok(Self { number: number.to_owned(), name: name.replace('-', " "), detector })
    }

    fn test_package(&self) -> Option<&str> {
        match &self.detector {
            BugDetector::Test(test) => Some(&test.package),
            BugDetector::Seeds(_) => None,
        }
    }
}

impl MutationTestResult {
    pub fn summary(&self) -> String {
        format!("{} {}: {}", self.number, self.name, self.detected_by.as_deref().unwrap_or("NOT FOUND"))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn all_mutation_patches_apply_cleanly() {
        let patches = patches().expect("the mutation patches can be listed");
        assert!(patches.len() >= 60, "{} patches", patches.len());
        // Only within one file does git check each patch against the result of the earlier ones.
        let all = tempfile::NamedTempFile::new().expect("a file");
        let texts: Vec<String> = patches.iter().map(|patch| fs::read_to_string(patch).expect("a patch")).collect();
        fs::write(&all, texts.concat()).expect("written");
        let mut command = Command::new("git");
        command.args(["apply", "--check"]).arg(all.path()).current_dir(repository::root());
        tree::run(&mut command).expect("regenerate the patch that no longer applies");
    }

    #[test]
    fn all_mutation_patches_name_known_invariants_or_a_test() {
        for patch in patches().expect("the mutation patches can be listed") {
            InjectedBug::from_patch(&patch).expect("the first line names known invariants or a test");
        }
    }
}
