//! End-to-end tests that run real coordinators, agents and the `baton` CLI as processes.

mod admission;
mod audit_trail;
mod authority;
mod clocks;
mod crashes;
mod dns_add_on;
mod first_step;
mod named_groups;
mod grpcurl;
mod handover;
mod host_access;
mod identities;
mod skipped_hosts;
mod supersession;
mod loss;
mod members;
mod notifications;
mod passwords;
mod peer_checks;
mod recovery;
mod repairs;
mod revocation;
mod routes;
mod secrets;
mod site_moves;
mod stale_orders;
mod stale_status;
mod upgrades;
mod virtual_ip_add_on;

mod long {
    mod cloned_host;
    mod mixed;
    mod newer_entry;
    mod quorum;
    mod real_loss;
    mod rolling;
    mod stalled_disk;
}
