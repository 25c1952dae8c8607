//! Reads the TCP sockets of this host from `/proc`. A system without it has none.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
};

/// The value of the state column for a listening socket.
const LISTENING: &str = "0A";

struct TcpSocket {
    local: SocketAddr,
    peer: SocketAddr,
    is_listening: bool,
    inode: String,
}

/// Returns the address of each socket that listens on `port`, so an address that processes share appears once for each.
pub fn listeners(port: u16) -> Vec<IpAddr> {
    listening_on(port).map(|socket| socket.local.ip()).collect()
}

/// Returns the addresses at which the process listens on `port`, in the agent's own network namespace.
pub fn listening_addresses(pid: i32, port: u16) -> Vec<IpAddr> {
    let inodes = socket_inodes(pid);
    let own = listening_on(port).filter(|socket| inodes.contains(&socket.inode));
    own.map(|socket| socket.local.ip().to_canonical()).collect()
}

/// Returns the peer of the process's TCP connection.
pub fn tcp_peer(pid: i32) -> Option<IpAddr> {
    let inodes = socket_inodes(pid);
    tables(&pid.to_string()).flatten().find(|socket| inodes.contains(&socket.inode)).map(|socket| socket.peer.ip())
}

fn listening_on(port: u16) -> impl Iterator<Item = TcpSocket> {
    // Linux lists the listeners first, so the connections of a busy host are not read.
    let listeners = tables("self").flat_map(|table| table.take_while(|socket| socket.is_listening));
    listeners.filter(move |socket| socket.local.port() == port)
}

/// The IPv4 and IPv6 sockets in the network namespace of the process `viewer`.
fn tables(viewer: &str) -> impl Iterator<Item: Iterator<Item = TcpSocket>> {
    let files = ["tcp", "tcp6"].map(|table| File::open(format!("/proc/{viewer}/net/{table}"))).into_iter().flatten();
    files.map(|file| BufReader::new(file).lines().map_while(Result::ok).filter_map(|line| parse_socket(&line)))
}

fn socket_inodes(pid: i32) -> Vec<String> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    targets
        .filter_map(|target| Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect()
}

fn parse_socket(line: &str) -> Option<TcpSocket> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let [_, local, peer, state, _, _, _, _, _, inode, ..] = fields[..] else { return None };
    let (local, peer) = (parse_address(local)?, parse_address(peer)?);
    Some(TcpSocket { local, peer, is_listening: state == LISTENING, inode: inode.to_owned() })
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
    fn listener_and_peer_of_connected_process_are_found() {
        let listener = TcpListener::bind("127.0.3.4:0").unwrap();
        let address = listener.local_addr().unwrap();
        let mut client =
            Command::new("cat").stdin(OwnedFd::from(TcpStream::connect(address).unwrap())).spawn().unwrap();

        let found = super::tcp_peer(client.id().cast_signed());
        assert!(super::listeners(address.port()).contains(&address.ip()));
        assert_eq!(super::listening_addresses(std::process::id().cast_signed(), address.port()), [address.ip()]);
        drop(listener);
        client.wait().unwrap();
        assert_eq!(found, Some(address.ip()));
    }
}
