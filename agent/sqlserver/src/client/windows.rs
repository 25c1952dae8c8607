//! Windows socket options and authentication for SQL Server connections.

use std::io;

use socket2::{SockRef, TcpKeepalive};
use tiberius::AuthMethod;
use tokio::net::TcpStream;

use super::DEAD_PEER_TIMEOUT;

/// Enables TCP keepalives. Without them, the agent would wait until the task's deadline for a server that lost power.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Windows sends ten keepalive probes before it drops the connection.
    let keepalive = TcpKeepalive::new().with_time(DEAD_PEER_TIMEOUT / 3).with_interval(DEAD_PEER_TIMEOUT / 15);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Logs in through NTLM, with a user and password or else with the agent's own account.
pub fn windows_authentication(account: Option<(&str, &str)>) -> Option<AuthMethod> {
    Some(account.map_or(AuthMethod::Integrated, |(user, password)| AuthMethod::windows(user, password)))
}
