//! Checks the network path to the synchronous standbys, without using their replication connections.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, timeout},
};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
pub(super) struct StandbyHosts {
    addresses: Vec<SocketAddr>,
    /// Unless all have responded before, silence may be a firewall's doing.
    have_responded: bool,
    checked: Option<Instant>,
}

impl StandbyHosts {
    pub async fn check(addresses: Vec<SocketAddr>) -> Self {
        let hosts = Self { addresses, have_responded: false, checked: Some(Instant::now()) };
        let have_responded = !hosts.addresses.is_empty() && !hosts.connect().join_all().await.contains(&false);
        Self { have_responded, ..hosts }
    }

    pub fn is_outdated(&self, addresses: &[SocketAddr]) -> bool {
        addresses != self.addresses || self.checked.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL)
    }

    pub async fn are_unreachable(&self) -> bool {
        if !self.have_responded {
            return false;
        }
        let mut attempts = self.connect();
        while let Some(result) = attempts.join_next().await {
            if !matches!(result, Ok(false)) {
                return false;
            }
        }
        true
    }

    fn connect(&self) -> JoinSet<bool> {
        self.addresses.iter().copied().map(responds).collect()
    }
}

/// A refusal is a response too.
async fn responds(address: SocketAddr) -> bool {
    let result = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    result.is_ok_and(|result| result.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused))
}
