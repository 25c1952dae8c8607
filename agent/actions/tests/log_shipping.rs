//! Tests backups, restores and log shipping against simulated instances of SQL Server. Each is a process that can
//! be killed.

#[path = "log_shipping/fixture.rs"]
mod fixture;

#[path = "log_shipping/applying.rs"]
mod applying;
#[path = "log_shipping/backups.rs"]
mod backups;
#[path = "log_shipping/copying.rs"]
mod copying;
#[path = "log_shipping/health.rs"]
mod health;
#[path = "log_shipping/restores.rs"]
mod restores;
#[path = "log_shipping/shipping.rs"]
mod shipping;

/// This is not a real test. The other tests run it as a child process to serve one simulated SQL Server instance.
#[test]
#[ignore = "the process of one instance, started by the tests"]
fn instance_process() {
    fixture::serve_instance();
}
