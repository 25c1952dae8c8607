//! Rejects the actions that Windows does not support: managing PostgreSQL servers through their files, starting or
//! stopping Slony's slon daemons, and virtual IPs.

use baton_model::outcome::Fault;

pub fn check(action: &str) -> Result<(), Fault> {
    if action == "net.virtual_ip" {
        let message = "action net.virtual_ip requires a Linux host, but this host runs Windows.";
        return Err(Fault::new("BTN-0562", message, "Move clients with dns.record or a load balancer instead."));
    }
    let is_postgres = action.starts_with("pg.") || action.starts_with("replica.");
    if !is_postgres && !["slony.start", "slony.stop"].contains(&action) {
        return Ok(());
    }
    let message = format!("action {action} requires a Linux host, but this host runs Windows.");
    Err(Fault::new(
        "BTN-0562",
        message,
        "Run the step on another host, or use service.start and service.stop to control the server.",
    ))
}
