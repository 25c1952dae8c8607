//! Checks the network path to the synchronous standbys, without using their replication connections.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, timeout},
};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(400);
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct StandbyHosts {
    addresses: Vec<SocketAddr>,
    /// Unless all have responded before, silence may be a firewall's doing.
    have_responded: bool,
    checked: Option<Instant>,
}

impl StandbyHosts {
    pub async fn update(&mut self, addresses: Vec<SocketAddr>) {
        if addresses != self.addresses || self.checked.is_none_or(|at| at.elapsed() >= RECHECK_INTERVAL) {
            self.checked = Some(Instant::now());
            self.addresses = addresses;
            self.have_responded = !self.addresses.is_empty() && !self.connect().join_all().await.contains(&false);
        }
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
