//! Mutation tests, which check that the simulation's invariants can detect bugs. Each patch in `mutations/` injects one
//! bug into Baton, and at least one simulation seed must detect it.
//!
//! All patches are applied to one copy of the source tree, so a single build suffices and Baton itself contains none of
//! this code. An environment variable enables one bug at a time. The engine's internal invariant checks are disabled
//! during these tests.
//!
//! The first line of a patch lists the invariants that the bug should violate. The bug counts as detected only if one
//! of those is violated. Otherwise a binary that fails to start would appear to detect every bug.

use std::{
    collections::BTreeSet,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};
use baton_test_kit::repository;

use crate::{
    driver::SimulationRunner,
    invariant::INVARIANT_NAMES,
    plan::{outage, sequence, site},
    verdict::SimulationFailure,
};

/// The environment variable that holds the number of the enabled mutation.
const SWITCH: &str = "SIM_MUTATION";
/// The value of the `SIM_MUTATION` environment variable that disables all injected bugs.
const NO_MUTATION: &str = "none";
/// The number of seeds that are first run with all injected bugs disabled. They must all pass, to show that later
/// failures are caused by the injected bugs.
const CONTROL_SEEDS: u64 = 20;
/// The prefix of a mutation patch's first line, which lists the invariants that the bug should violate.
const BREAKS: &str = "Breaks: ";
/// A mutation patch has this as its second line if its bug needs a sequence of disaster recovery operations to show.
/// Only the seeds that simulate such sequences can detect it.
const IN_SEQUENCES: &str = "Seeds: sequences";
/// The second line of a patch whose bug shows only in a site move.
const IN_SITES: &str = "Seeds: sites";
const IN_OUTAGES: &str = "Seeds: outages";

/// An injected bug, as described by its patch.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InjectedBug {
    number: String,
    name: String,
    /// The invariants that this bug should violate. A violation of any of them detects the bug.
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

/// The result of searching for a simulation seed that detects one injected bug.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MutationTestResult {
    pub number: String,
    pub name: String,
    /// The seed that detected the bug, the number of seeds tried, and the violated invariant. `None` if no seed
    /// detected the bug.
    pub detected_by: Option<(u64, u64, String)>,
}

/// The repository that this program was built from.
/// Returns all patches, sorted by number.
pub fn patches() -> Result<Vec<PathBuf>> {
    let directory = repository::path("tests/simulation/mutations");
    let entries = fs::read_dir(&directory).with_context(|| format!("list {}", directory.display()))?;
    let mut patches: Vec<PathBuf> = entries.map(|entry| entry.map(|entry| entry.path())).collect::<Result<_, _>>()?;
    patches.retain(|path| path.extension().is_some_and(|extension| extension == "patch"));
    patches.sort();
    Ok(patches)
}

/// Builds the binary with the injected bugs, and tries to detect each bug with up to `within` seeds, starting at
/// `from`. `only` lists the numbers of the bugs to test. If it is empty, all bugs are tested.
pub fn run_mutations(
    driver: &SimulationRunner,
    from: u64,
    within: u64,
    only: &[String],
) -> Result<Vec<MutationTestResult>> {
    let bugs = patches()?.iter().map(|patch| InjectedBug::from_patch(patch)).collect::<Result<Vec<_>>>()?;
    let program = build()?;
    check_baseline(&mutated_driver(&program, driver.jobs, NO_MUTATION)?)?;
    let mut all = Vec::new();
    for bug in bugs {
        if !only.is_empty() && !only.contains(&bug.number) {
            continue;
        }
        let from = from + bug.first_seed;
        let by = find_detecting_seed(&mutated_driver(&program, driver.jobs, &bug.number)?, from, within, &bug)?;
        let found = MutationTestResult { number: bug.number, name: bug.name, detected_by: by };
        eprintln!("{}", found.summary());
        all.push(found);
    }
    Ok(all)
}

/// Creates a driver that runs the mutated binary with one mutation enabled.
fn mutated_driver(program: &Path, jobs: usize, enabled: &str) -> Result<SimulationRunner> {
    let mut driver = SimulationRunner::new(Some(program.to_owned()), Some(jobs))?;
    driver.fail_fast = true;
    driver.prints_progress = false;
    driver.environment = vec![(SWITCH.to_owned(), enabled.to_owned())];
    driver.arguments = vec!["--ground-alone".to_owned()];
    Ok(driver)
}

fn check_baseline(baseline: &SimulationRunner) -> Result<()> {
    let summary = baseline.seeds(1, CONTROL_SEEDS)?;
    let Some(verdict) = summary.failed.first() else { return Ok(()) };
    let description = verdict.failure.as_ref().map_or_else(String::new, format_failure);
    bail!("seed {} fails with all mutations disabled, so the results would be meaningless: {description}", verdict.seed)
}

