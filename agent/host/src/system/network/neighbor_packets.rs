//! Builds and recognizes the packets that detect a duplicate address and announce a new one: ARP for IPv4 (RFC 5227),
//! and neighbor discovery for IPv6 (RFC 4861 and 4862).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::MacAddress;

pub const ICMPV6: u8 = 58;
/// The offset of the "next header" field in an IPv6 packet.
pub const IPV6_NEXT_HEADER_OFFSET: usize = 6;
const IPV6_HEADER_BYTES: usize = 40;
/// Receivers discard neighbor discovery packets with any other hop limit.
const HOP_LIMIT: u8 = 255;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
/// Tells receivers to replace the MAC address that they have cached.
const OVERRIDE_FLAG: u8 = 0x20;
/// The type and length of the option that contains the target's MAC address.
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODE_PREFIX: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// The hardware type (Ethernet), the protocol (IPv4), and the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: [u8; 2] = [0, 1];
const ARP_SENDER_IP_OFFSET: usize = 14;

/// A packet without its Ethernet header.
pub struct NeighborPacket {
    pub destination: MacAddress,
    pub bytes: Vec<u8>,
}

impl NeighborPacket {
    /// Asks whether any machine has `ip`. The packet has no source address, so it changes no neighbor's cache.
    pub fn probe(mac: MacAddress, ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::arp_request(mac, Ipv4Addr::UNSPECIFIED, ip),
            IpAddr::V6(ip) => {
                let group = Ipv6Addr::from_bits(SOLICITED_NODE_PREFIX.to_bits() | (ip.to_bits() & 0x00ff_ffff));
                let message = [&[NEIGHBOR_SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets()].concat();
                Self::icmpv6(Ipv6Addr::UNSPECIFIED, group, message)
            }
        }
    }

    /// Tells all neighbors that `ip` is now at `mac`.
    pub fn announcement(mac: MacAddress, ip: IpAddr) -> Self {
        match ip {
            IpAddr::V4(ip) => Self::arp_request(mac, ip, ip),
            IpAddr::V6(ip) => {
                let header = [NEIGHBOR_ADVERTISEMENT, 0, 0, 0, OVERRIDE_FLAG, 0, 0, 0];
                Self::icmpv6(ip, ALL_NODES, [&header[..], &ip.octets(), &TARGET_MAC_OPTION, &mac.0].concat())
            }
        }
    }

    fn arp_request(mac: MacAddress, sender: Ipv4Addr, target: Ipv4Addr) -> Self {
        let bytes = [&ARP_HEADER[..], &ARP_REQUEST, &mac.0, &sender.octets(), &[0; 6], &target.octets()].concat();
        Self { destination: MacAddress([0xff; 6]), bytes }
    }

    /// Adds the checksum and the IPv6 header to an ICMPv6 message for a multicast group.
    fn icmpv6(source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Self {
        let (addresses, length) = ([source.octets(), group.octets()].concat(), (message.len() as u16).to_be_bytes());
        let checksum = internet_checksum(&[&addresses[..], &length, &[0, ICMPV6], &message].concat());
        message[2..4].copy_from_slice(&checksum.to_be_bytes());
        let [.., a, b, c, d] = group.octets();
        Self {
            destination: MacAddress([0x33, 0x33, a, b, c, d]),
            bytes: [&[0x60, 0, 0, 0][..], &length, &[ICMPV6, HOP_LIMIT], &addresses, &message].concat(),
        }
    }
}

/// Whether a received ARP or IPv6 packet shows that its sender has `ip`.
pub fn claims_address(packet: &[u8], ip: IpAddr) -> bool {
    let has = |offset: usize, bytes: &[u8]| packet.get(offset..).is_some_and(|rest| rest.starts_with(bytes));
    match ip {
        IpAddr::V4(ip) => has(0, &ARP_HEADER) && has(ARP_SENDER_IP_OFFSET, &ip.octets()),
        IpAddr::V6(ip) => {
            has(IPV6_NEXT_HEADER_OFFSET, &[ICMPV6, HOP_LIMIT])
                && has(IPV6_HEADER_BYTES, &[NEIGHBOR_ADVERTISEMENT])
                && has(IPV6_HEADER_BYTES + 8, &ip.octets())
        }
    }
}

/// The checksum of RFC 1071, over an even number of bytes.
fn internet_checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    !words.fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_announcement_of_same_address_claims_it() {
        let mac = MacAddress([2, 0, 0, 0, 0, 1]);
        for pair in [["10.0.0.10", "10.0.0.11"], ["fd00::10", "fd00::11"]] {
            let [ip, other] = pair.map(|text| text.parse::<IpAddr>().expect("an address"));
            let announcement = NeighborPacket::announcement(mac, ip).bytes;
            assert!(claims_address(&announcement, ip) && !claims_address(&announcement, other));
            assert!(!claims_address(&announcement[..16], ip) && !claims_address(&[], ip));
            assert!(!claims_address(&NeighborPacket::probe(mac, ip).bytes, ip));
        }
    }
}
