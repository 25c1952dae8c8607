//! Lists interfaces, and lists, adds and removes addresses, through the kernel's routing netlink. All functions block.

use std::{fs, future::Future, io};

use baton_model::action::virtual_ip::CidrAddress;
use futures::TryStreamExt;
use rtnetlink::{
    Handle,
    packet_route::{
        AddressFamily,
        address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage, AddressScope},
        link::{LinkAttribute, LinkFlags, LinkLayerType, LinkMessage},
    },
};

use super::{InterfaceAddress, MacAddress, NetworkInterface};

const INFINITE_LIFETIME: u32 = u32::MAX;

pub fn list_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let messages: Vec<_> = request(|handle| handle.address().dump().execute().try_collect())?;
    Ok(messages.iter().filter_map(parse_address).collect())
}

pub fn list_interfaces() -> io::Result<Vec<NetworkInterface>> {
    let messages: Vec<_> = request(|handle| handle.link().dump().execute().try_collect())?;
    Ok(messages.iter().filter_map(parse_interface).collect())
}

/// Adds an address that is usable at once. The caller has already checked that no other machine has it.
///
/// The address is marked as deprecated. Otherwise the kernel would choose an IPv6 address as the source of outgoing
/// connections, including the agent's own, and they would break when the address moves.
pub fn add_address(interface_index: u32, address: CidrAddress) -> io::Result<()> {
    let mut lifetimes = AddressCacheInfo::default();
    (lifetimes.ifa_preferred, lifetimes.ifa_valid) = (0, INFINITE_LIFETIME);
    request(|handle| {
        let mut add = handle.address().add_ip(interface_index, address.ip, address.prefix_len);
        add.message_mut().attributes.push(AddressAttribute::CacheInfo(lifetimes));
        add.message_mut().header.flags.set(AddressHeaderFlags::NoDad, address.ip.is_ipv6());
        add.execute()
    })
}

pub fn remove_address(assigned: InterfaceAddress) -> io::Result<()> {
    let CidrAddress { ip, prefix_len } = assigned.address;
    let mut message = AddressMessage::default();
    message.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    (message.header.index, message.header.prefix_len) = (assigned.interface_index, prefix_len);
    message.attributes.push(AddressAttribute::Local(ip));
    match request(|handle| handle.address().del(message).execute()) {
        // A runbook step and the agent's own fencing may remove the address at the same time.
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
        result => result,
    }
}

/// Makes the kernel keep the other IPv4 addresses of a subnet when the first one is removed from this interface.
pub fn promote_secondaries(interface_index: u32) -> io::Result<()> {
    let interface = list_interfaces()?.into_iter().find(|interface| interface.index == interface_index);
    let name = interface.ok_or(io::ErrorKind::NotFound)?.name;
    let setting = format!("/proc/sys/net/ipv4/conf/{name}/promote_secondaries");
    // The file is read-only in most containers, so do not write it without need.
    if fs::read_to_string(&setting)?.trim() == "1" { Ok(()) } else { fs::write(&setting, "1") }
}

/// Enables the loopback interface of the calling thread's new network namespace, in which it always has index 1.
pub fn enable_loopback() -> io::Result<()> {
    request(|handle| handle.link().set(rtnetlink::LinkUnspec::new_with_ifindex(1).up().build()).execute())
}

/// Sends one request on a new connection, and waits for the whole response.
fn request<T, F>(send: impl FnOnce(&Handle) -> F) -> io::Result<T>
where
    F: Future<Output = Result<T, rtnetlink::Error>>,
{
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let (connection, handle, _notifications) = rtnetlink::new_connection()?;
        tokio::select! {
            // Check the connection first, so that a truncated list is never taken for a complete one.
            biased;
            ended = connection => Err(ended.map_or_else(io::Error::other, |()| io::Error::other("the netlink connection was closed"))),
            response = send(&handle) => response.map_err(|error| match error {
                rtnetlink::Error::NetlinkError(refusal) => refusal.to_io(),
                error => io::Error::other(error),
            }),
        }
    })
}

fn parse_address(message: &AddressMessage) -> Option<InterfaceAddress> {
    // On a point-to-point link, `Address` is the peer's. Most IPv6 addresses have no `Local`.
    let (mut local, mut address) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            _ => {}
        }
    }
    let header = &message.header;
    Some(InterfaceAddress {
        interface_index: header.index,
        address: CidrAddress { ip: local.or(address)?, prefix_len: header.prefix_len },
        is_global: header.scope == AddressScope::Universe,
        is_secondary: header.flags.contains(AddressHeaderFlags::Secondary),
        is_virtual: header.flags.contains(AddressHeaderFlags::Permanent | AddressHeaderFlags::Deprecated),
        is_disabled: header.flags.contains(AddressHeaderFlags::DadFailed),
    })
}

fn parse_interface(message: &LinkMessage) -> Option<NetworkInterface> {
    let (mut name, mut mac) = (None, None);
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(text) => name = Some(text.clone()),
            LinkAttribute::Address(bytes) => mac = bytes.as_slice().try_into().ok().map(MacAddress),
            _ => {}
        }
    }
    let header = &message.header;
    let uses_arp = header.link_layer_type == LinkLayerType::Ether && !header.flags.contains(LinkFlags::NoArp);
    Some(NetworkInterface {
        index: header.index,
        name: name?,
        is_up: header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        is_loopback: header.flags.contains(LinkFlags::Loopback),
        mac: mac.filter(|_| uses_arp),
    })
}
