//! The demo scenarios of `baton-lab`: their progress output, and the checks that decide whether they passed.

use std::{
    fmt,
    time::{Duration, Instant},
};

use serde::Serialize;

pub mod command;
pub mod data_mover;
pub mod genesys;
pub mod horizon;
pub mod persistent_chat;
pub mod pom;
pub mod postgresql;
pub mod site;

pub use command::RunOutputVerbosity;

/// The result of one check in a demo scenario. Where possible, checks do not rely on what Baton itself reports.
#[derive(Debug, Clone, Serialize)]
pub struct ScenarioCheckResult {
    pub chapter: String,
    pub what: String,
    pub ok: bool,
    /// The observed value.
    pub seen: String,
}

/// The summary of one runbook run, shown as a row of the table at the end of a demo scenario.
#[derive(Debug, Clone, Serialize)]
pub struct RunSummary {
    pub run: String,
    pub runbook: String,
    pub phase: String,
    pub steps: usize,
    pub took_ms: u64,
}

/// The client downtime during one switchover or failover.
#[derive(Debug, Clone, Serialize)]
pub struct ScenarioOutage {
    pub what: String,
    pub ms: u64,
}

/// The result of a scenario, as printed by `--json`.
#[derive(Debug, Clone, Default, Serialize)]
pub struct ScenarioResult {
    pub lab: String,
    pub runs: Vec<RunSummary>,
    pub checks: Vec<ScenarioCheckResult>,
    pub outages: Vec<ScenarioOutage>,
    pub took_ms: u64,
}

/// Prints scenario progress to stderr, so that stdout has only the result.
pub struct ScenarioReporter {
    started: Instant,
    chapter: String,
    pub record: ScenarioResult,
}

impl ScenarioReporter {
    pub fn new(lab: &str) -> Self {
        let record = ScenarioResult { lab: lab.to_owned(), ..ScenarioResult::default() };
        Self { started: Instant::now(), chapter: String::new(), record }
    }

    pub fn chapter(&mut self, title: &str) {
        self.chapter = title.to_owned();
        eprintln!("\n[{:>6.1}s] {title}", self.started.elapsed().as_secs_f32());
    }

    pub fn log(&self, line: &str) {
        eprintln!("          {line}");
    }

    /// Records a check with its observed value and whether it passed.
    pub fn check(&mut self, what: &str, ok: bool, seen: impl Into<String>) {
        let seen = seen.into();
        eprintln!("          {} {what}: {seen}", if ok { "ok  " } else { "FAIL" });
        self.record.checks.push(ScenarioCheckResult { chapter: self.chapter.clone(), what: what.to_owned(), ok, seen });
    }

    /// Records an outage as measured by the clients.
    pub fn outage(&mut self, what: &str, lasted: Duration) {
        let outage = ScenarioOutage { what: what.to_owned(), ms: lasted.as_millis() as u64 };
        eprintln!("          {outage}");
        self.record.outages.push(outage);
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Finishes the scenario. Returns true if all checks passed.
    pub fn finish(&mut self) -> bool {
        self.record.took_ms = self.started.elapsed().as_millis() as u64;
        self.record.checks.iter().all(|check| check.ok)
    }
}

impl fmt::Display for ScenarioOutage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outage: {:.2} s (measured by clients), {}", self.ms as f64 / 1000.0, self.what)
    }
}

impl ScenarioResult {
    /// Formats the final summary table.
    pub fn table(&self) -> String {
        let longest = |of: fn(&RunSummary) -> &str, least: usize| {
            self.runs.iter().map(|run| of(run).len()).max().unwrap_or(0).max(least)
        };
        let (run_width, runbook_width) = (longest(|run| &run.run, 23), longest(|run| &run.runbook, 12));
        let mut text = format!("\n{:<run_width$} {:<runbook_width$} steps    took  result\n", "run", "runbook");
        for run in &self.runs {
            text += &format!(
                "{:<run_width$} {:<runbook_width$} {:>5} {:>6.1}s  {}\n",
                run.run,
                run.runbook,
                run.steps,
                run.took_ms as f64 / 1000.0,
                run.phase
            );
        }
        if !self.outages.is_empty() {
            text.push('\n');
        }
        for outage in &self.outages {
            text += &format!("{outage}\n");
        }
        let failed: Vec<&ScenarioCheckResult> = self.checks.iter().filter(|check| !check.ok).collect();
        text += &format!(
            "\n{} checks, {} failed, {:.1} s total\n",
            self.checks.len(),
            failed.len(),
            self.took_ms as f64 / 1000.0
        );
        for check in failed {
            text += &format!("FAILED  {} / {}: {}\n", check.chapter, check.what, check.seen);
        }
        text
    }
}
