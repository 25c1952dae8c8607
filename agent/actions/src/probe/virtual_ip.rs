//! Probes whether this host has a virtual IP. The primary also announces it periodically, and looks for a duplicate.

use std::{io, net::IpAddr, time::Duration};

use baton_agent_host::{
    action::{
        ActionContext,
        virtual_ip::{parse_address, read_addresses},
    },
    probe_result::ProbeResult,
    system::network::{self, MacAddress, run_network_call},
};
use baton_model::outcome::Fault;
use tokio::time::Instant;

/// A neighbor that has missed the announcement after a move uses the old host for at most this long.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct VirtualIpMonitor {
    ip: IpAddr,
    announced: Option<Instant>,
    /// Another machine that had the address at the last announcement.
    other_owner: Option<MacAddress>,
}

impl VirtualIpMonitor {
    pub(super) fn new(address: &str) -> Result<Self, Fault> {
        Ok(Self { ip: parse_address(address)?.ip, announced: None, other_owner: None })
    }

    pub(super) async fn check(&self, context: &ActionContext) -> ProbeResult {
        let ip = self.ip;
        let addresses = match read_addresses(context).await {
            Ok(addresses) => addresses,
            Err(fault) => return ProbeResult::Unknown(fault.to_string()),
        };
        match addresses.iter().filter(|assigned| assigned.address.ip == ip).min_by_key(|assigned| assigned.is_disabled)
        {
            None => ProbeResult::Stopped(format!("{ip} is not assigned to this host")),
            Some(assigned) if assigned.is_disabled => {
                ProbeResult::Unhealthy(format!("the kernel has disabled {ip}, because another machine had it"))
            }
            Some(assigned) => ProbeResult::Healthy(format!("{} is assigned to this host", assigned.address)),
        }
    }

    /// Returns a description of the conflict if another machine has the address too.
    pub(super) async fn announce(&mut self, context: &ActionContext) -> Result<Option<String>, Fault> {
        let ip = self.ip;
        if self.announced.is_none_or(|at| at.elapsed() >= ANNOUNCEMENT_INTERVAL) {
            self.announced = Some(Instant::now());
            context.policy().check_virtual_ip(&ip.to_string())?;
            let purpose = format!("announce {ip}");
            self.other_owner = run_network_call(&purpose, context.lookup_timeout(), move || announce(ip)).await?;
        }
        Ok(self.other_owner.map(|owner| format!("{ip} is also in use by another machine, {owner}. Remove it there")))
    }
}

/// Announces the address on each interface that has it. Returns another machine that has it too.
fn announce(ip: IpAddr) -> io::Result<Option<MacAddress>> {
    let (addresses, interfaces) = (network::list_addresses()?, network::list_interfaces()?);
    let own_macs: Vec<MacAddress> = interfaces.iter().filter_map(|interface| interface.mac).collect();
    let mut other_owner = None;
    for interface in interfaces {
        let mut own = addresses.iter().filter(|assigned| assigned.interface_index == interface.index);
        let has_address = own.any(|assigned| assigned.address.ip == ip && !assigned.is_disabled);
        if let Some(mac) = interface.mac.filter(|_| has_address) {
            // In this order, because the address may move while the search waits for replies.
            network::announce_address(interface.index, mac, ip)?;
            other_owner = other_owner.or(network::find_other_owner(interface.index, mac, ip, &own_macs)?);
        }
    }
    Ok(other_owner)
}
