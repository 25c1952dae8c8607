//! Executes crash tests concurrently. Runs that share a test environment form a series. Each series has its own thread
//! and runtime, because the environment is built and queried with blocking calls.
//!
//! A failure affects only its own run. All other runs still execute.

use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use anyhow::{Context as _, Result, anyhow};
use tokio::runtime::Runtime;

use crate::{
    cell::{CrashFreeBaselineRun, CrashTestCase, CrashTestVerdict},
    concurrency::TestEnvironmentLimiter,
    environment::CrashTestEnvironment,
    execution::{self, CompletedRunWithEnvironment},
    procedure::{CrashTestBinaries, ShippedRunbook},
    progress::CrashMatrixProgress,
    results::CrashTestResultStore,
    series::{self, CrashTestRun},
    table::{CrashTestResultRow, RED},
};

/// The settings of one invocation of the matrix.
#[derive(Debug, Clone, Copy)]
pub struct CrashMatrixOptions<'a> {
    /// The directory for the logs of attempts that did not pass.
    pub logs: Option<&'a Path>,
    /// How often a test case may be attempted if its kills are mistimed.
    pub max_attempts: usize,
    /// No test case starts after this time.
    pub deadline: Option<Instant>,
}

impl CrashMatrixOptions<'_> {
    fn is_past_deadline(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() >= deadline)
    }
}

/// A worker's unit of work: a series of runs that execute one after another, in one test environment where possible.
enum CrashTestWorkItem {
    /// Runs without faults, which crash tests are compared with. They are queued before the crash tests of the same
    /// runbooks.
    Baselines(Vec<ShippedRunbook>),
    CrashRuns(Vec<CrashTestRun>),
}

/// The results of the runs without faults. Each crash test waits here for its runbook's result, and then compares the
/// final states.
#[derive(Default)]
struct BaselineRunStore {
    known: Mutex<BTreeMap<ShippedRunbook, Result<CrashFreeBaselineRun, String>>>,
    updated: Condvar,
}

impl BaselineRunStore {
    fn put(&self, runbook: ShippedRunbook, baseline: Result<CrashFreeBaselineRun, String>) {
        lock(&self.known).insert(runbook, baseline);
        self.updated.notify_all();
    }

    /// Waits for the result of the runbook's fault-free (baseline) run. This cannot deadlock. Baseline runs are queued
    /// before the crash tests that need them, so another worker has already started this one.
    fn wait(&self, runbook: &ShippedRunbook) -> Result<CrashFreeBaselineRun> {
        let known = self.updated.wait_while(lock(&self.known), |known| !known.contains_key(runbook));
        let known = known.unwrap_or_else(PoisonError::into_inner);
        known[runbook].clone().map_err(|error| baseline_error(&error))
    }

    /// Returns the error if the baseline run is already known to have failed.
    fn failure(&self, runbook: &ShippedRunbook) -> Option<anyhow::Error> {
        lock(&self.known).get(runbook)?.as_ref().err().map(|error| baseline_error(error))
    }
}

fn baseline_error(error: &str) -> anyhow::Error {
    anyhow!("the baseline run failed: {error}")
}

/// The state shared by all worker threads that execute crash tests.
struct CrashTestWorkerContext<'a> {
    programs: &'a CrashTestBinaries,
    results: &'a CrashTestResultStore,
    options: CrashMatrixOptions<'a>,
    report: &'a (dyn Fn(&str) + Sync),
    begun: Instant,
    baselines: BaselineRunStore,
    progress: Mutex<CrashMatrixProgress>,
    rows: Mutex<BTreeMap<CrashTestCase, CrashTestResultRow>>,
    /// The first error from saving a result.
    failed: Mutex<Option<anyhow::Error>>,
}

