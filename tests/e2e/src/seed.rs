//! The seed for random faults, so that a test can be repeated with the same ones.

use std::{
    env,
    hash::{BuildHasher as _, DefaultHasher, Hasher as _, RandomState},
};

/// Returns the seed for random faults: `BATON_SEED` if set, otherwise a new seed for each invocation of the test
/// runner.
///
/// A retried test gets the same seed, so it cannot pass merely because fewer faults were injected.
pub fn seed() -> u64 {
    if let Ok(text) = env::var("BATON_SEED") {
        return text.parse().expect("a seed");
    }
    env::var("NEXTEST_RUN_ID").map_or_else(|_| RandomState::new().build_hasher().finish(), |run| seed_from_run_id(&run))
}

fn seed_from_run_id(run: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(run.as_bytes());
    hasher.finish()
}
