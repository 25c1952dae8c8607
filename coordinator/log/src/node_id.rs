//! Raft node ids. An id belongs to one log file and is never used again, as openraft requires.
//!
//! A coordinator that loses its disk therefore comes back as a different node, and cannot be mistaken for the
//! member that acknowledged entries or was once the only voter. The id also contains the member's number from the
//! configuration, so that members sort in the configured order and a call for a lost disk can be told from a call
//! to a wrong address. Logs created before feature level 7 use the bare number as their id.

use openraft::AsyncRuntime as _;
use rand::Rng as _;

use crate::raft::Tokio;

/// Marks a generated id. Numbers in a TOML file are signed, so none has this bit.
const GENERATED: u64 = 1 << 63;
const NUMBER_MASK: u64 = (1 << 31) - 1;
const RANDOM_BITS: u32 = 32;

/// Generates the id for a new log of the member with this number.
pub fn generate(number: u64) -> u64 {
    let random = Tokio::thread_rng().next_u32();
    GENERATED | (number & NUMBER_MASK) << RANDOM_BITS | u64::from(random)
}

/// The member's number from the configuration.
pub fn member_number(id: u64) -> u64 {
    (if is_generated(id) { id >> RANDOM_BITS } else { id }) & NUMBER_MASK
}

/// False for the id of a log that an older version created.
pub fn is_generated(id: u64) -> bool {
    id & GENERATED != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_ids_differ_and_keep_the_member_number() {
        let (first, second) = (generate(2), generate(2));
        assert_ne!(first, second);
        assert_eq!([first, second, 2].map(member_number), [2; 3]);
        assert_eq!([first, 2].map(is_generated), [true, false]);
        assert!(generate(1) < first && first < generate(3));
    }
}
