//! Writes metrics in the Prometheus text format 0.0.4.
//!
//! Baton uses no metrics library, because a library would keep a second copy of values that Baton already tracks. Each
//! metric appears once per response. Run, step and user names are never used as labels, because they would create an
//! unbounded number of series.

use std::fmt::{Display, Write as _};

mod process;

pub use process::ProcessMetrics;

/// Content type of the `/metrics` response.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// A metric definition with its label names. Units are seconds and bytes. Counters end in `_total`, timestamps in
/// `_timestamp_seconds`.
#[derive(Debug, Clone, Copy)]
pub struct MetricDefinition<const LABELS: usize> {
    name: &'static str,
    kind: &'static str,
    labels: [&'static str; LABELS],
    help: &'static str,
}

impl<const LABELS: usize> MetricDefinition<LABELS> {
    /// Defines a gauge: a metric whose value can go up and down.
    pub const fn gauge(name: &'static str, labels: [&'static str; LABELS], help: &'static str) -> Self {
        Self { name, kind: "gauge", labels, help }
    }

    /// Defines a counter: a metric whose value only increases until the process exits.
    pub const fn counter(name: &'static str, labels: [&'static str; LABELS], help: &'static str) -> Self {
        Self { name, kind: "counter", labels, help }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct DurationHistogram {
    /// Ascending upper bounds in seconds, each with its cumulative count.
    pub buckets: Vec<(f64, u64)>,
    pub count: u64,
    pub seconds: f64,
}

/// Builds the body of a `/metrics` response.
#[derive(Debug, Default)]
pub struct MetricsWriter {
    text: String,
}

impl MetricsWriter {
    /// Writes all series of one metric. A metric with no series is omitted entirely.
    pub fn write_series<'a, const LABELS: usize>(
        &mut self,
        metric: &MetricDefinition<LABELS>,
        series: impl IntoIterator<Item = ([&'a str; LABELS], f64)>,
    ) {
        let mut series = series.into_iter().peekable();
        if series.peek().is_some() {
            self.write_header(metric.name, metric.kind, metric.help);
        }
        for (values, number) in series {
            self.text.push_str(metric.name);
            for (at, (label, value)) in metric.labels.iter().zip(values).enumerate() {
                self.text.push(if at == 0 { '{' } else { ',' });
                self.text.push_str(label);
                self.text.push_str("=\"");
                value.chars().for_each(|character| match character {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    _ => self.text.push(character),
                });
                self.text.push('"');
            }
            if LABELS > 0 {
                self.text.push('}');
            }
            self.finish_line(number);
        }
    }

    /// Writes a metric without labels, if its value is known.
    pub fn write_value(&mut self, metric: &MetricDefinition<0>, number: Option<f64>) {
        self.write_series(metric, number.map(|number| ([], number)));
    }

    /// Writes a histogram. `name` must include the unit, seconds.
    pub fn write_histogram(&mut self, name: &'static str, help: &'static str, durations: &DurationHistogram) {
        self.write_header(name, "histogram", help);
        for (seconds, count) in &durations.buckets {
            self.write_line(format_args!("{name}_bucket{{le=\"{seconds}\"}}"), *count as f64);
        }
        self.write_line(format_args!("{name}_bucket{{le=\"+Inf\"}}"), durations.count as f64);
        self.write_line(format_args!("{name}_sum"), durations.seconds);
        self.write_line(format_args!("{name}_count"), durations.count as f64);
    }

    /// Appends metrics that are already in the Prometheus text format.
    pub fn append(&mut self, text: &str) {
        self.text.push_str(text);
    }

    pub fn into_text(self) -> String {
        self.text
    }

    fn write_header(&mut self, name: &str, kind: &str, help: &str) {
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a String cannot fail");
    }

    fn write_line(&mut self, series: impl Display, number: f64) {
        write!(self.text, "{series}").expect("writing to a String cannot fail");
        self.finish_line(number);
    }

    fn finish_line(&mut self, number: f64) {
        writeln!(self.text, " {number}").expect("writing to a String cannot fail");
    }
}