/// Runs all crash test cases, and calls `report` as each finishes. Returns the result rows in the order of the test
/// cases. A test case that has not started by the deadline has no row.
pub fn run(
    cells: &[CrashTestCase],
    limiter: &TestEnvironmentLimiter,
    programs: &CrashTestBinaries,
    results: &CrashTestResultStore,
    options: CrashMatrixOptions<'_>,
    report: impl Fn(&str) + Sync,
) -> Result<Vec<CrashTestResultRow>> {
    let has_passed =
        |cell: &CrashTestCase| results.verdict(cell).is_some_and(|verdict| verdict.tries <= options.max_attempts);
    let is_open = |cell: &&CrashTestCase| cell.no_victim_reason().is_none() && !has_passed(cell);
    let open: Vec<CrashTestCase> = cells.iter().filter(is_open).copied().collect();
    let known = cells.iter().filter(|cell| !is_open(cell));
    let context = CrashTestWorkerContext {
        programs,
        results,
        options,
        report: &report,
        begun: Instant::now(),
        baselines: BaselineRunStore::default(),
        progress: Mutex::new(CrashMatrixProgress::of(&open)),
        rows: Mutex::new(
            known.map(|cell| (*cell, CrashTestResultRow::of(cell, results.verdict(cell).cloned()))).collect(),
        ),
        failed: Mutex::default(),
    };
    let queue = Mutex::new(queue(&open, results, &context.baselines));
    let work = || {
        while let Some(_permit) = limiter.acquire(|| options.is_past_deadline() || lock(&queue).is_empty()) {
            // The queue may be empty by now, if another worker took the last item.
            let Some(work) = next(&queue) else { return };
            match work {
                CrashTestWorkItem::Baselines(runbooks) => context.run_baselines(&runbooks),
                CrashTestWorkItem::CrashRuns(trials) => context.run_crash_series(&trials),
            }
        }
    };
    std::thread::scope(|scope| {
        (0..limiter.limit()).for_each(|_| drop(scope.spawn(work)));
    });
    if let Some(error) = lock(&context.failed).take() {
        return Err(error.context("save the results"));
    }
    let mut rows = lock(&context.rows);
    Ok(cells.iter().filter_map(|cell| rows.remove(cell)).collect())
}

/// Queues the crash test cases that have no result yet. For each product, the fault-free runs come first, because the
/// crash tests are compared with them. The products take turns, so that a search with a deadline reaches all of them.
fn queue(
    cells: &[CrashTestCase],
    results: &CrashTestResultStore,
    baselines: &BaselineRunStore,
) -> VecDeque<CrashTestWorkItem> {
    let mut queue = Vec::new();
    for cells in cells.chunk_by(|one, other| one.runbook.product == other.runbook.product) {
        let mut runbooks: Vec<ShippedRunbook> = cells.iter().map(|cell| cell.runbook).collect();
        runbooks.dedup();
        runbooks.retain(|runbook| match results.baseline(&runbook.id()) {
            Some(known) => {
                baselines.put(*runbook, Ok(known.clone()));
                false
            }
            None => true,
        });
        let baseline_runs = series::of_runbooks(runbooks).into_iter().map(CrashTestWorkItem::Baselines);
        let crash_runs = series::of_cells(cells).into_iter().map(CrashTestWorkItem::CrashRuns);
        queue.extend(baseline_runs.chain(crash_runs).enumerate());
    }

    queue.sort_by_key(|(turn, _)| *turn);
    queue.into_iter().map(|(_, work)| work).collect()
}

fn next(queue: &Mutex<VecDeque<CrashTestWorkItem>>) -> Option<CrashTestWorkItem> {
    lock(queue).pop_front()
}

