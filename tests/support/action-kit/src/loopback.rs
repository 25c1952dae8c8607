//! Test support on loopback: reserved ports, and a host name with several addresses, one of which never responds.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use baton_platform::dial::HostResolver;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
};

/// Returns a port that no other test gets while this process lives, for a server that starts later or restarts. Linux
/// could assign a port of `bind(0)` again meanwhile, so these are below its range.
#[cfg(target_os = "linux")]
pub fn reserve_port() -> u16 {
    use std::os::{linux::net::SocketAddrExt as _, unix::net};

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

/// Resolves every name to these addresses.
pub struct StaticDnsResolver(pub Vec<SocketAddr>);

#[async_trait]
impl HostResolver for StaticDnsResolver {
    async fn resolve(&self, _: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        Ok(self.0.clone())
    }
}

/// Listens on 127.0.0.1 with a full backlog and never accepts, so new connections time out.
pub struct UnresponsiveListener {
    pub address: SocketAddr,
    _listener: TcpListener,
    _queued: (TcpStream, JoinSet<io::Result<TcpStream>>),
}

impl UnresponsiveListener {
    pub async fn start() -> Self {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a port");
        let listener = socket.listen(1).expect("it listens");
        let address = listener.local_addr().expect("an address");
        let mut callers = JoinSet::new();
        // The backlog holds two connections; the others stay pending.
        for _ in 0..4 {
            callers.spawn(TcpStream::connect(address));
        }
        let first = callers.join_next().await.expect("connections were started").expect("no panic");
        Self {
            address,
            _listener: listener,
            _queued: (first.expect("the backlog accepts the first connection"), callers),
        }
    }
}
