//! An action that assigns or removes a virtual IP address.
//!
//! To keep an address on the primary, use the add-on [`virtual-ip@1`](../../products/postgresql-clients.md) instead of
//! writing the steps yourself.

use std::{fmt, net::IpAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{requirements::PolicyRequirement, spec::spec, validate::InvalidActionParams};

/// Assigns an IPv4 or IPv6 address to the host, or removes it. Linux only.
///
/// - Policy: the address, under `virtual_ips`.
///
/// Before it assigns the address, the action probes the network for 0.3 seconds, and fails with BTN-0545 if another
/// machine has the address. A dry run does not probe. The action then announces the address with gratuitous ARP or
/// neighbor advertisements, even if the host already had it. On an interface without ARP, such as a tunnel, it neither
/// probes nor announces.
///
/// The address does not survive a reboot. `ip address` shows it as `deprecated`, which only keeps the host from using
/// it as the source of outgoing connections.
///
/// If the address is the only primary address of an interface, it is taken to be the host's own and is never removed
/// (BTN-0546). If the kernel would remove other addresses together with the virtual IP, the agent first enables
/// `promote_secondaries` on that interface.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VirtualIpParams {
    /// The IPv4 or IPv6 address with its prefix length, such as `10.0.0.10/24`.
    pub address: String,
    /// The network interface that gets the address. Default: the one that has an address in the same subnet.
    #[serde(default)]
    pub interface: Option<String>,
    /// Remove the address from every interface of the host.
    #[serde(default)]
    pub absent: bool,
}

spec! {
    VirtualIpParams = "net.virtual_ip", Mutating, level: 7, timeout: 60,
        [HoldsAddress, RoutesClients, StopsComponent, LinuxOnly];
    policy: |p, needs| needs.declared.push(PolicyRequirement::VirtualIp(CidrAddress::policy_entry(&p.address)));
    check: |p, _| CidrAddress::parse_virtual(&p.address).err();
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VirtualIpProbe {
    /// The IPv4 or IPv6 address with its prefix length, such as `10.0.0.10/24`.
    pub address: String,
}

/// An IP address with the prefix length of its subnet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CidrAddress {
    pub ip: IpAddr,
    pub prefix_len: u8,
}

impl CidrAddress {
    /// Parses an address that can move between hosts.
    pub fn parse_virtual(text: &str) -> Result<Self, InvalidActionParams> {
        const FORMAT: &str = "write the address and the prefix length of its subnet, as in 10.0.0.10/24 or fd00::10/64";
        const CHOOSE_ANOTHER: &str = "choose an unused unicast address in the hosts' subnet";
        let invalid = |problem: &str, remedy| (format!("the virtual IP {text:?} {problem}"), remedy);
        let ip = Self::ip_of(text).ok_or_else(|| invalid("is not a valid IP address", FORMAT))?;
        let (_, prefix) = text.split_once('/').ok_or_else(|| invalid("has no prefix length", FORMAT))?;
        let prefix_len = prefix.parse().ok().filter(|length| (1..=address_bits(ip)).contains(length));
        let address =
            Self { ip, prefix_len: prefix_len.ok_or_else(|| invalid("has an invalid prefix length", FORMAT))? };
        let is_reserved = match ip {
            IpAddr::V4(ip) => ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
        };
        if is_reserved || ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() {
            return Err(invalid("is a reserved address", CHOOSE_ANOTHER));
        }
        // A subnet of one or two addresses has no network or broadcast address.
        let (mask, host) = (address.host_mask(), to_bits(ip) & address.host_mask());
        if mask > 1 && (host == 0 || (ip.is_ipv4() && host == mask)) {
            return Err(invalid("is the network or broadcast address of its subnet", CHOOSE_ANOTHER));
        }
        Ok(address)
    }

    /// Parses an IP address, and ignores any prefix length after it.
    pub fn ip_of(text: &str) -> Option<IpAddr> {
        text.split('/').next()?.parse().ok()
    }

    /// The form in which a policy lists an address: in its shortest notation, without the prefix length. Other text,
    /// such as a pattern, is returned unchanged.
    pub fn policy_entry(text: &str) -> String {
        Self::ip_of(text).map_or_else(|| text.to_owned(), |ip| ip.to_string())
    }

    /// Whether `ip` is in this address's subnet.
    pub fn contains(self, ip: IpAddr) -> bool {
        ip.is_ipv4() == self.ip.is_ipv4() && (to_bits(ip) ^ to_bits(self.ip)) & !self.host_mask() == 0
    }

    /// Whether the subnet consists of this address alone: `/32` or `/128`.
    pub fn is_single_address(self) -> bool {
        self.host_mask() == 0
    }

    fn host_mask(self) -> u128 {
        let host_bits = address_bits(self.ip).saturating_sub(self.prefix_len);
        1_u128.checked_shl(host_bits.into()).map_or(u128::MAX, |size| size - 1)
    }
}

impl fmt::Display for CidrAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix_len)
    }
}

fn address_bits(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn to_bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_virtual_ips_are_rejected_with_the_reason() {
        for (text, expected) in [
            ("10.0.0.10", "no prefix length"),
            ("db.example.com/24", "not a valid IP address"),
            ("10.0.0.010/24", "not a valid IP address"),
            ("10.0.0.10/33", "invalid prefix length"),
            ("10.0.0.10/0", "invalid prefix length"),
            ("10.0.0.10/255.255.255.0", "invalid prefix length"),
            ("10.0.0.0/24", "network or broadcast"),
            ("10.0.0.255/24", "network or broadcast"),
            ("fd00::/64", "network or broadcast"),
            ("127.0.0.2/8", "reserved"),
            ("224.0.0.18/32", "reserved"),
            ("fe80::10/64", "reserved"),
        ] {
            let (message, _) = CidrAddress::parse_virtual(text).expect_err(text);
            assert!(message.contains(expected) && message.contains(text), "{message}");
        }
    }

    #[test]
    fn subnet_contains_only_addresses_with_its_prefix_and_family() {
        for (subnet, ip, expected) in [
            ("10.0.0.255/23", "10.0.1.7", true),
            ("10.0.0.10/24", "10.0.1.7", false),
            ("10.0.0.0/31", "10.0.0.1", true),
            ("10.0.0.10/32", "10.0.0.11", false),
            ("fd00::10/64", "fd00::ffff:1", true),
            ("fd00::10/64", "fd00:0:0:1::10", false),
            ("10.0.0.10/24", "::10.0.0.11", false),
        ] {
            let address = CidrAddress::parse_virtual(subnet).expect("valid");
            assert_eq!(address.contains(ip.parse().expect("an address")), expected, "{subnet} {ip}");
        }
    }
}
