//! Test support: a host name with several addresses, one of which never responds.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use baton_platform::dial::HostResolver;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
};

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
