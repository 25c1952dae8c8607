//! Tests of a self-healing group of three PostgreSQL servers. They need root.

mod clients;
mod detection;
mod failsafe;
mod fixture;
mod forecast;
mod manual_changes;
mod operations;
mod rebuilds;
mod recovery;
mod slots;
mod stray_copies;

mod long {
    mod faults;
    mod special_standbys;
}
