//! Tests of a self-healing group of three PostgreSQL servers. They need root.

mod archive;
mod availability;
mod clients;
mod closing;
mod commit_obstacles;
mod dead_ends;
mod detection;
mod emergency;
mod failsafe;
mod faults;
mod fixture;
mod harm;
mod incidents;
mod interrupted_moves;
mod layouts;
mod loop_disk;
mod forecast;
mod maintenance;
mod manual_changes;
mod operations;
mod partitions;
mod rebuilds;
mod readable;
mod recovery;
mod rehearsal;
mod routing;
mod settings;
mod sites;
mod slots;
mod storage;
mod stray_copies;
mod takeover;
mod unattended;
mod witness;
mod workload;

mod long {
    mod crash_loops;
    mod closed_port;
    mod damaged_servers;
    mod databases;
    mod distance;
    mod faults;
    mod haproxy;
    mod late_address;
    mod name_service;
    mod planned_stop;
    mod routing;
    mod saturation;
    mod special_standbys;
    mod tablespaces;
    mod unreplicated;
}