/// Returns the first seed that detects the bug, the number of seeds tried and the violated invariant.
fn find_detecting_seed(
    enabled: &SimulationRunner,
    from: u64,
    within: u64,
    bug: &InjectedBug,
) -> Result<Option<(u64, u64, String)>> {
    let (mut next, end) = (from, from + within);
    while next < end {
        // Run the remaining seeds until one fails. The seeds that were run are consecutive, so the next iteration can
        // continue after the last of them.
        let summary = enabled.seeds(next, end - next)?;
        next += summary.seeds;
        // Examine the failures in seed order, so that the result does not depend on the number of parallel jobs.
        for verdict in &summary.failed {
            let Some(failure) = &verdict.failure else { continue };
            let (InjectedBug { number, name, .. }, seed, description) = (bug, verdict.seed, format_failure(failure));
            match bug.classify(&failure.invariant) {
                MutationDetectionOutcome::Detected => return Ok(Some((seed, seed - from + 1, description))),
                MutationDetectionOutcome::OtherInvariant => {
                    eprintln!("{number} {name}: seed {seed} violates a different invariant, {description}")
                }
                MutationDetectionOutcome::Inconclusive => {
                    bail!("{number} {name}: seed {seed} failed for an unrelated reason, {description}")
                }
            }
        }
    }
    Ok(None)
}

fn format_failure(failure: &SimulationFailure) -> String {
    format!("{}: {}", failure.invariant, failure.what)
}

