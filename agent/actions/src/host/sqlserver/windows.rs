//! Socket options of Windows.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::DEAD_PEER_TIMEOUT;

/// Enables TCP keepalives. Without them, a host that lost power would be waited for until the deadline.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Windows sends ten probes before it gives up.
    let keepalive = TcpKeepalive::new().with_time(DEAD_PEER_TIMEOUT / 3).with_interval(DEAD_PEER_TIMEOUT / 15);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}
