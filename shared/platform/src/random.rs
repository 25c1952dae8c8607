//! An injectable random number source, so that a simulation can be replayed from its seed.
//!
//! Decision logic never generates random numbers. It takes them as a parameter.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};

/// A random number source whose clones share one sequence. Suitable for tokens if seeded by the operating system.
#[derive(Clone)]
pub struct RandomSource {
    generator: Arc<Mutex<StdRng>>,
}

impl RandomSource {
    /// Creates a source seeded by the operating system, for production use.
    pub fn from_system() -> Self {
        Self::from_generator(rand::make_rng())
    }

    /// Creates a deterministic source for tests and simulations. Never use it for security tokens.
    pub fn from_seed(seed: u64) -> Self {
        Self::from_generator(StdRng::seed_from_u64(seed))
    }

    /// Creates an independent random source, seeded from this one. Give each component its own source, so that one
    /// component's random numbers do not depend on how many the others have drawn.
    pub fn fork(&self) -> Self {
        Self::from_seed_bytes(self.bytes())
    }

    /// Returns a uniformly random `u64`.
    pub fn next_u64(&self) -> u64 {
        self.with(|generator| generator.next_u64())
    }

    /// Returns a uniformly random number in `0..=limit`.
    pub fn up_to(&self, limit: u64) -> u64 {
        self.with(|generator| generator.random_range(0..=limit))
    }

    /// Random bytes, for ids and tokens.
    pub fn bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.with(|generator| generator.fill_bytes(&mut bytes));
        bytes
    }

    fn from_generator(generator: StdRng) -> Self {
        Self { generator: Arc::new(Mutex::new(generator)) }
    }

    fn from_seed_bytes(seed: [u8; 32]) -> Self {
        Self::from_generator(StdRng::from_seed(seed))
    }

    fn with<T>(&self, draw: impl FnOnce(&mut StdRng) -> T) -> T {
        draw(&mut self.generator.lock())
    }
}

/// Omits the generator state, which would reveal future values.
impl std::fmt::Debug for RandomSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Random").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(random: &RandomSource) -> Vec<u64> {
        (0..8).map(|_| random.next_u64()).collect()
    }

    #[test]
    fn random_sequence_is_determined_by_seed() {
        assert_eq!(draw(&RandomSource::from_seed(7)), draw(&RandomSource::from_seed(7)));
        assert_ne!(draw(&RandomSource::from_seed(7)), draw(&RandomSource::from_seed(8)));
        assert_ne!(draw(&RandomSource::from_system()), draw(&RandomSource::from_system()));
    }

    #[test]
    fn forked_random_source_is_independent_of_parent() {
        let (left, right) = (RandomSource::from_seed(7), RandomSource::from_seed(7));
        let (left_fork, right_fork) = (left.fork(), right.fork());
        draw(&left);
        assert_eq!(draw(&left_fork), draw(&right_fork));
        assert_ne!(draw(&left_fork), draw(&left));
    }

    #[test]
    fn random_range_includes_both_bounds() {
        let random = RandomSource::from_seed(7);
        let drawn: std::collections::BTreeSet<u64> = (0..200).map(|_| random.up_to(3)).collect();
        assert_eq!(drawn.into_iter().collect::<Vec<_>>(), [0, 1, 2, 3]);
        assert_eq!(random.up_to(0), 0);
    }
}
