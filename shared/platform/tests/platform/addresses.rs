//! Tests for host names with several addresses, using real loopback sockets.

use std::{io, net::SocketAddr};

use async_trait::async_trait;
use baton_platform::dial::{DialError, HostResolver, connect, reach};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::JoinSet,
    time::timeout,
};

use crate::installation::DEADLINE;

/// The only host name that the fake resolver knows.
const NAME: &str = "listener";

struct StaticDnsResolver(Vec<SocketAddr>);

#[async_trait]
impl HostResolver for StaticDnsResolver {
    async fn resolve(&self, host: &str, _: u16) -> io::Result<Vec<SocketAddr>> {
        if host == NAME { Ok(self.0.clone()) } else { Err(io::Error::other("no such name")) }
    }
}

/// A listener whose backlog is full, so that new connection attempts hang.
struct UnresponsiveListener {
    address: SocketAddr,
    _listener: TcpListener,
    _queued: TcpStream,
    _callers: JoinSet<io::Result<TcpStream>>,
}

impl UnresponsiveListener {
    async fn at(ip: [u8; 4]) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from((ip, 0))).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        let mut callers = JoinSet::new();
        // Two connections fit in the backlog; the others hang.
        for _ in 0..4 {
            callers.spawn(TcpStream::connect(address));
        }
        let queued = timeout(DEADLINE, callers.join_next()).await.expect("one connection fits in the backlog");
        let queued = queued.expect("connection attempts were started").unwrap().unwrap();
        Self { address, _listener: listener, _queued: queued, _callers: callers }
    }
}

async fn open(ip: [u8; 4]) -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind(SocketAddr::from((ip, 0))).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

async fn closed(ip: [u8; 4]) -> SocketAddr {
    open(ip).await.1
}

#[tokio::test]
async fn connect_falls_back_to_reachable_address_of_host() {
    let silent = UnresponsiveListener::at([127, 0, 0, 1]).await;
    let (_listener, serving) = open([127, 0, 0, 2]).await;
    let refusing = closed([127, 0, 0, 3]).await;
    for order in [vec![silent.address, serving], vec![refusing, silent.address, serving], vec![serving]] {
        let names = StaticDnsResolver(order);
        let connected =
            timeout(DEADLINE, connect(&names, NAME, 1)).await.expect("connects before the deadline").unwrap();
        assert_eq!(connected.peer_addr().unwrap(), serving);
        let reached = reach(&names, NAME, 1, DEADLINE).await.unwrap();
        assert_eq!(reached.peer_addr().unwrap(), serving);
    }
}

#[tokio::test]
async fn host_is_unreachable_only_after_all_addresses_fail() {
    let silent = UnresponsiveListener::at([127, 0, 0, 1]).await;
    let refusing = closed([127, 0, 0, 3]).await;
    // List one address twice, because DNS may return duplicates.
    let names = StaticDnsResolver(vec![silent.address, refusing, silent.address]);
    let time_limit = std::time::Duration::from_millis(300);
    let Err(DialError::Tried(attempts)) = reach(&names, NAME, 1, time_limit).await else {
        panic!("no address should accept the connection")
    };
    let mut tried: Vec<&str> = attempts.iter().map(|attempt| attempt.address.as_str()).collect();
    tried.sort_unstable();
    assert_eq!(tried, ["127.0.0.1", "127.0.0.3"]);
    let kind = |unreached: DialError| io::Error::from(unreached).kind();
    assert_ne!(kind(DialError::Tried(attempts)), io::ErrorKind::ConnectionRefused, "one address timed out");

    let names = StaticDnsResolver(vec![refusing, closed([127, 0, 0, 4]).await]);
    let refused = connect(&names, NAME, 1).await.unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    for address in ["127.0.0.3: ", "127.0.0.4: "] {
        assert!(refused.to_string().contains(address), "{refused}");
    }
}

#[tokio::test]
async fn unresolvable_host_is_reported_as_resolution_failure() {
    for (names, name) in [(StaticDnsResolver(Vec::new()), NAME), (StaticDnsResolver(Vec::new()), "another")] {
        let unreached = reach(&names, name, 1, DEADLINE).await.unwrap_err();
        assert!(matches!(unreached, DialError::Unresolved(_)), "{unreached:?}");
    }
}
