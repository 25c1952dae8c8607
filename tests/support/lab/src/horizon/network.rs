//! Reserves loopback address ranges, so that several test environments can run on one machine at the same time.
//!
//! Each environment owns `127.X.Y.0/24`. It reserves the range with a listening socket on the range's last address. The
//! kernel releases that socket no matter how the process exits.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use rand::RngExt;

use super::TestEnvironmentError;
use crate::ports;

/// A loopback address range is reserved by listening on one address in it. This is the last octet of that address.
const CLAIM_HOST: u8 = 254;
pub(crate) const CLAIM_PORT: u16 = 5431;
/// The candidate ports for PostgreSQL, starting with the vendor's port 5432. The first port that is free on all
/// addresses is used.
pub(crate) const DATABASE_PORTS: [u16; 3] = [5432, 15432, 25432];
/// The ports of the services on every appliance.
pub(crate) const SERVICE_PORTS: [u16; 3] = [8080, 8081, 8082];

/// A range of loopback addresses that is reserved for one test environment.
#[derive(Debug)]
pub struct LoopbackAddressRange {
    prefix: [u8; 2],
    port: u16,
    // This listening socket reserves the address range until it is dropped.
    _claim: TcpListener,
}

impl LoopbackAddressRange {
    /// Reserves the address range `127.X.Y.0/24`. Fails if the range or the ports that it needs are in use.
    pub fn claim(x: u8, y: u8) -> Result<Self, TestEnvironmentError> {
        let refused = |reason: String| TestEnvironmentError::Network { reason };
        let claim = TcpListener::bind((Ipv4Addr::new(127, x, y, CLAIM_HOST), ports::actual(CLAIM_PORT)))
            .map_err(|error| refused(format!("127.{x}.{y}.0/24 is in use by another lab ({error})")))?;
        let free = |port: u16| (1..=4).all(|host| TcpListener::bind((Ipv4Addr::new(127, x, y, host), port)).is_ok());
        if let Some(port) = SERVICE_PORTS.into_iter().map(ports::actual).find(|port| !free(*port)) {
            return Err(refused(format!("port {port} is taken on 127.{x}.{y}.1-4")));
        }
        let port = DATABASE_PORTS.into_iter().map(ports::actual).find(|port| free(*port));
        let port = port.ok_or_else(|| refused(format!("ports {DATABASE_PORTS:?} are taken on 127.{x}.{y}.1-4")))?;
        Ok(Self { prefix: [x, y], port, _claim: claim })
    }

    /// Reserves a random free address range, so that tests can run concurrently.
    pub fn claim_any() -> Result<Self, TestEnvironmentError> {
        let mut last = None;
        for _ in 0..50 {
            let (x, y) = (rand::rng().random_range(64..=127), rand::rng().random_range(1..=250));
            match Self::claim(x, y) {
                Ok(network) => return Ok(network),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or(TestEnvironmentError::Network { reason: "no range was tried".into() }))
    }

    /// The address of host number `host` (1 to 4).
    pub fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.prefix[0], self.prefix[1], host)
    }

    /// Returns the address of the server on host number `host` whose usual port is `port`.
    pub fn at(&self, host: u8, port: u16) -> SocketAddr {
        SocketAddr::from((self.address(host), ports::actual(port)))
    }

    pub fn database_port(&self) -> u16 {
        self.port
    }

    /// Returns the address of the database server on host number `host`.
    pub fn database(&self, host: u8) -> SocketAddr {
        SocketAddr::from((self.address(host), self.port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_loopback_range_is_unavailable_until_released() {
        let first = LoopbackAddressRange::claim_any().unwrap();
        let [x, y] = first.prefix;
        assert!(matches!(LoopbackAddressRange::claim(x, y), Err(TestEnvironmentError::Network { .. })));
        drop(first);
        assert_eq!(LoopbackAddressRange::claim(x, y).unwrap().address(2), Ipv4Addr::new(127, x, y, 2));
    }

    #[test]
    fn fallback_database_port_is_used_when_5432_is_taken() {
        let first = LoopbackAddressRange::claim_any().unwrap();
        let ([x, y], third) = (first.prefix, first.address(3));
        drop(first);
        let _taken = TcpListener::bind((third, 5432)).unwrap();
        assert_eq!(LoopbackAddressRange::claim(x, y).unwrap().database_port(), 15432);
    }
}
