//! The results file of the crash matrix: one line per finished test case, written immediately so that an interrupted
//! matrix run can resume. Only lines from the same build of the programs are reused.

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
    Undisturbed { build: String, runbook: String, undisturbed: CrashFreeBaselineRun },
    Cell { build: String, cell: String, verdict: CrashTestVerdict },
}

/// The results of crash test cases and baseline runs, optionally saved to a file.
#[derive(Debug, Default)]
pub struct CrashTestResultStore {
    build: String,
    file: Option<Mutex<File>>,
    baselines: BTreeMap<String, CrashFreeBaselineRun>,
    verdicts: BTreeMap<String, CrashTestVerdict>,
}

impl CrashTestResultStore {
    /// Opens the results file for appending. With `resume`, first loads this build's baseline runs and the test cases
    /// that have passed.
    pub fn open(path: Option<&Path>, build: &str, resume: bool) -> Result<Self> {
        let mut results = Self { build: build.to_owned(), ..Self::default() };
        let Some(path) = path else { return Ok(results) };
        let file = OpenOptions::new().create(true).append(true).open(path);
        let mut file = file.with_context(|| format!("open {}", path.display()))?;
        let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
        // An interrupted run may have written only a part of its last line.
        if bytes.last().is_some_and(|last| *last != b'\n') {
            writeln!(file).with_context(|| format!("write {}", path.display()))?;
        }
        results.file = Some(Mutex::new(file));

        if resume {
            // A line that cannot be parsed is incomplete, or has the format of another build.
            for line in bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok()) {
                results.load_line(line);
            }
        }
        results.verdicts.retain(|_, verdict| verdict.is_green());
        Ok(results)
    }

    fn load_line(&mut self, line: CrashTestResultRecord) {
        match line {
            CrashTestResultRecord::Undisturbed { build, runbook, undisturbed: baseline } if build == self.build => {
                self.baselines.insert(runbook, baseline);
            }
            CrashTestResultRecord::Cell { build, cell, verdict } if build == self.build => {
                self.verdicts.insert(cell, verdict);
            }
            CrashTestResultRecord::Undisturbed { .. } | CrashTestResultRecord::Cell { .. } => {}
        }
    }

    pub fn baseline(&self, runbook: &str) -> Option<&CrashFreeBaselineRun> {
        self.baselines.get(runbook)
    }

    /// Returns the latest stored result of a crash test case, if it passed.
    pub fn verdict(&self, cell: &CrashTestCase) -> Option<&CrashTestVerdict> {
        self.verdicts.get(&cell.id())
    }

    pub fn add_baseline(&self, runbook: &str, baseline: &CrashFreeBaselineRun) -> Result<()> {
        let (build, runbook, baseline) = (self.build.clone(), runbook.to_owned(), baseline.clone());
        self.add(&CrashTestResultRecord::Undisturbed { build, runbook, undisturbed: baseline })
    }

    pub fn add_cell(&self, cell: &CrashTestCase, verdict: &CrashTestVerdict) -> Result<()> {
        self.add(&CrashTestResultRecord::Cell { build: self.build.clone(), cell: cell.id(), verdict: verdict.clone() })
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
    fn resumed_crash_matrix_reuses_only_passes_of_same_build() {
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
        let recorded = [(0, &green), (1, &missed), (2, &green), (2, &missed), (3, &wrong), (4, &wrong)];
        recorded.into_iter().for_each(|(number, verdict)| one.add_cell(&cells[number], verdict).unwrap());
        drop(one);
        // Append a line from another build that used a different result format.
        let foreign = "{\"cell\":{\"build\":\"older\",\"cell\":\"x\",\"verdict\":{\"halts\":3}}}\n";
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(foreign.as_bytes()).unwrap();
        // Append a partial line, as left by a process that was killed while writing it.
        fs::OpenOptions::new().append(true).open(&path).unwrap().write_all(b"{\"cell\":{").unwrap();
        CrashTestResultStore::open(Some(&path), "one", true).unwrap().add_cell(&cells[3], &green).unwrap();
        let known = |build: &str, resume| {
            let results = CrashTestResultStore::open(Some(&path), build, resume).unwrap();
            cells.iter().map(|cell| results.verdict(cell).map(CrashTestVerdict::is_green)).collect::<Vec<_>>()
        };
        let again = known("one", true);
        assert_eq!(again[..5], [Some(true), None, None, Some(true), None]);
        let nothing = vec![None; cells.len()];
        assert_eq!(again[5..], nothing[5..]);
        assert_eq!(known("another", true), nothing);
        assert_eq!(known("one", false), nothing);
    }
}
