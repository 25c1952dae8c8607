//! Describes the network of a test cluster: coordinator addresses, timing settings, and how to start a process on a
//! node.
//!
//! A cluster can run on loopback addresses, where connections never fail, or in network namespaces, where a test can
//! cut them.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    process::Command,
};

use super::{
    PORT,
    windows::{self, WINE},
};
use crate::ports;

/// Last octet of the first coordinator's address in a test environment's loopback range.
const FIRST_COORDINATOR: u8 = 201;

type NodeCommandBuilder = Box<dyn Fn(&str, &Path) -> Command + Send + Sync>;

/// The addresses and timing settings of a test cluster, and how to start a process on one of its nodes.
pub struct TestClusterNetwork {
    pub coordinators: [SocketAddr; 3],
    /// The addresses of coordinators that are added later.
    extra_coordinators: Vec<SocketAddr>,
    /// The `raft` and `delivery` TOML tables for every coordinator.
    pub timing_config: String,
    /// The sites of the first coordinators. The others have none.
    pub sites: &'static [&'static str],
    /// Builds the command that runs a program on the named node. If `None`, programs run directly.
    node_command: Option<NodeCommandBuilder>,
}

impl TestClusterNetwork {
    /// Uses the loopback addresses `127.X.Y.201` to `203`.
    pub fn loopback(network: [u8; 2]) -> Self {
        let address = |number| Ipv4Addr::new(127, network[0], network[1], FIRST_COORDINATOR + number);
        Self {
            coordinators: [0, 1, 2].map(|number| SocketAddr::from((address(number), ports::actual(PORT)))),
            extra_coordinators: Vec::new(),
            timing_config: "[delivery]\nunreachable_after_ms = 5000\n".to_owned(),
            sites: &[],
            node_command: None,
        }
    }

    /// Creates a network with the given coordinator addresses and timing settings. `enter` builds the command that runs
    /// a program on a named node.
    pub fn new(
        coordinators: [SocketAddr; 3],
        timing_config: String,
        enter: impl Fn(&str, &Path) -> Command + Send + Sync + 'static,
    ) -> Self {
        Self {
            coordinators,
            extra_coordinators: Vec::new(),
            timing_config,
            sites: &[],
            node_command: Some(Box::new(enter)),
        }
    }

    /// Adds addresses for coordinators that are added later.
    pub fn with_extra_coordinators(self, extra_coordinators: Vec<SocketAddr>) -> Self {
        Self { extra_coordinators, ..self }
    }

    /// Returns a coordinator's address. A coordinator without a configured address gets the first coordinator's IP
    /// address plus `number`.
    pub(super) fn coordinator(&self, number: u8) -> SocketAddr {
        let first = self.coordinators[0];
        let configured = self.coordinators.iter().chain(&self.extra_coordinators).nth(usize::from(number));
        configured.copied().unwrap_or_else(|| match first.ip() {
            IpAddr::V4(ip) => {
                let [a, b, c, d] = ip.octets();
                SocketAddr::from((Ipv4Addr::new(a, b, c, d + number), first.port()))
            }
            IpAddr::V6(_) => first,
        })
    }

    pub(super) fn command(&self, node: &str, program: &Path) -> Command {
        let start = |program: &Path| {
            self.node_command.as_ref().map_or_else(|| Command::new(program), |enter| enter(node, program))
        };
        if windows::is_windows_binary(program) {
            windows::wine_command(start(Path::new(WINE)), program)
        } else {
            start(program)
        }
    }
}
