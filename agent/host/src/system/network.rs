//! Reads and changes the IP addresses of this host's network interfaces. Only Linux is supported.

use std::{fmt, io, path::Path, time::Duration};

use baton_model::{action::virtual_ip::CidrAddress, outcome::Fault};

use super::blocking::run_blocking_io;

pub mod neighbor_packets;
#[cfg(unix)]
mod netlink;
#[cfg(unix)]
mod packet_socket;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use self::{
    netlink::{add_address, enable_loopback, list_addresses, list_interfaces, promote_secondaries, remove_address},
    packet_socket::{announce_address, find_other_owner},
};
#[cfg(windows)]
pub use windows::*;

/// An Ethernet address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MacAddress(pub [u8; 6]);

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkInterface {
    pub index: u32,
    pub name: String,
    /// Whether the interface is enabled and has a carrier.
    pub is_up: bool,
    pub is_loopback: bool,
    /// `None` if the interface does not use ARP and neighbor discovery over Ethernet, as a tunnel does not.
    pub mac: Option<MacAddress>,
}

/// An IP address that one of this host's interfaces has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InterfaceAddress {
    pub interface_index: u32,
    pub address: CidrAddress,
    /// False for loopback and link-local addresses.
    pub is_global: bool,
    /// Whether this is an additional address in its IPv4 subnet, or a temporary IPv6 address.
    pub is_secondary: bool,
    /// Whether the address is both permanent and deprecated, as those that [`add_address`] adds are.
    pub is_virtual: bool,
    /// Whether the kernel has disabled this IPv6 address, because another machine had it.
    pub is_disabled: bool,
}

/// Runs one of this module's functions on its own thread, because a stuck network driver blocks all of them. `purpose`
/// completes the error message "cannot …".
pub async fn run_network_call<T: Send + 'static>(
    purpose: &str,
    timeout: Duration,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Fault> {
    // All calls enter the same name instead of a path, so that further calls fail at once while one is hung.
    let result = run_blocking_io(timeout, |handle| handle.enter(Path::new("netlink")).and_then(|()| call())).await;
    result.map_err(|error| {
        let remedy = match error.kind() {
            io::ErrorKind::PermissionDenied => {
                "Run the agent as root, or give it the capabilities CAP_NET_ADMIN and CAP_NET_RAW."
            }
            _ => "Check the interface with \"ip address\" and in the kernel log, then retry.",
        };
        Fault::new(btn::ADDRESS_CHANGE_FAILED, format!("cannot {purpose}: {error}"), remedy)
    })
}
