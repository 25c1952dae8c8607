//! Benchmark results as a text table and as a JSON document. Each measurement is shown next to its target.

use std::fmt::Write as _;

use serde::Serialize;

/// One row of the benchmark report: a measured value, with its optional baseline and target.
#[derive(Debug, Clone, Serialize)]
pub struct BenchmarkResultRow {
    pub benchmark: &'static str,
    pub measure: String,
    pub value: f64,
    pub unit: &'static str,
    /// The value that this row is compared with, and the name of its source, such as etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub beside: Option<(f64, &'static str)>,
    /// The ratio of this row's value to the comparison value (`beside`). Set only if the two were measured alternately.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ratio: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aim: Option<PerformanceTarget>,
}

/// A performance target and whether it was met.
#[derive(Debug, Clone, Serialize)]
pub struct PerformanceTarget {
    #[serde(rename = "wish")]
    pub target_text: String,
    pub met: bool,
}

impl BenchmarkResultRow {
    pub fn new(benchmark: &'static str, measure: impl Into<String>, value: f64, unit: &'static str) -> Self {
        Self { benchmark, measure: measure.into(), value, unit, beside: None, ratio: None, aim: None }
    }

    pub fn with_baseline(mut self, value: f64, name: &'static str, ratio: f64) -> Self {
        self.beside = Some((value, name));
        self.ratio = Some(ratio);
        self
    }

    pub fn at_most(self, limit: f64, unit: &'static str) -> Self {
        let met = self.value <= limit;
        self.with_target(format!("≤ {limit} {unit}"), met)
    }

    pub fn with_target(mut self, target_text: String, met: bool) -> Self {
        self.aim = Some(PerformanceTarget { target_text, met });
        self
    }
}

/// All results of one benchmark invocation.
#[derive(Debug, Default, Serialize)]
pub struct BenchmarkReport {
    pub rows: Vec<BenchmarkResultRow>,
    pub notes: Vec<String>,
    pub machine: MachineLoad,
}

/// Core count and system load, to show whether other work may have affected the results.
#[derive(Debug, Default, Serialize)]
pub struct MachineLoad {
    pub cores: usize,
    /// The system load averages over 1, 5 and 15 minutes, taken before the benchmarks ran.
    pub load_before: String,
    pub load_after: String,
}

impl BenchmarkReport {
    pub fn table(&self) -> String {
        let mut lines = vec![["benchmark", "measure", "baton", "baseline", "ratio", "target", ""].map(str::to_owned)];
        for row in &self.rows {
            lines.push([
                row.benchmark.to_owned(),
                row.measure.clone(),
                format!("{} {}", format_number(row.value), row.unit),
                row.beside.map_or(String::new(), |(value, what)| format!("{} ({what})", format_number(value))),
                row.ratio.map_or(String::new(), |ratio| format!("{ratio:.2}")),
                row.aim.as_ref().map_or(String::new(), |aim| aim.target_text.clone()),
                row.aim.as_ref().map_or("", |aim| if aim.met { "met" } else { "MISSED" }).to_owned(),
            ]);
        }
        let widths: Vec<usize> =
            (0..7).map(|column| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0)).collect();
        let mut text = String::new();
        for line in lines {
            let cells: Vec<String> = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
            let _ = writeln!(text, "{}", cells.join("  ").trim_end());
        }
        let MachineLoad { cores, load_before, load_after } = &self.machine;
        let _ = writeln!(text, "\n{cores} cores; load before {load_before}, after {load_after}");
        for note in &self.notes {
            let _ = writeln!(text, "note: {note}");
        }
        text
    }
}

fn format_number(value: f64) -> String {
    match value.abs() {
        large if large >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_table_marks_missed_target() {
        let rows = vec![
            BenchmarkResultRow::new("commit", "put, 1 client, p50", 0.91, "ms")
                .with_baseline(0.76, "etcd", 1.2)
                .with_target("≤ etcd's".into(), false),
            BenchmarkResultRow::new("agent", "on disk", 5.04, "MB").at_most(6.0, "MB"),
        ];
        let table = BenchmarkReport { rows, ..BenchmarkReport::default() }.table();
        let lines: Vec<&str> = table.lines().collect();
        assert!(lines[1].contains("0.91 ms") && lines[1].contains("0.76 (etcd)") && lines[1].ends_with("MISSED"));
        assert!(lines[2].ends_with("≤ 6 MB     met") || lines[2].ends_with("met"));
    }
}
