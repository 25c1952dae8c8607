//! Detects VM pauses. The clock that times leases stands still during a pause, so the lease can look valid although
//! another host has become primary.
//!
//! Pauses are found by comparing the system clocks with the hardware clock (RTC), which keeps running. The RTC is slow
//! to read, has one-second resolution, and can be set by operators or programs. Such an adjustment must not be mistaken
//! for a pause, or the primary would lose its lease unnecessarily.

use std::{path::Path, sync::Arc, time::Duration};

use baton_model::time::TimeSpan;
use baton_platform::clock::Clock;
use tokio_util::sync::CancellationToken;

use crate::{state::shared_state::SharedHostState, system::blocking};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The directory through which the hardware clock is read.
const RTC_DIRECTORY: &str = "/sys/class/rtc";
/// The shortest VM pause that is reported. Shorter pauses fit within the safety margin of every lease, and are hard to
/// measure because the hardware clock counts only whole seconds.
const MIN_PAUSE_MS: i64 = 3_000;
/// A reading is discarded if sampling all clocks takes longer than this.
const MAX_READ_DURATION_MS: u64 = 500;
/// If the hardware clock jumps and ends up this close to the wall clock, the jump is assumed to be a clock adjustment
/// and not a VM pause.
const SYNC_TOLERANCE_MS: i64 = 2_000;
/// The granularity of time zone offsets. The hardware clock may run on local time, so it counts as matching the wall
/// clock if the two differ by a multiple of 15 minutes. As a result, a VM pause that lasts such a multiple can go
/// undetected.
const ZONE_MS: i64 = 15 * 60 * 1_000;

/// All clocks, read at the same moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClockReading {
    hardware_ms: u64,
    boot_ms: u64,
    wall_ms: u64,
}

/// The result of comparing two clock readings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VmPauseCheckResult {
    Normal,
    Paused(TimeSpan),
    /// The hardware clock jumped backwards for no known reason, so it cannot be used to detect pauses.
    Broken,
}

/// Runs until the token is cancelled. Returns early if the machine has no hardware clock.
pub(super) async fn watch(host_state: SharedHostState, clock: Arc<dyn Clock>, stop: CancellationToken) {
    let mut last = None;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        // Pause detection is unnecessary while no group on this host has a lease.
        if host_state.shortest_lease().is_none() {
            last = None;
            continue;
        }
        let clock = clock.clone();
        let read = blocking::run_blocking_call(READ_TIMEOUT, move |call| {
            call.enter(Path::new(RTC_DIRECTORY)).ok().map(|()| read_clocks(clock.as_ref()))
        });
        let reading = match read.await {
            Ok(Some(ClockReadResult::All(reading))) => reading,
            Ok(Some(ClockReadResult::Absent)) => return,
            // Skip a failed clock reading. The next reading is compared with the last successful one.
            Ok(Some(ClockReadResult::TooSlow) | None) | Err(_) => continue,
        };
        match last.replace(reading).map_or(VmPauseCheckResult::Normal, |last| compare_readings(last, reading)) {
            VmPauseCheckResult::Normal => {}
            VmPauseCheckResult::Paused(lasted) => host_state.record_vm_pause(lasted),
            VmPauseCheckResult::Broken => {
                tracing::warn!("disabling VM pause detection: the hardware clock is unreliable");
                return;
            }
        }
    }
}

enum ClockReadResult {
    All(ClockReading),
    TooSlow,
    Absent,
}

fn read_clocks(clock: &dyn Clock) -> ClockReadResult {
    let boot_ms = clock.boot_ms();
    let Some(hardware_ms) = clock.hardware_ms() else { return ClockReadResult::Absent };
    let (wall_ms, after_ms) = (clock.now_unix_ms(), clock.boot_ms());
    let is_late = after_ms.saturating_sub(boot_ms) > MAX_READ_DURATION_MS;
    if is_late {
        ClockReadResult::TooSlow
    } else {
        ClockReadResult::All(ClockReading { hardware_ms, boot_ms, wall_ms })
    }
}

