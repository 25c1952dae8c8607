//! Reserves TCP ports among the test processes of a machine.

use std::{
    net::SocketAddr,
    os::{linux::net::SocketAddrExt as _, unix::net},
};

use tokio::net::TcpSocket;

/// Returns a port that no other test gets while this process lives, for a server that starts later or restarts. Linux
/// could assign a port of `bind(0)` again meanwhile, so these are below its range.
pub fn reserve_port() -> u16 {
    let lock = |port: u16| {
        let name = net::SocketAddr::from_abstract_name(format!("baton-test-port-{port}")).expect("a short name");
        net::UnixDatagram::bind_addr(&name).map(std::mem::forget).is_ok()
    };
    // Binding the wildcard address fails if any address has the port.
    let is_unused = |port: u16| {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([0, 0, 0, 0], port))).is_ok()
    };
    // Clients that outlive an earlier test must not find a new server on their port.
    let first = 26_000 + u16::try_from(std::process::id() % 5_000).expect("a small number");
    (first..32_768).find(|port| lock(*port) && is_unused(*port)).expect("a free port")
}
