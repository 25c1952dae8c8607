//! Determines which local user opened a connection to the console.
//!
//! The login URL appears in the command line that opens the browser, so every user of the machine can see it. Another
//! user's program could open the URL before the browser does. The console therefore checks who owns the connection.
//!
//! If the operating system does not report the owner, as on Windows, no connection is rejected. Windows does not show
//! other users' command lines.

use std::{
    fs,
    net::{SocketAddr, SocketAddrV4},
};

const ROOT_UID: u32 = 0;

/// Whether the connection from `peer` belongs to another user.
pub fn is_other_user(peer: SocketAddr) -> bool {
    let SocketAddr::V4(peer) = peer else { return false };
    let own = fs::read_to_string("/proc/self/status").ok().as_deref().and_then(effective_uid);
    match (own, fs::read_to_string("/proc/net/tcp")) {
        (Some(own), Ok(table)) => is_owned_by_other_user(&table, own, peer),
        _ => false,
    }
}

/// Parses the effective uid from `/proc/PID/status`.
fn effective_uid(status: &str) -> Option<u32> {
    let numbers = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    numbers.split_whitespace().nth(1)?.parse().ok()
}

/// Returns whether `table`, the content of `/proc/net/tcp`, shows that another user owns the connection from `peer`.
///
/// Connections owned by root are accepted. Root can read the console's secret key anyway, and it forwards other users'
/// connections, for example through a tunnel.
fn is_owned_by_other_user(table: &str, own: u32, peer: SocketAddrV4) -> bool {
    let address = format!("{:08X}:{:04X}", u32::from_ne_bytes(peer.ip().octets()), peer.port());
    // The columns are: index, local address, remote address, four more, and the owner's uid.
    let mut owners = table.lines().filter_map(|line| {
        let mut columns = line.split_whitespace();
        let local_address = columns.nth(1)?;
        let owner: u32 = columns.nth(5)?.parse().ok()?;
        (local_address == address).then_some(owner)
    });
    own != ROOT_UID && owners.any(|owner| owner != own && owner != ROOT_UID)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn connection_owner_is_read_from_proc_net_tcp() {
        let end = |port: u16| format!("{:08X}:{port:04X}", u32::from_ne_bytes([127, 0, 0, 1]));
        let line = |port: u16, owner: u32| {
            let (own, other) = (end(port), end(41_873));
            format!(
                "   1: {own} {other} 01 00000000:00000000 02:000003E8 00000000  {owner}        0 12345 2 0 20 4 30 10 -1\n"
            )
        };
        let head = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";
        // Include a line for the console's own listening socket, as the real `/proc/net/tcp` does.
        let listener =
            format!("   0: {} 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000 0 1\n", end(41_873));
        let table = [head, &listener, &line(50_001, 1000), &line(50_002, 1001), &line(50_003, 0)].concat();
        let is_foreign =
            |own: u32, port: u16| is_owned_by_other_user(&table, own, SocketAddrV4::new(Ipv4Addr::LOCALHOST, port));
        assert!(!is_foreign(1000, 50_001) && is_foreign(1000, 50_002));
        assert!(!is_foreign(1000, 50_003), "a connection owned by root is accepted");
        assert!(!is_foreign(1000, 50_004), "the owner is unknown");
        assert!(!is_foreign(0, 50_002), "a console run by root accepts every local user");
        assert_eq!(effective_uid("Name:\tbaton\nUid:\t1000\t1001\t1000\t1000\nGid:\t7\t7\t7\t7\n"), Some(1001));
    }
}
