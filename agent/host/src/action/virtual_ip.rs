//! `net.virtual_ip`: assigns an address to this host and announces it, or removes it.

use std::net::IpAddr;

use async_trait::async_trait;
use baton_model::{
    action::virtual_ip::{CidrAddress, VirtualIpParams},
    outcome::{DryRunObservation, Fault},
};

use super::{ActionContext, ActionFailure, ActionSuccess, BindAction, HostAction};
use crate::system::network::{self, InterfaceAddress, MacAddress, NetworkInterface, run_network_call};

mod placement;

impl BindAction for VirtualIpParams {
    fn bind(&self) -> Result<Box<dyn HostAction>, Fault> {
        let address = parse_address(&self.address)?;
        Ok(match self.absent {
            true => Box::new(RemoveVirtualIp { ip: address.ip }),
            false => Box::new(AssignVirtualIp { address, interface: self.interface.clone() }),
        })
    }
}

pub fn parse_address(text: &str) -> Result<CidrAddress, Fault> {
    CidrAddress::parse_virtual(text)
        .map_err(|(message, remedy)| Fault::new(btn::INVALID_PARAMS, message, format!("To correct it, {remedy}.")))
}

pub async fn read_addresses(context: &ActionContext) -> Result<Vec<InterfaceAddress>, Fault> {
    run_network_call("list this host's IP addresses", context.lookup_timeout(), network::list_addresses).await
}

struct AssignVirtualIp {
    address: CidrAddress,
    interface: Option<String>,
}

/// The state of the host before an address is assigned.
struct AssignmentState {
    interface: NetworkInterface,
    /// The virtual IP, if the interface already has it.
    existing: Option<InterfaceAddress>,
    own_macs: Vec<MacAddress>,
}

impl AssignmentState {
    fn is_assigned(&self) -> bool {
        self.existing.is_some_and(|existing| !existing.is_disabled)
    }
}

impl AssignVirtualIp {
    async fn inspect(&self, context: &ActionContext) -> Result<AssignmentState, Fault> {
        let addresses = read_addresses(context).await?;
        let purpose = "list this host's network interfaces";
        let interfaces = run_network_call(purpose, context.lookup_timeout(), network::list_interfaces).await?;
        let assigned = placement::find_virtual_ip(self.address.ip, &addresses)?;
        let interface = placement::choose_interface(self.address, self.interface.as_deref(), &interfaces, &addresses)?;
        Ok(AssignmentState {
            existing: assigned.into_iter().find(|assigned| assigned.interface_index == interface.index),
            interface: interface.clone(),
            own_macs: interfaces.iter().filter_map(|interface| interface.mac).collect(),
        })
    }

    async fn check_for_duplicate(&self, state: &AssignmentState, context: &ActionContext) -> Result<(), Fault> {
        let Some(mac) = state.interface.mac else { return Ok(()) };
        let (ip, name, index) = (self.address.ip, &state.interface.name, state.interface.index);
        let (purpose, own_macs) = (format!("check whether {ip} is in use on {name}"), state.own_macs.clone());
        let find = move || network::find_other_owner(index, mac, ip, &own_macs);
        let Some(owner) = run_network_call(&purpose, context.lookup_timeout(), find).await? else { return Ok(()) };
        Err(Fault::new(
            btn::ADDRESS_IN_USE,
            format!("the virtual IP {ip} is in use by another machine: {owner} answers for it on {name}"),
            "Find the machine with that MAC address, which may be the old primary. Remove the address there or power \
             the machine off, then retry the step.",
        ))
    }

    async fn add(&self, state: &AssignmentState, context: &ActionContext) -> Result<(), ActionFailure> {
        let (address, index, disabled) = (self.address, state.interface.index, state.existing);
        let purpose = format!("assign {address} to {}", state.interface.name);
        if context.is_cancelled() {
            let message = format!("cannot {purpose}: the step was cancelled or timed out");
            return Err(Fault::new(btn::ADDRESS_CHANGE_FAILED, message, "Retry the step.").into());
        }
        let add = move || {
            disabled.map_or(Ok(()), network::remove_address)?;
            network::add_address(index, address)
        };
        run_network_call(&purpose, context.lookup_timeout(), add).await.map_err(ActionFailure::UnknownOutcome)
    }
}

#[async_trait]
impl HostAction for AssignVirtualIp {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let state = self.inspect(context).await?;
        let (address, name) = (self.address, &state.interface.name);
        Ok(match state.is_assigned() {
            true => DryRunObservation::InPlace { note: format!("{} is assigned to {name}", address.ip) },
            false => DryRunObservation::Differs { change: format!("assign {address} to {name}") },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let state = self.inspect(context).await?;
        let (address, name, index) = (self.address, &state.interface.name, state.interface.index);
        self.check_for_duplicate(&state, context).await?;
        let assigned = if state.is_assigned() {
            format!("{} was already assigned to {name}", address.ip)
        } else {
            self.add(&state, context).await?;
            format!("assigned {address} to {name}")
        };
        let summary = match state.interface.mac {
            Some(mac) => {
                let purpose = format!("announce {} on {name}", address.ip);
                let announce = move || network::announce_address(index, mac, address.ip);
                run_network_call(&purpose, context.lookup_timeout(), announce).await?;
                format!("{assigned}; announced it at {mac}")
            }
            None => format!("{assigned}; not checked for a duplicate or announced, because {name} does not use ARP"),
        };
        Ok(ActionSuccess { changed: Some(!state.is_assigned()), ..ActionSuccess::new(summary) })
    }

    /// The neighbors may still have another machine's MAC address, and this host cannot see their caches.
    fn acts_when_in_place(&self) -> bool {
        true
    }
}

/// Removes the address from every interface, so that fencing does not depend on a correct interface name.
struct RemoveVirtualIp {
    ip: IpAddr,
}

#[async_trait]
impl HostAction for RemoveVirtualIp {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        Ok(match placement::find_virtual_ip(self.ip, &read_addresses(context).await?)?.first() {
            None => DryRunObservation::InPlace { note: format!("{} is not assigned to this host", self.ip) },
            Some(assigned) => DryRunObservation::Differs { change: format!("remove {}", assigned.address) },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let addresses = read_addresses(context).await?;
        let found = placement::find_virtual_ip(self.ip, &addresses)?;
        for assigned in found.iter().copied() {
            let has_secondaries = placement::has_secondaries(&assigned, &addresses);
            let remove = move || {
                if has_secondaries {
                    network::promote_secondaries(assigned.interface_index)?;
                }
                network::remove_address(assigned)
            };
            let purpose = format!("remove {}", assigned.address);
            run_network_call(&purpose, context.lookup_timeout(), remove)
                .await
                .map_err(ActionFailure::UnknownOutcome)?;
        }
        let summary = match found.first() {
            Some(assigned) => format!("removed {}", assigned.address),
            None => format!("{} is not assigned to this host", self.ip),
        };
        Ok(ActionSuccess { changed: Some(!found.is_empty()), ..ActionSuccess::new(summary) })
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}