impl CrashTestWorkerContext<'_> {
    fn run_baselines(&self, runbooks: &[ShippedRunbook]) {
        let (runtime, mut world) = (runtime(), None);
        for (number, runbook) in runbooks.iter().enumerate() {
            let made = block_on_catching_panics(&runtime, async {
                let made = execution::run_baseline(runbook, world.take(), self.programs).await?;
                anyhow::Ok(prepare_next(made, runbooks.get(number + 1)).await)
            });
            let made = made.map(|made| {
                world = made.world;
                made.outcome
            });
            let summary = match &made {
                Ok(CrashFreeBaselineRun { steps, end_state, seconds, .. }) => {
                    format!("{steps} steps, {} facts, {seconds:.1} s", end_state.fact_count())
                }
                Err(error) => format!("{RED} {error:#}"),
            };
            (self.report)(&format!("{} baseline: {summary}", runbook.id()));
            if let Ok(made) = &made {
                self.record_save_error(self.results.add_baseline(&runbook.id(), made));
            }
            self.baselines.put(*runbook, made.map_err(|error| format!("{error:#}")));
        }
    }

    fn run_crash_series(&self, trials: &[CrashTestRun]) {
        let (runtime, mut world) = (runtime(), None);
        let CrashMatrixOptions { logs, max_attempts, .. } = self.options;
        for (number, trial) in trials.iter().enumerate().take_while(|_| !self.options.is_past_deadline()) {
            let baseline = || self.baselines.wait(&trial.runbook);
            let ended = if let Some(error) = self.baselines.failure(&trial.runbook) {
                // Skip this crash test, because the fault-free run that it would be compared with has failed. Running
                // the test would waste minutes. Also discard the test environment, which was prepared for the skipped
                // runbook.
                world = None;
                Err(error)
            } else {
                block_on_catching_panics(&runtime, async {
                    let ended =
                        execution::execute(trial, world.take(), self.programs, baseline, logs, max_attempts).await;
                    anyhow::Ok(prepare_next(ended, trials.get(number + 1).map(|next| &next.runbook)).await)
                })
            };
            let verdicts = match ended {
                Ok(ended) => {
                    world = ended.world;
                    ended.outcome
                }
                Err(error) => {
                    let broken = CrashTestVerdict { red: vec![format!("{error:#}")], ..CrashTestVerdict::default() };
                    vec![broken; trial.moments.len()]
                }
            };
            for (cell, verdict) in trial.cells().zip(verdicts) {
                self.record_save_error(self.results.add_cell(&cell, &verdict));
                let row = CrashTestResultRow::of(&cell, Some(verdict));
                let progress = {
                    let mut progress = lock(&self.progress);
                    progress.mark_finished(&cell);
                    progress.format(self.begun.elapsed())
                };
                (self.report)(&format!("{} ({progress})", row.format()));
                lock(&self.rows).insert(cell, row);
            }
        }
    }

    fn record_save_error(&self, result: Result<()>) {
        if let Err(error) = result {
            lock(&self.failed).get_or_insert(error);
        }
    }
}

/// Prepares the environment for the next runbook, or tears it down if there is none.
async fn prepare_next<T>(
    performed: CompletedRunWithEnvironment<T>,
    next: Option<&ShippedRunbook>,
) -> CompletedRunWithEnvironment<T> {
    let CompletedRunWithEnvironment { outcome, world } = performed;
    let world: Option<CrashTestEnvironment> = match (world, next) {
        (Some(world), Some(next)) => world.advance_to(next).await,
        _ => None,
    };
    CompletedRunWithEnvironment { outcome, world }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn runtime() -> Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.context("create a tokio runtime")
}

/// Runs the future to completion. A panic becomes an error, so that it fails only this test run.
fn block_on_catching_panics<T>(runtime: &Result<Runtime>, work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = runtime.as_ref().map_err(|error| anyhow!("{error:#}"))?;
    let panic_message = |panic: Box<dyn Any + Send>| {
        let text = panic.downcast_ref::<String>().cloned();
        text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned())).unwrap_or_default()
    };
    let ended = catch_unwind(AssertUnwindSafe(|| runtime.block_on(work)));
    ended.unwrap_or_else(|panic| Err(anyhow!("the test panicked: {}", panic_message(panic))))
}
