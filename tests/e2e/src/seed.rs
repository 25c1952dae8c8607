//! The seed for random faults.

/// Returns `BATON_SEED` if it is set. The default is fixed, so that the same change gets the same tests.
pub fn seed() -> u64 {
    std::env::var("BATON_SEED").map_or(1, |text| text.parse().expect("BATON_SEED is a number"))
}
