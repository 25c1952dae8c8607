//! Fuzzes the parsers with mutated real files and messages, and with random bytes.
//!
//! Every parser is fuzzed the same way: for a fixed time, with a printed seed, favouring inputs that produced new
//! results. Rejecting an input is not a failure. Failures are panics, stack overflows, inputs that take seconds to
//! parse and, where a target checks it, values that do not round-trip.
//!
//! The modules are listed in the suggested reading order.

pub mod rng;
pub mod mutation;
pub mod corpus;
pub mod target;
pub mod fuzzer;
