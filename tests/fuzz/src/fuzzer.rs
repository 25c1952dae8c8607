//! Fuzzes one parser for a given time and stops at the first failure. An input that produces a new kind of result is
//! kept for further mutation.

use std::{
    any::Any,
    collections::BTreeSet,
    fmt, fs,
    os::unix::fs::FileExt as _,
    panic::{self, AssertUnwindSafe},
    path::Path,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, anyhow};
use rustix::time::{ClockId, clock_gettime};

use crate::{mutation, rng::FuzzRng, target::FuzzTarget};

/// The stack size of tokio's worker threads, on which Baton's parsers run in production.
const STACK_BYTES: usize = 2 * 1024 * 1024;
/// The CPU time that a parser may spend on one fuzz input in an unoptimized build. CPU time is used because other load
/// on the machine does not affect it.
const CASE_CPU_TIME_MAX: Duration = Duration::from_secs(2);
/// The maximum number of inputs kept for further mutation.
const POOL_SIZE_MAX: usize = 4096;

/// Statistics of a fuzzing session.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FuzzStats {
    pub cases: u64,
    pub bytes: u64,
    /// The number of distinct kinds of result ("shapes") that the fuzzed parser produced.
    pub shapes: usize,
    pub longest: Duration,
}

impl fmt::Display for FuzzStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cases, bytes, shapes, longest } = self;
        write!(
            f,
            "{cases} cases, {} MB, {shapes} distinct result shapes, slowest case {longest:.0?}",
            bytes / 1_000_000
        )
    }
}

/// A fuzz input that made a parser fail, and a description of the failure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FuzzFailure {
    pub message: String,
    pub case: Vec<u8>,
}

/// A file that holds the fuzz input being tested, so that the parent process can recover that input after a crash.
pub struct CurrentFuzzInputFile(fs::File);

impl CurrentFuzzInputFile {
    pub fn create(path: &Path) -> Result<Self> {
        Ok(Self(fs::File::create(path).with_context(|| format!("create {}", path.display()))?))
    }

    fn write(&self, case: &[u8]) {
        // Write the input's length first. The file is never truncated, so it may still end with bytes from a longer,
        // earlier input.
        let length = u64::try_from(case.len()).unwrap_or(u64::MAX).to_be_bytes();
        drop(self.0.write_all_at(&length, 0).and_then(|()| self.0.write_all_at(case, 8)));
    }

    /// Reads the last fuzz input that was written to the file at `path`.
    pub fn read(path: &Path) -> Option<Vec<u8>> {
        let contents = fs::read(path).ok()?;
        let length = usize::try_from(u64::from_be_bytes(contents.get(..8)?.try_into().ok()?)).ok()?;
        contents.get(8..8 + length).map(<[u8]>::to_vec)
    }
}

/// Fuzzes a target for `time`. Returns the first failure as an error.
pub fn fuzz(
    target: &FuzzTarget,
    seed: u64,
    time: Duration,
    case_file: Option<&CurrentFuzzInputFile>,
) -> Result<FuzzStats, FuzzFailure> {
    with_product_stack_size(|| run(target, seed, time, case_file))
}

/// Runs the fuzz target on one input and returns any failure.
pub fn feed(target: &FuzzTarget, case: &[u8]) -> Result<(), FuzzFailure> {
    with_product_stack_size(|| try_one(target, case).map(drop))
}

fn with_product_stack_size<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| {
        let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, work);
        thread.expect("a thread can be started").join().expect("panics of a target are caught")
    })
}

fn run(
    target: &FuzzTarget,
    seed: u64,
    time: Duration,
    case_file: Option<&CurrentFuzzInputFile>,
) -> Result<FuzzStats, FuzzFailure> {
    let mut rng = FuzzRng::new(seed);
    let mut pool = (target.corpus)();
    let dictionary = mutation::dictionary(&pool);
    let mut stats = FuzzStats::default();
    let mut shapes = BTreeSet::new();
    let started = Instant::now();
    // Run the unmodified corpus first.
    let mut seed_inputs = pool.clone().into_iter();
    while started.elapsed() < time {
        let case = seed_inputs.next().unwrap_or_else(|| mutation::generate_case(&pool, &dictionary, &mut rng));
        case_file.inspect(|case_file| case_file.write(&case));
        let (shape, elapsed) = try_one(target, &case)?;
        stats.cases += 1;
        stats.bytes += case.len() as u64;
        stats.longest = stats.longest.max(elapsed);
        if shapes.insert(shape) && pool.len() < POOL_SIZE_MAX && case.len() <= mutation::BYTES_MAX {
            pool.push(case);
        }
    }
    stats.shapes = shapes.len();
    Ok(stats)
}

/// Runs the target on one input. Returns a hash that classifies the result (its shape), and the CPU time used.
fn try_one(target: &FuzzTarget, case: &[u8]) -> Result<(u64, Duration), FuzzFailure> {
    let found = |message: String| FuzzFailure { message, case: case.to_vec() };
    let started = thread_cpu_time();
    let shape = panic::catch_unwind(AssertUnwindSafe(|| (target.feed)(case)));
    let elapsed = thread_cpu_time().saturating_sub(started);
    match shape {
        Err(panic) => Err(found(format!("the parser panicked: {}", panic_message(panic.as_ref())))),
        Ok(_) if elapsed > CASE_CPU_TIME_MAX => Err(found(format!("the parser used {elapsed:.1?} of CPU time"))),
        Ok(shape) => Ok((shape, elapsed)),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no message)")
}

fn thread_cpu_time() -> Duration {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(u64::try_from(now.tv_sec).unwrap_or(0), u32::try_from(now.tv_nsec).unwrap_or(0))
}

/// Looks up a target by name.
pub fn find_target(name: &str) -> Result<&'static FuzzTarget> {
    let all = crate::target::all();
    let known: Vec<&str> = all.iter().map(|target| target.name).collect();
    all.iter()
        .find(|target| target.name == name)
        .ok_or_else(|| anyhow!("unknown fuzz target {name:?}; available targets: {}", known.join(", ")))
}
