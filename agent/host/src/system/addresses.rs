//! Determines whether an address belongs to this host. A virtual IP, load balancer or DNS name may point to another
//! machine, and a response from that machine says nothing about this host.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use tokio::{net::lookup_host, time::timeout};

const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a name or address points to this host, or `None` if it cannot be resolved.
pub async fn resolves_to_this_host(host: &str, port: u16) -> Option<bool> {
    let mut found = timeout(DNS_TIMEOUT, lookup_host((host, port))).await.ok()?.ok()?;
    Some(found.any(|address| is_own(address.ip(), source_address(address)) || is_assigned_ipv4(address)))
}

/// The local address from which this host would reach another host, or `None` if there is no route or no such name.
pub async fn source_address_to(host: &str, port: u16) -> Option<IpAddr> {
    timeout(DNS_TIMEOUT, lookup_host((host, port))).await.ok()?.ok()?.find_map(source_address)
}

/// The local address from which this host would reach `address`. Nothing is sent.
fn source_address(address: SocketAddr) -> Option<IpAddr> {
    let unspecified = match address {
        SocketAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((unspecified, 0)).ok()?;
    socket.connect(address).ok()?;
    socket.local_addr().ok().map(|own| own.ip())
}

/// Whether `address` belongs to this host. `source` is the local address from which this host would connect to
/// `address`. The two are equal if `address` is local.
fn is_own(address: IpAddr, source: Option<IpAddr>) -> bool {
    address.is_loopback() || address.is_unspecified() || source == Some(address)
}

/// Recognises a second IPv4 address in a subnet, which Linux reaches from the first. The bind alone would prove nothing
/// with `ip_nonlocal_bind`. Nothing is sent.
fn is_assigned_ipv4(address: SocketAddr) -> bool {
    address.is_ipv4() && UdpSocket::bind((address.ip(), 0)).and_then(|socket| socket.connect(address)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_address_of_a_subnet_is_assigned() {
        assert!(is_assigned_ipv4(SocketAddr::from(([127, 0, 0, 2], 3306))));
        assert!(!is_assigned_ipv4(SocketAddr::from(([192, 0, 2, 77], 3306))));
    }

    #[test]
    fn only_loopback_and_own_addresses_count_as_local() {
        let own = "10.0.0.5".parse().expect("an address");
        let virtual_ip = "10.0.0.100".parse().expect("an address");
        assert!(is_own(own, Some(own)), "including a virtual IP that is assigned here");
        assert!(!is_own(virtual_ip, Some(own)) && !is_own(virtual_ip, None));
        assert!(is_own("127.0.0.2".parse().expect("an address"), Some("127.0.0.1".parse().expect("an address"))));
    }
}
