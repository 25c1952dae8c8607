//! Formats the crash matrix results: one line per test case, commands to reproduce failures, time per phase, and
//! totals.

use serde::Serialize;

use crate::cell::{CrashTestCase, CrashTestPhaseDurations, CrashTestVerdict};

/// One crash test case and its result.
#[derive(Debug, Clone, Serialize)]
pub struct CrashTestResultRow {
    pub runbook: String,
    pub party: &'static str,
    pub moment: &'static str,
    pub result: &'static str,
    /// The reason why this test case has no process to kill, if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_victim: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<CrashTestVerdict>,
}

pub const GREEN: &str = "green";
pub const RED: &str = "RED";
/// The result shown for a test case that has no process to kill. It counts as neither passed nor failed.
pub const NO_VICTIM: &str = "nobody to kill";

impl CrashTestResultRow {
    /// Builds the row for a crash test case. `verdict` is `None` if the case has no process to kill.
    pub fn of(cell: &CrashTestCase, verdict: Option<CrashTestVerdict>) -> Self {
        let result = match &verdict {
            None => NO_VICTIM,
            Some(verdict) if verdict.is_green() => GREEN,
            Some(_) => RED,
        };
        Self {
            runbook: cell.runbook.id(),
            party: cell.party.label(),
            moment: cell.moment.label(),
            result,
            no_victim: cell.no_victim_reason(),
            verdict,
        }
    }

    /// Returns the command that reruns only this crash test case and saves all logs.
    pub fn command(&self) -> String {
        let Self { runbook, party, moment, .. } = self;
        format!("cargo crashes --only {runbook} --party {party} --moment {moment} --logs FOLDER")
    }

    /// Formats the row in the table's columns, with the attempt number.
    pub fn format(&self) -> String {
        let head = format!("{:<38} {:<12} {:<7}", self.runbook, self.party, self.moment);
        let Some(verdict) = &self.verdict else {
            return format!("{head} {}", self.no_victim.unwrap_or(self.result));
        };
        let killed = format!("{}/{}", verdict.struck, verdict.steps);
        let mut text = format!(
            "{head} {killed:>7} {:>5} {:>6} {:>6} {:>6} {:>8.1}  {}",
            verdict.late,
            verdict.again,
            verdict.halts.len(),
            verdict.facts,
            verdict.seconds,
            self.result
        );
        if verdict.tries > 1 {
            text += &format!(", try {}", verdict.tries);
        }
        for line in verdict.before.iter().chain(&verdict.red).chain(&verdict.missed) {
            text += &format!("\n    {line}");
        }
        text
    }
}

/// Formats the whole table, including the totals.
pub fn table(rows: &[CrashTestResultRow]) -> String {
    let mut text = format!(
        "{:<38} {:<12} {:<7} {:>7} {:>5} {:>6} {:>6} {:>6} {:>8}  result\n",
        "runbook", "killed", "moment", "steps", "late", "again", "halts", "facts", "seconds"
    );
    for row in rows {
        text += &(row.format() + "\n");
    }
    text + &format_rerun_commands(rows) + &format_phase_durations(rows) + &format_totals(rows) + "\n"
}

/// Formats a rerun command for each failed crash test case. Empty if none failed.
pub fn format_rerun_commands(rows: &[CrashTestResultRow]) -> String {
    let mut text = String::new();
    for row in rows.iter().filter(|row| row.result == RED) {
        text += &format!("rerun: {}\n", row.command());
        let predecessors = row.verdict.as_ref().map(|verdict| verdict.behind.as_slice()).unwrap_or_default();
        if !predecessors.is_empty() {
            let all: Vec<String> = predecessors.iter().map(|runbook| format!("--only {runbook}")).collect();
            text += &format!(
                "       It ran after other runbooks in the same environment. If it passes alone, add {}\n",
                all.join(" ")
            );
        }
    }
    text
}

/// Formats the total time spent in each phase across all test environments. Empty if no test case has run.
fn format_phase_durations(rows: &[CrashTestResultRow]) -> String {
    let mut all = CrashTestPhaseDurations::default();
    rows.iter().filter_map(|row| row.verdict.as_ref()).for_each(|verdict| all.add(&verdict.spent));
    if all.sum() <= 0.0 {
        return String::new();
    }
    let part = |seconds: f64| 100.0 * seconds / all.sum();
    format!(
        "{:.0} s in test environments: {:.0} % setup, {:.0} % runs, {:.0} % stabilizing\n",
        all.sum(),
        part(all.world),
        part(all.run),
        part(all.rest)
    )
}

