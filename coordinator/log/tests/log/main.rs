//! Integration tests of the log: nodes over real gRPC, on disks that lose unsynced writes.
//!
//! All tests are in one binary, because openraft, redb and tonic dominate the compile time.

mod disk;
mod ledger;
mod members;
mod single_node;

mod admission;
mod cluster;
mod damage;
mod disks;
mod failure;
mod partition;
mod runtime;
mod snapshot;
