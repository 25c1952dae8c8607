//! Probes whether this host has a virtual IP, and announces the address periodically.

use std::{net::IpAddr, time::Duration};

use baton_model::outcome::Fault;
use tokio::time::Instant;

use super::ProbeResult;
use crate::{
    action::{
        ActionContext,
        virtual_ip::{parse_address, read_addresses},
    },
    host::network::{self, run_network_call},
};

/// A neighbor that has missed the announcement after a move uses the old host for at most this long.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct VirtualIpMonitor {
    ip: IpAddr,
    announced: Option<Instant>,
}

impl VirtualIpMonitor {
    pub(super) fn new(address: &str) -> Result<Self, Fault> {
        Ok(Self { ip: parse_address(address)?.ip, announced: None })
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

    pub(super) async fn announce(&mut self, context: &ActionContext) -> Result<(), Fault> {
        if self.announced.is_some_and(|at| at.elapsed() < ANNOUNCEMENT_INTERVAL) {
            return Ok(());
        }
        self.announced = Some(Instant::now());
        let ip = self.ip;
        context.policy().check_virtual_ip(&ip.to_string())?;
        let announce = move || {
            let addresses = network::list_addresses()?;
            for interface in network::list_interfaces()? {
                let mut own = addresses.iter().filter(|assigned| assigned.interface_index == interface.index);
                let has_address = own.any(|assigned| assigned.address.ip == ip && !assigned.is_disabled);
                if let Some(mac) = interface.mac.filter(|_| has_address) {
                    network::announce_address(interface.index, mac, ip)?;
                }
            }
            Ok(())
        };
        run_network_call(&format!("announce {ip}"), context.lookup_timeout(), announce).await
    }
}
