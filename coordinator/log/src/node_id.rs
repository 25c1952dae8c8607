//! Raft node ids. An id belongs to one log file and is never reused, as openraft requires.
//!
//! A coordinator that loses its disk therefore comes back with a new id. Peers then do not assume that it still has the
//! entries it acknowledged, or that it is still a voter (possibly the only one).
//!
//! Each id embeds the coordinator's member number from the configuration file, so ids sort in the configured order. The
//! number also shows whether an RPC for a different id was meant for this coordinator's previous disk or for another
//! member. Logs created before feature level 7 use the bare member number as their id.

use openraft::AsyncRuntime as _;
use rand::Rng as _;

use crate::raft::RaftRuntime;

/// The top bit marks a node id as generated. A member number from the configuration never has this bit set, because
/// TOML integers are signed.
const GENERATED: u64 = 1 << 63;
const NUMBER_MASK: u64 = (1 << 31) - 1;
const RANDOM_BITS: u32 = 32;

/// Generates the id for a new log of the member with this number.
pub fn generate(number: u64) -> u64 {
    let random = RaftRuntime::thread_rng().next_u32();
    GENERATED | (number & NUMBER_MASK) << RANDOM_BITS | u64::from(random)
}

/// Extracts the coordinator's configured member number from a Raft node id.
pub fn member_number(id: u64) -> u64 {
    (if is_generated(id) { id >> RANDOM_BITS } else { id }) & NUMBER_MASK
}

/// Returns whether the node id was generated. Logs created by older versions use the bare member number instead.
pub fn is_generated(id: u64) -> bool {
    id & GENERATED != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_node_ids_are_unique_and_contain_member_number() {
        let (first, second) = (generate(2), generate(2));
        assert_ne!(first, second);
        assert_eq!([first, second, 2].map(member_number), [2; 3]);
        assert_eq!([first, 2].map(is_generated), [true, false]);
        assert!(generate(1) < first && first < generate(3));
    }
}