impl InjectedBug {
    fn from_patch(patch: &Path) -> Result<Self> {
        let stem = patch.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
        let (number, name) = stem.split_once('-').context("patch file names must have the form NUMBER-NAME.patch")?;
        let text = fs::read_to_string(patch).with_context(|| format!("read {}", patch.display()))?;
        let breaks = text.lines().next().and_then(|line| line.strip_prefix(BREAKS));
        let breaks =
            breaks.with_context(|| format!("the first line of {stem} must be {BREAKS}INVARIANT, INVARIANT"))?;
        let breaks: Vec<String> = breaks.split(", ").map(str::to_owned).collect();
        if let Some(unknown) = breaks.iter().find(|expected| !INVARIANT_NAMES.contains(&expected.as_str())) {
            bail!("patch {stem} names unknown invariant {unknown:?}; known invariants: {}", INVARIANT_NAMES.join(", "));
        }
        let first_seed = match text.lines().nth(1) {
            Some(IN_SEQUENCES) => sequence::FIRST_SEED,
            Some(IN_SITES) => site::FIRST_SEED,
            Some(IN_OUTAGES) => outage::FIRST_SEED,
            _ => 0,
        };
        Ok(Self { number: number.to_owned(), name: name.replace('-', " "), breaks, first_seed })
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

impl MutationTestResult {
    pub fn summary(&self) -> String {
        let Self { number, name, detected_by: by } = self;
        match by {
            Some((seed, tried, violation)) => format!("{number} {name}: seed {seed} ({tried} tried), {violation}"),
            None => format!("{number} {name}: NOT FOUND"),
        }
    }
}

/// Builds the mutated copy of the tree inside cargo's target directory. Only changed files are written, to keep
/// rebuilds fast.
fn build() -> Result<PathBuf> {
    let program = env::current_exe().context("find this program")?;
    let target = program.parent().and_then(Path::parent).context("find cargo's target directory")?.to_owned();
    let (staging, tree) = (target.join("mutations/staging"), target.join("mutations/tree"));
    if staging.exists() {
        fs::remove_dir_all(&staging).context("remove an older copy")?;
    }
    let files = copy(&staging)?;
    for patch in patches()? {
        // The copied source tree is not a git repository, so stop git from finding the enclosing one.
        run(Command::new("git")
            .args(["apply"])
            .arg(&patch)
            .current_dir(&staging)
            .env("GIT_CEILING_DIRECTORIES", &target))
        .with_context(|| format!("patch {} no longer applies: regenerate it", patch.display()))?;
    }
    rename_version(&staging.join("Cargo.toml"))?;
    for file in &files {
        let (from, to) = (staging.join(file), tree.join(file));
        let text = fs::read(&from).with_context(|| format!("read {}", from.display()))?;
        if fs::read(&to).is_ok_and(|old| old == text) {
            continue;
        }
        fs::create_dir_all(to.parent().context("the file has no parent directory")?)
            .context("create a directory in the copy")?;
        fs::write(&to, text).with_context(|| format!("write {}", to.display()))?;
    }
    let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    run(Command::new(cargo)
        .args([
            "build",
            "--quiet",
            "--profile",
            "simulation",
            "--workspace",
            "--bin",
            "baton-simulation",
            "--target-dir",
        ])
        .arg(&target)
        .current_dir(&tree))
    .context("build the mutated tree")?;
    // Copy the binary, because the next regular build overwrites it.
    let mutated = target.join("mutations/baton-simulation");
    fs::copy(target.join("simulation/baton-simulation"), &mutated).context("copy the mutated binary")?;
    Ok(mutated)
}

/// Gives the mutated packages a different version number. Cargo identifies packages by workspace path and version, so
/// they would otherwise collide with the real packages in the shared target directory.
fn rename_version(manifest: &Path) -> Result<()> {
    let text = fs::read_to_string(manifest).with_context(|| format!("read {}", manifest.display()))?;
    let line = |version: &str| format!("\nversion = \"{version}\"\n");
    let (real, mutated) = (env!("CARGO_PKG_VERSION"), concat!(env!("CARGO_PKG_VERSION"), "-mutated"));
    if text.matches(&line(real)).count() != 1 {
        bail!("{} must contain version {real} exactly once", manifest.display());
    }
    fs::write(manifest, text.replace(&line(real), &line(mutated)))
        .with_context(|| format!("write {}", manifest.display()))
}

fn copy(to: &Path) -> Result<BTreeSet<PathBuf>> {
    let listed = Command::new("git")
        .args(["ls-files", "-z", "-co", "--exclude-standard"])
        .current_dir(repository::root())
        .output();
    let listed = listed.context("list the repository's files")?;
    if !listed.status.success() {
        bail!("list the repository's files: {}", String::from_utf8_lossy(&listed.stderr));
    }
    let names = listed.stdout.split(|byte| *byte == 0).filter(|name| !name.is_empty());
    let mut files = BTreeSet::new();
    for name in names {
        let file = PathBuf::from(String::from_utf8_lossy(name).into_owned());
        let from = repository::path(&file);
        // Skip uncommitted deletions and symlinks to directories. Cargo would add a copy of its configuration to the
        // original's, and rebuild every dependency for the doubled flags.
        if !from.is_file() || file.starts_with(".cargo") {
            continue;
        }
        let to = to.join(&file);
        fs::create_dir_all(to.parent().context("the file has no parent directory")?)
            .context("create a directory in the copy")?;
        fs::copy(&from, &to).with_context(|| format!("copy {}", from.display()))?;
        files.insert(file);
    }
    Ok(files)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("start {:?}", command.get_program()))?;
    if !output.status.success() {
        bail!("{:?}: {}", command.get_program(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_mutation_patches_apply_cleanly() {
        let patches = patches().expect("the mutation patches can be listed");
        assert_eq!(patches.len(), 21);
        // Only within one file does git check each patch against the result of the earlier ones.
        let all = tempfile::NamedTempFile::new().expect("a file");
        let texts: Vec<String> = patches.iter().map(|patch| fs::read_to_string(patch).expect("a patch")).collect();
        fs::write(&all, texts.concat()).expect("written");
        let mut command = Command::new("git");
        command.args(["apply", "--check"]).arg(all.path()).current_dir(repository::root());
        run(&mut command).expect("regenerate the patch that no longer applies");
    }

    #[test]
    fn all_mutation_patches_name_known_invariants() {
        for patch in patches().expect("the mutation patches can be listed") {
            InjectedBug::from_patch(&patch).expect("the first line names known invariants");
        }
    }

    fn bug() -> InjectedBug {
        InjectedBug {
            number: "00".to_owned(),
            name: "a bug".to_owned(),
            breaks: vec!["truth".to_owned()],
            first_seed: 0,
        }
    }

    #[test]
    fn injected_bug_counts_as_detected_only_if_expected_invariant_fails() {
        assert_eq!(bug().classify("truth"), MutationDetectionOutcome::Detected);
        assert_eq!(bug().classify("once"), MutationDetectionOutcome::OtherInvariant);
        for broken in ["simulation", "no spin", "no panic", "no end", "setup", "engine: order"] {
            assert_eq!(bug().classify(broken), MutationDetectionOutcome::Inconclusive, "{broken}");
        }
    }

    #[test]
    fn simulation_startup_failure_does_not_count_as_mutation_detection() {
        for program in ["/bin/false", "/there/is/none"] {
            let driver =
                mutated_driver(Path::new(program), 2, "00").expect("creating a runner does not start the program");
            let search_error = find_detecting_seed(&driver, 1, 5, &bug()).expect_err("no simulation completed");
            assert!(search_error.to_string().contains("seed 1 failed for an unrelated reason"), "{search_error:#}");
            let baseline_error = check_baseline(&driver).expect_err("no simulation completed");
            assert!(baseline_error.to_string().contains("with all mutations disabled"), "{baseline_error:#}");
        }
    }
}
