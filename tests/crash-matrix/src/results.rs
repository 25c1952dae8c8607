//! The results file of the crash matrix: one line per finished test case, written immediately so that an interrupted
//! matrix run can resume. Only lines from the same git commit are reused.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::Path,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::cell::{CrashFreeBaselineRun, CrashTestCase, CrashTestVerdict};

/// One line of the crash matrix's results file: the result of either a baseline run or a crash test case.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum CrashTestResultRecord {
    Undisturbed { commit: String, runbook: String, undisturbed: CrashFreeBaselineRun },
    Cell { commit: String, cell: String, verdict: CrashTestVerdict },
}

/// A line of the results file, parsed only for its git commit. The commit is checked first, because the format of the
/// rest of the line may differ between commits.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum GitCommitOfTestResult {
    Undisturbed { commit: String },
    Cell { commit: String },
}

impl GitCommitOfTestResult {
    fn tag(&self) -> &str {
        match self {
            Self::Undisturbed { commit } | Self::Cell { commit } => commit,
        }
    }
}

/// The results of crash test cases and baseline runs, optionally saved to a file.
#[derive(Debug, Default)]
pub struct CrashTestResultStore {
    commit: String,
    file: Option<Mutex<File>>,
    baselines: BTreeMap<String, CrashFreeBaselineRun>,
    verdicts: BTreeMap<String, CrashTestVerdict>,
}

impl CrashTestResultStore {
    /// Opens the results file for appending. With `resume`, first loads this commit's baseline runs and the test cases
    /// that have passed or failed.
    pub fn open(path: Option<&Path>, commit: &str, resume: bool) -> Result<Self> {
        let mut results = Self { commit: commit.to_owned(), ..Self::default() };
        let Some(path) = path else { return Ok(results) };
        if resume && path.exists() {
            let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
            // Ignore a last line without a newline, because it was only partly written.
            for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
                let context = || format!("parse {}", path.display());
                let commit: GitCommitOfTestResult = serde_json::from_str(line).with_context(context)?;
                // Parse the whole line only if it is from this commit, because other commits may use a different
                // format.
                if commit.tag() == results.commit {
                    results.load_line(serde_json::from_str(line).with_context(context)?);
                }
            }
        }
        let file = OpenOptions::new().create(true).append(true).open(path);
        results.file = Some(Mutex::new(file.with_context(|| format!("open {}", path.display()))?));
        Ok(results)
    }

    fn load_line(&mut self, line: CrashTestResultRecord) {
        match line {
            CrashTestResultRecord::Undisturbed { runbook, undisturbed: baseline, .. } => {
                self.baselines.insert(runbook, baseline);
            }
            CrashTestResultRecord::Cell { cell, verdict, .. } => {
                // The last result for a test case wins, except that a test case that has failed once stays failed.
                if self.verdicts.get(&cell).is_none_or(|known| known.red.is_empty()) {
                    self.verdicts.remove(&cell);
                    if !verdict.should_retry() {
                        self.verdicts.insert(cell, verdict);
                    }
                }
            }
        }
    }

    pub fn baseline(&self, runbook: &str) -> Option<&CrashFreeBaselineRun> {
        self.baselines.get(runbook)
    }

    /// Returns the stored result of a crash test case, if it does not need to be run again.
    pub fn verdict(&self, cell: &CrashTestCase) -> Option<&CrashTestVerdict> {
        self.verdicts.get(&cell.id())
    }

    pub fn add_baseline(&self, runbook: &str, baseline: &CrashFreeBaselineRun) -> Result<()> {
        let (commit, runbook, baseline) = (self.commit.clone(), runbook.to_owned(), baseline.clone());
        self.add(&CrashTestResultRecord::Undisturbed { commit, runbook, undisturbed: baseline })
    }

    pub fn add_cell(&self, cell: &CrashTestCase, verdict: &CrashTestVerdict) -> Result<()> {
        self.add(&CrashTestResultRecord::Cell {
            commit: self.commit.clone(),
            cell: cell.id(),
            verdict: verdict.clone(),
        })
    }

    fn add(&self, line: &CrashTestResultRecord) -> Result<()> {
        let Some(file) = &self.file else { return Ok(()) };
        let line = serde_json::to_string(line).context("write a result")? + "\n";
        let mut file = file.lock().unwrap_or_else(PoisonError::into_inner);
        file.write_all(line.as_bytes()).context("write a result")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matrix;

    #[test]
    fn resumed_crash_matrix_reuses_conclusive_results_from_same_git_commit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("results");
        let cells = matrix::all();
        let green = CrashTestVerdict { struck: 3, ..CrashTestVerdict::default() };
        let wrong = CrashTestVerdict { red: vec!["it halts".to_owned()], ..CrashTestVerdict::default() };
        let missed = CrashTestVerdict {
            missed: vec!["nobody was killed at any step".to_owned()],
            ..CrashTestVerdict::default()
        };
        let one = CrashTestResultStore::open(Some(&path), "one", true).unwrap();
        let recorded =
            [(0, &green), (1, &missed), (2, &green), (2, &missed), (3, &missed), (3, &green), (4, &wrong), (4, &green)];
        recorded.into_iter().for_each(|(number, verdict)| one.add_cell(&cells[number], verdict).unwrap());
        drop(one);
        // Append a line from another commit that used a different result format.
        let foreign = "{\"cell\":{\"commit\":\"older\",\"cell\":\"x\",\"verdict\":{\"halts\":3}}}\n";
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(foreign.as_bytes()).unwrap();
        // Append a partial line, as left by a process that was killed while writing it.
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"cell\":{").unwrap();
        let known = |commit: &str, resume| {
            let results = CrashTestResultStore::open(Some(&path), commit, resume).unwrap();
            cells.iter().map(|cell| results.verdict(cell).map(CrashTestVerdict::is_green)).collect::<Vec<_>>()
        };
        let again = known("one", true);
        assert_eq!(again[..5], [Some(true), None, None, Some(true), Some(false)]);
        let nothing = vec![None; cells.len()];
        assert_eq!(again[5..], nothing[5..]);
        assert_eq!(known("another", true), nothing);
        assert_eq!(known("one", false), nothing);
    }
}
