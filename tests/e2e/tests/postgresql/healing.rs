//! Tests of a self-healing group of three PostgreSQL servers. They need root.

mod clients;
mod commit_obstacles;
mod detection;
mod failsafe;
mod faults;
mod fixture;
mod interrupted_moves;
mod loop_disk;
mod forecast;
mod manual_changes;
mod operations;
mod rebuilds;
mod recovery;
mod routing;
mod slots;
mod storage;
mod stray_copies;
mod unattended;
mod witness;

mod long {
    mod faults;
    mod routing;
    mod saturation;
    mod special_standbys;
}
