//! Virtual IPs are not supported on Windows. `supported_actions` rejects the action before it calls these functions.

use std::{io, net::IpAddr};

use baton_model::action::virtual_ip::CidrAddress;

use super::{InterfaceAddress, MacAddress, NetworkInterface};

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn list_addresses() -> io::Result<Vec<InterfaceAddress>> {
    unsupported()
}

pub fn list_interfaces() -> io::Result<Vec<NetworkInterface>> {
    unsupported()
}

pub fn add_address(_: u32, _: CidrAddress) -> io::Result<()> {
    unsupported()
}

pub fn remove_address(_: InterfaceAddress) -> io::Result<()> {
    unsupported()
}

pub fn promote_secondaries(_: u32) -> io::Result<()> {
    unsupported()
}

pub fn find_other_owner(_: u32, _: MacAddress, _: IpAddr, _: &[MacAddress]) -> io::Result<Option<MacAddress>> {
    unsupported()
}

pub fn announce_address(_: u32, _: MacAddress, _: IpAddr) -> io::Result<()> {
    unsupported()
}
