//! Finds the addresses that a process is connected to, or listens at.

use std::{
    fs,
    net::{IpAddr, SocketAddr},
};

/// The value of the state column for a listening socket.
const LISTENING: &str = "0A";

struct TcpSocket {
    local: SocketAddr,
    peer: SocketAddr,
    is_listening: bool,
}

/// Returns the peer of the process's TCP connection. `None` if it has none, or if the system does not tell.
pub fn tcp_peer(pid: i32) -> Option<IpAddr> {
    sockets_of(pid, &pid.to_string()).first().map(|socket| socket.peer.ip())
}

/// Returns the addresses at which the process listens on `port`, in the agent's own network namespace.
pub fn listening_addresses(pid: i32, port: u16) -> Vec<IpAddr> {
    let sockets = sockets_of(pid, "self").into_iter();
    sockets
        .filter(|own| own.is_listening && own.local.port() == port)
        .map(|own| own.local.ip().to_canonical())
        .collect()
}

/// `viewer` is the process whose network namespace counts.
fn sockets_of(pid: i32, viewer: &str) -> Vec<TcpSocket> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let inodes: Vec<String> = targets
        .filter_map(|target| Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();

    let tables = ["tcp", "tcp6"].map(|table| fs::read_to_string(format!("/proc/{viewer}/net/{table}")));
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(|line| parse_socket(line, &inodes)).collect()
}

fn parse_socket(line: &str, inodes: &[String]) -> Option<TcpSocket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, peer, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    inodes.iter().find(|own| *own == inode)?;
    Some(TcpSocket { local: parse_address(local)?, peer: parse_address(peer)?, is_listening: state == LISTENING })
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (hex, port) = text.split_once(':')?;
    let words = (0..hex.len()).step_by(8).map(|at| u32::from_str_radix(hex.get(at..at + 8)?, 16).ok());
    let bytes: Vec<u8> = words.collect::<Option<Vec<u32>>>()?.into_iter().flat_map(u32::to_ne_bytes).collect();
    let address =
        <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from).or(<[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from));
    Some(SocketAddr::new(address.ok()?, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(all(test, unix))]
mod tests {
    use std::{
        net::{TcpListener, TcpStream},
        os::fd::OwnedFd,
        process::Command,
    };

    #[test]
    fn peer_of_connected_process_is_found() {
        let listener = TcpListener::bind("127.0.3.4:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client =
            Command::new("cat").stdin(OwnedFd::from(TcpStream::connect(address).unwrap())).spawn().unwrap();

        let found = super::tcp_peer(client.id().cast_signed());
        drop(listener);
        client.wait().unwrap();
        assert_eq!(found, Some(address.ip()));
    }
}
