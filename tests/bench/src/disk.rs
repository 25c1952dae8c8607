//! Measures raw disk performance by repeatedly appending 4 KiB to a file and syncing it. This is the best that a
//! write-ahead log could achieve.

use std::{
    fs::File,
    io::Write as _,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

use crate::sample::LatencyDistribution;

const BLOCK: [u8; 4096] = [0x5a; 4096];

/// Repeats the append and `fdatasync` for the duration `length`. Returns the writes per second and their latencies.
pub fn fdatasync(directory: &Path, length: Duration) -> Result<(f64, LatencyDistribution)> {
    let path = directory.join("fdatasync");
    let mut file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    let mut times = Vec::new();
    let begun = Instant::now();
    while begun.elapsed() < length {
        let at = Instant::now();
        file.write_all(&BLOCK)?;
        file.sync_data()?;
        times.push(at.elapsed());
    }
    let per_second = times.len() as f64 / begun.elapsed().as_secs_f64();
    std::fs::remove_file(&path)?;
    Ok((per_second, LatencyDistribution::of(times)))
}
