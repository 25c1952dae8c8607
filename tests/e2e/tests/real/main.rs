//! Tests with services from Debian packages, under a real systemd on virtual hosts. Baton moves them while clients
//! write continuously to both hosts. Also tests Baton's own packages on such hosts.

mod clients;
mod group;
mod host;
mod labs;
mod moves;
mod pgbouncer;
mod pooled_clients;
mod record;
mod service;
mod tutorials;
mod world;

mod long {
    mod packages;
    mod postgresql;
    mod systems;
    mod virtual_ip;
}
