//! Overrides the C library's randomness and time functions with values from the simulation seed and the simulated
//! clock.
//!
//! Hash maps, the random generators of tokio and openraft, certificate dates and `std::time::Instant` all call these
//! functions, so the seed determines the whole simulation. Before [`enable_simulation`], calls go to the kernel. This
//! is the simulation's only file with `unsafe` functions.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

static SIMULATED: AtomicBool = AtomicBool::new(false);
static STATE: AtomicU64 = AtomicU64::new(0);
static NOW_US: AtomicU64 = AtomicU64::new(0);

/// The wall-clock time at the start of a simulation, in 2027.
pub const BEGIN_UNIX_MS: u64 = 1_800_000_000_000;

/// Simulates all randomness and time of this process from now on. Call it first, while there is only one thread.
pub fn enable_simulation(seed: u64) {
    STATE.store(seed ^ 0x9E37_79B9_7F4A_7C15, Ordering::SeqCst);
    SIMULATED.store(true, Ordering::SeqCst);
}

/// Sets the global simulated time, measured from the start of the simulation.
pub fn set_now_us(now_us: u64) {
    NOW_US.store(now_us, Ordering::SeqCst);
}

pub fn now_us() -> u64 {
    NOW_US.load(Ordering::SeqCst)
}

/// Reads the real monotonic clock, even while time is simulated.
pub fn real_time() -> Duration {
    kernel_clock(libc::CLOCK_MONOTONIC)
}

/// Returns the CPU time that this process has used.
pub fn cpu_time() -> Duration {
    kernel_clock(libc::CLOCK_PROCESS_CPUTIME_ID)
}

fn kernel_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel writes one timespec.
    unsafe { libc::syscall(libc::SYS_clock_gettime, clock, &raw mut time) };
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Returns the next random number from the SplitMix64 generator.
fn next() -> u64 {
    let state = STATE.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::SeqCst).wrapping_add(0x9E37_79B9_7F4A_7C15);
    mix(state)
}

pub(crate) fn mix(mut word: u64) -> u64 {
    word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    word ^ (word >> 31)
}

/// # Safety
/// As for the C library's function: `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut libc::c_void, length: libc::size_t, flags: libc::c_uint) -> isize {
    if !SIMULATED.load(Ordering::SeqCst) {
        // SAFETY: the arguments are passed on as they came.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    }
    for at in 0..length {
        // SAFETY: the caller's buffer has `length` bytes.
        unsafe { buffer.cast::<u8>().add(at).write((next() >> 32) as u8) };
    }
    length as isize
}

/// # Safety
/// As for the C library's function: `time` is a place for a timespec.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    if !SIMULATED.load(Ordering::SeqCst) {
        // SAFETY: the arguments are passed on as they came.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    }
    let begin_us = if clock == libc::CLOCK_REALTIME { BEGIN_UNIX_MS * 1_000 } else { 1_000_000 };
    let now_us = begin_us + now_us();
    let seconds = i64::try_from(now_us / 1_000_000).unwrap_or(i64::MAX);
    let nanos = i64::try_from(now_us % 1_000_000 * 1_000).unwrap_or(0);
    // SAFETY: the caller's `time` is a place for a timespec.
    unsafe { time.write(libc::timespec { tv_sec: seconds, tv_nsec: nanos }) };
    0
}
