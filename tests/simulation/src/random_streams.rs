//! Provides independent random number streams, each derived from the simulation seed and a list of names.
//!
//! Because the streams are independent, removing one injected fault from a simulation plan does not change the other
//! faults. Shrinking a failing plan to a minimal one relies on this.

use crate::entropy::mix;

/// A deterministic random number generator derived from the seed and a list of names. Different lists give independent
/// streams.
#[derive(Debug, Clone)]
pub struct NamedRandomStream {
    state: u64,
}

impl NamedRandomStream {
    pub fn of(seed: u64, names: &[&str]) -> Self {
        let mut state = mix(seed.wrapping_add(0x51_7C_C1_B7_27_22_0A_95));
        for name in names {
            for byte in name.bytes() {
                state = mix(state ^ u64::from(byte)).wrapping_add(0x9E37_79B9_7F4A_7C15);
            }
            state = mix(state.wrapping_add(1));
        }
        Self { state }
    }

    pub fn next_u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        mix(self.state)
    }

    /// Returns a number from 0 to `limit`, inclusive.
    pub fn up_to(&mut self, limit: u64) -> u64 {
        self.next_u64() % (limit + 1)
    }

    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.up_to(high - low)
    }

    pub fn one_in(&mut self, n: u64) -> bool {
        self.next_u64().is_multiple_of(n)
    }

    pub fn percent(&mut self, percent: u64) -> bool {
        self.next_u64() % 100 < percent
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.up_to(from.len() as u64 - 1) as usize]
    }
}
