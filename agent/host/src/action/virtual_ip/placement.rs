//! Decides which interface gets a virtual IP, and tells a virtual IP from the host's own address.

use std::net::IpAddr;

use baton_model::{action::virtual_ip::CidrAddress, outcome::Fault};

use crate::system::network::{InterfaceAddress, NetworkInterface};

/// Returns every assignment of `ip` on this host. Fails if it is the host's own address.
pub(super) fn find_virtual_ip(ip: IpAddr, addresses: &[InterfaceAddress]) -> Result<Vec<InterfaceAddress>, Fault> {
    let found: Vec<_> = addresses.iter().filter(|assigned| assigned.address.ip == ip).copied().collect();
    if found.iter().any(|assigned| is_own_address(assigned, addresses)) {
        return Err(Fault::new(
            btn::ADDRESS_IS_OWN,
            format!("{ip} is this host's own address, not a virtual IP: its interface has no other primary address"),
            "Choose an unused address. If this is a virtual IP that was added by hand, remove it with \"ip address \
             del\" and let Baton assign it.",
        ));
    }
    Ok(found)
}

/// Whether the address is the only primary one of its family on the interface. An address that Baton added never is, so
/// that it can still be removed after the host has lost its own address.
fn is_own_address(assigned: &InterfaceAddress, addresses: &[InterfaceAddress]) -> bool {
    let is_primary = |other: &&InterfaceAddress| {
        other.interface_index == assigned.interface_index
            && other.address.ip.is_ipv4() == assigned.address.ip.is_ipv4()
            && other.is_global
            && !other.is_secondary
            && !other.is_virtual
    };
    addresses.iter().filter(is_primary).eq([assigned])
}

/// Whether the kernel would by default remove other addresses together with this one.
pub(super) fn has_secondaries(assigned: &InterfaceAddress, addresses: &[InterfaceAddress]) -> bool {
    let is_secondary = |other: &InterfaceAddress| {
        other.is_secondary
            && other.interface_index == assigned.interface_index
            && assigned.address.contains(other.address.ip)
    };
    assigned.address.ip.is_ipv4() && !assigned.is_secondary && addresses.iter().any(is_secondary)
}

/// Returns the interface called `name`, or by default the one that has the address or is in its subnet.
pub(super) fn choose_interface<'a>(
    address: CidrAddress,
    name: Option<&str>,
    interfaces: &'a [NetworkInterface],
    addresses: &[InterfaceAddress],
) -> Result<&'a NetworkInterface, Fault> {
    let refuse = |problem: String, remedy: &str| {
        Err(Fault::new(btn::NO_INTERFACE, format!("cannot assign the virtual IP {address}: {problem}"), remedy))
    };
    let addresses_of = |interface: &NetworkInterface| -> Vec<CidrAddress> {
        addresses.iter().filter(|own| own.interface_index == interface.index).map(|own| own.address).collect()
    };
    let is_in_subnet = |interface: &&NetworkInterface| {
        let overlaps = |own: &CidrAddress| own.contains(address.ip) || address.contains(own.ip);
        !interface.is_loopback && addresses_of(interface).iter().any(overlaps)
    };
    let holder = interfaces.iter().find(|interface| addresses_of(interface).iter().any(|own| own.ip == address.ip));
    let candidates: Vec<&NetworkInterface> = match (name, holder) {
        (Some(name), _) => interfaces.iter().filter(|interface| interface.name == name).collect(),
        (None, Some(holder)) => vec![holder],
        (None, None) => interfaces.iter().filter(is_in_subnet).collect(),
    };
    let interface = match (candidates.as_slice(), name) {
        ([only], _) => *only,
        ([], Some(name)) => {
            let problem = format!("this host has no interface {name:?}, only {}", format_names(interfaces));
            return refuse(problem, "Correct the interface name, or omit it to use the one in the address's subnet.");
        }
        ([], None) => {
            let problem = "no interface of this host has an address in that subnet".to_owned();
            return refuse(problem, "Correct the address, or name the interface.");
        }
        (several, _) => {
            let names = format_names(several.iter().copied());
            return refuse(format!("several interfaces are in that subnet: {names}"), "Name the interface.");
        }
    };
    if let Some(holder) = holder.filter(|holder| holder.index != interface.index) {
        let problem = format!("it is already assigned to {}, not to {}", holder.name, interface.name);
        return refuse(problem, "Remove it from that interface, or correct the interface name.");
    }
    if !interface.is_up {
        return refuse(format!("{} is down or has no carrier", interface.name), "Bring the interface up, then retry.");
    }
    // With another prefix length, the address would get its own route and become the source of outgoing connections.
    let mut subnets = addresses_of(interface);
    subnets.retain(|own| own.ip != address.ip && own.contains(address.ip));
    let fits = address.is_single_address() || subnets.iter().any(|own| own.prefix_len == address.prefix_len);
    match subnets.first() {
        Some(own) if !fits => refuse(
            format!("its prefix length differs from that of {own} on {}", interface.name),
            &format!("Write {}/{}.", address.ip, own.prefix_len),
        ),
        _ => Ok(interface),
    }
}

fn format_names<'a>(interfaces: impl IntoIterator<Item = &'a NetworkInterface>) -> String {
    interfaces.into_iter().map(|interface| interface.name.as_str()).collect::<Vec<_>>().join(", ")
}
