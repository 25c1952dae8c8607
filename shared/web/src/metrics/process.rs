//! Metrics common to all Baton processes.

use std::fs;

use super::{MetricDefinition, MetricsWriter};

const BUILD: MetricDefinition<1> =
    MetricDefinition::gauge("baton_build_info", ["version"], "Build version of this process. The value is always 1.");
const CERTIFICATE: MetricDefinition<1> = MetricDefinition::gauge(
    "baton_certificate_expiry_timestamp_seconds",
    ["identity"],
    "Expiry time of this process's TLS certificate.",
);
const STARTED: MetricDefinition<0> =
    MetricDefinition::gauge("process_start_time_seconds", [], "Start time of this process.");
const MEMORY: MetricDefinition<0> =
    MetricDefinition::gauge("process_resident_memory_bytes", [], "Resident memory size in bytes.");
const FILES: MetricDefinition<0> = MetricDefinition::gauge("process_open_fds", [], "Number of open file descriptors.");

/// Collects the metrics of the current process.
#[derive(Debug, Clone, Copy)]
pub struct ProcessMetrics {
    started_unix_ms: u64,
}

impl ProcessMetrics {
    pub fn new(started_unix_ms: u64) -> Self {
        Self { started_unix_ms }
    }

    /// Writes the process metrics to `page`. `identity` and `certificate_expiry_unix_s` describe this process's TLS
    /// certificate.
    pub fn write_metrics(&self, page: &mut MetricsWriter, identity: &str, certificate_expiry_unix_s: u64) {
        page.write_series(&BUILD, [([env!("CARGO_PKG_VERSION")], 1.0)]);
        page.write_series(&CERTIFICATE, [([identity], certificate_expiry_unix_s as f64)]);
        page.write_value(&STARTED, Some(self.started_unix_ms as f64 / 1_000.0));
        page.write_value(&MEMORY, memory_bytes().map(|bytes| bytes as f64));
        page.write_value(&FILES, open_files().map(|files| files as f64));
    }
}

/// Resident memory on Linux; `None` on other platforms.
fn memory_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kilobytes: u64 = line.trim().strip_suffix("kB")?.trim_end().parse().ok()?;
    Some(kilobytes * 1_024)
}

fn open_files() -> Option<usize> {
    // Do not count the descriptor used to read the directory.
    fs::read_dir("/proc/self/fd").ok().map(|files| files.count().saturating_sub(1))
}
