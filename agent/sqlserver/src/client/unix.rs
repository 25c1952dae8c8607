//! Linux socket options and authentication for SQL Server connections.

use std::io;

use rustix::net::sockopt;
use tiberius::AuthMethod;
use tokio::net::TcpStream;

use super::DEAD_PEER_TIMEOUT;

/// Enables TCP keepalives. Without them, the agent would wait until the task's deadline for a server that lost power.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, DEAD_PEER_TIMEOUT / 3)?;
    sockopt::set_tcp_keepintvl(stream, DEAD_PEER_TIMEOUT / 6)?;
    sockopt::set_tcp_user_timeout(stream, DEAD_PEER_TIMEOUT.as_millis() as u32)?;
    Ok(())
}

/// Always `None`. On Linux, tiberius needs either the system's GSSAPI library, or a crate whose dependencies conflict
/// with ours.
pub fn windows_authentication(_: Option<(&str, &str)>) -> Option<AuthMethod> {
    None
}
