//! Tests of a self-healing group of three PostgreSQL servers. They need root.

mod clients;
mod detection;
mod failsafe;
mod faults;
mod fixture;
mod manual_changes;
mod operations;
mod rebuilds;
mod recovery;
mod slots;
mod special_standbys;
mod stray_copies;
