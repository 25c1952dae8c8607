//! Lists the TCP sockets that listen on a port of this host.

use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    net::IpAddr,
};

/// The state of a listening socket in `/proc/net/tcp`.
const LISTENING: &str = "0A";

/// Returns the address of each listening socket, so an address that processes share appears once for each. The list is
/// empty on a system without `/proc`.
pub fn addresses(port: u16) -> Vec<IpAddr> {
    let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok());
    // Linux lists the listeners first, so the connections of a busy host are not read.
    let listeners = tables.flat_map(|table| {
        BufReader::new(table).lines().map_while(Result::ok).skip(1).map_while(|row| parse_listener(&row))
    });
    listeners.filter(|(_, own)| *own == port).map(|(address, _)| address).collect()
}

fn parse_listener(row: &str) -> Option<(IpAddr, u16)> {
    let fields: Vec<&str> = row.split_whitespace().collect();
    let [_, local, _, LISTENING, ..] = fields[..] else { return None };
    let (address, port) = local.split_once(':')?;

    // The address consists of 32-bit words in the host's byte order.
    let mut bytes: Vec<u8> = Vec::new();
    for start in (0..address.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::from(octets),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?),
    };
    Some((address, u16::from_str_radix(port, 16).ok()?))
}
