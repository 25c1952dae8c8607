//! The routes by which clients find the primary: a virtual IP, a name in BIND, and PgBouncer.

mod clients;
mod established;
pub mod pgbouncer;

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddrV4},
    path::{Path, PathBuf},
};

use anyhow::Result;
use baton_lab::{
    bind::{BindTestServer, ZONE},
    namespaces::network::{self, LinuxNamespaceNetwork},
    postgresql::PostgresServer,
    processes::TestProcessRegistry,
};

use self::pgbouncer::PgBouncer;
pub use self::{clients::RouteClients, established::EstablishedClient};
use super::fixture::in_namespace;

/// The host of BIND and PgBouncer. It never fails, and reaches every host that has power.
pub const ROUTING_HOST: &str = "pool1";
/// The network namespace of [`ROUTING_HOST`].
pub const ROUTING_NODE: &str = network::HOSTS[1];
pub const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
/// The label of the primary's record in [`ZONE`].
const DNS_LABEL: &str = "orders";
const DNS_PORT: u16 = 53;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    VirtualIp,
    Dns,
    PgBouncer,
}

impl Route {
    pub const ALL: [Self; 3] = [Self::VirtualIp, Self::Dns, Self::PgBouncer];
}

/// The name of the add-on, and of its component.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::VirtualIp => "virtual-ip",
            Self::Dns => "dns",
            Self::PgBouncer => "pgbouncer",
        })
    }
}

/// The programs on [`ROUTING_HOST`].
pub struct RoutingHost {
    pub bind: BindTestServer,
    pub pgbouncer: PgBouncer,
    namespace: PathBuf,
}

impl RoutingHost {
    /// Starts BIND and PgBouncer. Both point to the first server.
    pub fn start(
        root: &Path,
        registry: &TestProcessRegistry,
        network: &LinuxNamespaceNetwork,
        servers: &[PostgresServer],
    ) -> Result<Self> {
        let (namespace, record) = (network.file(ROUTING_NODE), format!("{DNS_LABEL} 5 A {}", servers[0].address));
        let bind = in_namespace(&namespace, || BindTestServer::start_at(dns_server(), &[&record]))?;
        let pgbouncer = PgBouncer::install(root.join("pgbouncer"), servers)?;
        let mut host = Self { bind, pgbouncer, namespace };
        host.start_stopped(registry)?;
        Ok(host)
    }

    /// Starts the programs that are not running.
    pub fn start_stopped(&mut self, registry: &TestProcessRegistry) -> Result<()> {
        in_namespace(&self.namespace, || {
            self.bind.ensure_running()?;
            self.pgbouncer.ensure_running(registry)
        })
    }

    /// Replaces or deletes the primary's record, as another administrator would.
    pub fn set_record(&self, address: Option<&str>) -> Result<()> {
        let name = dns_name();
        let addition = address.map_or_else(String::new, |address| format!("\nupdate add {name} 5 A {address}"));
        self.bind.update(&format!("delete {name} A{addition}"))
    }

    /// Returns the YAML that a route's add-on needs in the group file.
    pub fn settings(&self, route: Route) -> String {
        let address = network::address(ROUTING_NODE);
        match route {
            Route::VirtualIp => format!("vars: {{ virtual_ip: {VIRTUAL_IP}/24 }}"),
            Route::Dns => format!("vars: {{ dns: {{ name: {}, zone: {ZONE}, server: {address} }} }}", dns_name()),
            Route::PgBouncer => format!(
                "roles: {{ pgbouncer: [{ROUTING_HOST}] }}\nhosts: {{ {ROUTING_HOST}: {{ address: {address} }} }}\n\
                 vars: {{ pgbouncer: {} }}",
                self.pgbouncer.settings()
            ),
        }
    }
}

fn dns_name() -> String {
    format!("{DNS_LABEL}.{ZONE}")
}

fn dns_server() -> SocketAddrV4 {
    SocketAddrV4::new(network::address(ROUTING_NODE), DNS_PORT)
}