/// Formats the number of crash test cases with each result.
pub fn format_totals(rows: &[CrashTestResultRow]) -> String {
    let count = |result| rows.iter().filter(|row| row.result == result).count();
    let again = rows
        .iter()
        .filter(|row| row.result == GREEN && row.verdict.as_ref().is_some_and(|verdict| verdict.tries > 1))
        .count();
    let again = if again == 0 { String::new() } else { format!(" ({again} after a retry)") };
    let (green, red, without_victim) = (count(GREEN), count(RED), count(NO_VICTIM));
    format!("{} cells: {green} green{again}, {red} red, {without_victim} with no process to kill", rows.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::matrix;

    #[test]
    fn crash_test_with_nothing_to_kill_does_not_count_as_passed() {
        let cells = matrix::all();
        let without_victim = cells.iter().find(|cell| cell.no_victim_reason().is_some()).unwrap();
        let with_victim = cells.iter().find(|cell| cell.no_victim_reason().is_none()).unwrap();
        let green = CrashTestVerdict { struck: 4, steps: 5, ..CrashTestVerdict::default() };
        let red = CrashTestVerdict { red: vec!["epoch: \"3\", undisturbed \"2\"".to_owned()], ..green.clone() };
        let nobody_died = "nobody was killed at any step";
        let before = vec![format!("try 1: {nobody_died}")];
        let late = CrashTestVerdict { missed: vec![nobody_died.to_owned()], before, tries: 2, ..green.clone() };
        let later = CrashTestVerdict { missed: Vec::new(), ..late.clone() };
        let ends = [Some(green), Some(red), Some(late), Some(later)];
        let rows = std::iter::once((without_victim, None)).chain(ends.map(|end| (with_victim, end)));
        let table = table(&rows.map(|(cell, verdict)| CrashTestResultRow::of(cell, verdict)).collect::<Vec<_>>());
        assert!(table.contains("no step uses a database"), "{table}");
        assert!(table.contains("    epoch: \"3\", undisturbed \"2\"\n"), "{table}");
        assert!(
            table.contains("RED, try 2\n    try 1: nobody was killed at any step\n    nobody was killed at any step\n"),
            "{table}"
        );
        assert!(table.ends_with("5 cells: 2 green (1 after a retry), 2 red, 1 with no process to kill\n"), "{table}");
        assert!(!table.contains("in test environments"), "no cell has a duration: {table}");
    }

    #[test]
    fn suggested_rerun_command_selects_only_the_failed_test_case() {
        let cells: Vec<CrashTestCase> =
            matrix::all().into_iter().filter(|cell| cell.no_victim_reason().is_none()).collect();
        let red = CrashTestVerdict { red: vec!["it halts".to_owned()], ..CrashTestVerdict::default() };
        for cell in &cells {
            let output = format_rerun_commands(&[CrashTestResultRow::of(cell, Some(red.clone()))]);
            let words: Vec<&str> = output.split_whitespace().collect();
            let after = |flag: &str| words[words.iter().position(|word| *word == flag).unwrap() + 1];
            let selection = matrix::CrashTestCaseFilter {
                only: vec![after("--only").to_owned()],
                parties: vec![after("--party").parse().unwrap()],
                moments: vec![after("--moment").parse().unwrap()],
                ..matrix::CrashTestCaseFilter::default()
            };
            assert_eq!(selection.cells().unwrap(), [*cell], "{output}");
        }
        let predecessors = CrashTestVerdict { behind: vec!["avaya-pom/stop".to_owned()], ..red };
        let spent = CrashTestPhaseDurations { world: 1.0, run: 2.0, rest: 1.0 };
        let rows = [
            CrashTestResultRow::of(&cells[0], Some(predecessors)),
            CrashTestResultRow::of(&cells[1], Some(CrashTestVerdict { spent, ..CrashTestVerdict::default() })),
        ];
        let table = table(&rows);
        assert!(table.contains("add --only avaya-pom/stop\n") && table.matches("rerun: ").count() == 1, "{table}");
        assert!(table.contains("4 s in test environments: 25 % setup, 50 % runs, 25 % stabilizing"), "{table}");
    }
}
