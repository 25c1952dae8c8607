//! Probes whether this host has a virtual IP.

use std::net::IpAddr;

use super::ProbeResult;
use crate::action::{ActionContext, virtual_ip::read_addresses};

pub(super) async fn check(ip: IpAddr, context: &ActionContext) -> ProbeResult {
    let addresses = match read_addresses(context).await {
        Ok(addresses) => addresses,
        Err(fault) => return ProbeResult::Unknown(fault.to_string()),
    };
    match addresses.iter().filter(|assigned| assigned.address.ip == ip).min_by_key(|assigned| assigned.is_disabled) {
        None => ProbeResult::Stopped(format!("{ip} is not assigned to this host")),
        Some(assigned) if assigned.is_disabled => {
            ProbeResult::Unhealthy(format!("the kernel has disabled {ip}, because another machine had it"))
        }
        Some(assigned) => ProbeResult::Healthy(format!("{} is assigned to this host", assigned.address)),
    }
}
