//! Compares the addresses at which a server listens with its `listen_addresses`.
//!
//! PostgreSQL only logs a warning for an address that is missing when it starts, as can happen during a boot. It does
//! not try again.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, UdpSocket},
    time::Duration,
};

use baton_agent_host::{
    action::ActionContext,
    system::{blocking, tcp_sockets},
};
use baton_model::outcome::Fault;
use parking_lot::Mutex;
use tokio::{net::lookup_host, time::timeout};

use crate::{
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus},
};

/// A silent name server must not make a sample time out.
const DNS_TIMEOUT: Duration = Duration::from_millis(500);

/// The addresses of a postmaster, which never change. Reading them takes about 10 ms.
struct PostmasterListeners {
    /// The pid and the start time.
    process: (i32, u64),
    addresses: Vec<IpAddr>,
}

/// By server name.
static LISTENERS: Mutex<BTreeMap<String, PostmasterListeners>> = Mutex::new(BTreeMap::new());

/// Returns no addresses if they are unknown. The server must accept connections.
pub(super) async fn read_bound_addresses(
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Vec<IpAddr> {
    let Some((postmaster, port)) = status.postmaster().zip(status.port()) else { return Vec::new() };
    let process = (postmaster.pid, postmaster.started_ticks);
    let listeners = || LISTENERS.lock();
    let known = listeners().get(&server.name).filter(|own| own.process == process).map(|own| own.addresses.clone());
    if let Some(addresses) = known {
        return addresses;
    }

    let read = blocking::run_blocking_io(context.lookup_timeout(), move |_| Ok(tcp_sockets::listeners(port)));
    let Ok(addresses) = read.await else { return Vec::new() };

    listeners().insert(server.name.clone(), PostmasterListeners { process, addresses: addresses.clone() });
    addresses
}

pub(super) fn is_loopback_only(bound: &[IpAddr]) -> bool {
    !bound.is_empty() && bound.iter().all(IpAddr::is_loopback)
}

/// Returns the addresses in `listen_addresses` that are not in `bound`, although a restart would bind them.
pub(super) async fn find_unbound_addresses(bound: &[IpAddr], session: &PgSession) -> Result<BTreeSet<IpAddr>, Fault> {
    if bound.is_empty() || bound.iter().any(IpAddr::is_unspecified) {
        return Ok(BTreeSet::new());
    }

    let setting: String = session.row("SELECT current_setting('listen_addresses')", &[]).await?.get(0);
    let mut named: BTreeSet<IpAddr> = BTreeSet::new();
    for entry in setting.split(',') {
        let entry = entry.trim().trim_matches('"');
        if let Ok(address) = entry.parse::<IpAddr>() {
            named.insert(address);
        } else if is_loopback_only(bound) && !matches!(entry, "" | "*" | "localhost") {
            // The samples of a server that other hosts can reach do not depend on a name server.
            named.extend(resolve(entry).await);
        }
    }

    // One file for all servers may also list the other hosts' addresses, or a virtual IP.
    named.retain(|address| is_missing(*address, bound) && UdpSocket::bind((*address, 0)).is_ok());
    Ok(named)
}

async fn resolve(name: &str) -> Vec<IpAddr> {
    match timeout(DNS_TIMEOUT, lookup_host((name, 0))).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn is_missing(address: IpAddr, bound: &[IpAddr]) -> bool {
    !address.is_loopback() && !address.is_unspecified() && !bound.contains(&address)
}
