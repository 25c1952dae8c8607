//! A helper program that writes its start and end times, by the monotonic clock, to a file.
//!
//! The [`crate::step`] benchmark has agents run it in each step, by invoking this binary with `stamp` as the first
//! argument.

use std::{path::Path, time::Duration};

use anyhow::{Context as _, Result};
use rustix::time::{ClockId, clock_gettime};

/// The start and end time of one execution of the `stamp` helper program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepStartAndEndTimes {
    pub began: Duration,
    pub ended: Duration,
}

/// The monotonic clock, which all processes of a machine share.
pub fn now() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Implements the `stamp` helper program: writes its start and end times to `path`.
pub fn write(path: &Path) -> Result<()> {
    let began = now();
    let text = format!("{} {}\n", began.as_nanos(), now().as_nanos());
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

pub fn read(path: &Path) -> Result<StepStartAndEndTimes> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let (Some(Ok(began)), Some(Ok(ended))) = (numbers.next(), numbers.next()) else {
        anyhow::bail!("{} does not contain two timestamps", path.display())
    };
    Ok(StepStartAndEndTimes { began: Duration::from_nanos(began), ended: Duration::from_nanos(ended) })
}
