//! Rejects the actions that Windows does not support, before they inspect the host.

use baton_model::{
    action::{ActionSpec, Capability},
    outcome::Fault,
};

pub fn check(action: &ActionSpec) -> Result<(), Fault> {
    if cfg!(unix) || !action.has(Capability::LinuxOnly) {
        return Ok(());
    }
    let remedy = match action.has(Capability::HoldsAddress) {
        true => "Move clients with dns.record or a load balancer instead.",
        false => "Run the step on another host, or use service.start and service.stop to control the server.",
    };
    Err(Fault::new(
        btn::REQUIRES_LINUX,
        format!("action {} requires a Linux host, but this host runs Windows.", action.name),
        remedy,
    ))
}