fn compare_readings(last: ClockReading, now: ClockReading) -> VmPauseCheckResult {
    let passed = |now: u64, last: u64| now as i64 - last as i64;
    let boot_elapsed_ms = passed(now.boot_ms, last.boot_ms);
    let hardware_jump_ms = passed(now.hardware_ms, last.hardware_ms) - boot_elapsed_ms;
    if hardware_jump_ms.abs() < MIN_PAUSE_MS {
        return VmPauseCheckResult::Normal;
    }
    let zone_offset_ms = passed(now.hardware_ms, now.wall_ms).rem_euclid(ZONE_MS);
    let is_in_sync = zone_offset_ms.min(ZONE_MS - zone_offset_ms) <= SYNC_TOLERANCE_MS;
    let wall_jumped = (passed(now.wall_ms, last.wall_ms) - boot_elapsed_ms).abs() >= MIN_PAUSE_MS;
    // The hardware clock now matches the wall clock, so treat its jump as a clock adjustment. If both clocks jumped
    // forward, however, treat it as a VM pause: a hypervisor may correct both clocks after a pause.
    if is_in_sync && (hardware_jump_ms < 0 || !wall_jumped) {
        return VmPauseCheckResult::Normal;
    }
    if hardware_jump_ms > 0 {
        VmPauseCheckResult::Paused(TimeSpan(hardware_jump_ms.unsigned_abs()))
    } else {
        VmPauseCheckResult::Broken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Simulates two clock readings one second apart, and compares them. Between the readings, the hardware clock jumps
    /// by `hardware` and the wall clock by `wall`. `offset` is the hardware clock's initial error. All values are in
    /// milliseconds.
    fn jumped(offset: i64, hardware: i64, wall: i64) -> VmPauseCheckResult {
        let begun = 1_800_000_000_000_i64;
        let reading = |seconds: i64, hardware: i64, wall: i64| ClockReading {
            hardware_ms: (begun + offset + seconds * 1_000 + hardware) as u64,
            boot_ms: (50_000 + seconds * 1_000) as u64,
            wall_ms: (begun + 700 + seconds * 1_000 + wall) as u64,
        };
        compare_readings(reading(0, 0, 0), reading(1, hardware, wall))
    }

    #[test]
    fn vm_pause_is_distinguished_from_clock_adjustment() {
        assert_eq!(jumped(0, 0, 0), VmPauseCheckResult::Normal);
        assert_eq!(jumped(0, 1_000, 0), VmPauseCheckResult::Normal, "it is read in whole seconds");
        // Test a hardware clock that is correct, one that is wrong, and one set to another time zone.
        for offset in [0, -7_000, 2 * HOUR] {
            assert_eq!(jumped(offset, 40_000, 0), VmPauseCheckResult::Paused(TimeSpan::from_secs(40)));
        }
        // A pause is detected even if the hypervisor corrects the wall clock immediately.
        assert_eq!(jumped(0, 40_000, 40_000), VmPauseCheckResult::Paused(TimeSpan::from_secs(40)));
        // These clock adjustments are not pauses: the hardware clock is corrected in either direction, or an operator
        // sets all clocks back.
        assert_eq!(jumped(-7_000, 7_000, 0), VmPauseCheckResult::Normal);
        assert_eq!(jumped(7_000, -7_000, 0), VmPauseCheckResult::Normal);
        assert_eq!(jumped(0, -HOUR, -HOUR), VmPauseCheckResult::Normal);
        // A daylight saving time change is not a pause, even if the hardware clock runs on local time.
        assert_eq!(jumped(HOUR, HOUR, 0), VmPauseCheckResult::Normal);
        assert_eq!(jumped(0, -40_000, 0), VmPauseCheckResult::Broken);
    }

    /// Windows reports its wall clock as the hardware clock.
    #[test]
    fn wall_clock_alone_reveals_pause_once_hypervisor_corrects_it() {
        assert_eq!(jumped(700, 40_000, 40_000), VmPauseCheckResult::Paused(TimeSpan::from_secs(40)));
        assert_eq!(jumped(700, -40_000, -40_000), VmPauseCheckResult::Normal);
    }
}
