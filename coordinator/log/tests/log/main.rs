//! The log as its users have it: nodes over real gRPC, on disks that lose what was not synced.
//!
//! All tests are one program, because openraft, redb and tonic take most of the time to compile.

mod disk;
mod ledger;
mod members;

mod admission;
mod cluster;
mod damage;
mod disks;
mod failure;
mod partition;
mod runtime;
mod snapshot;
