//! Decides on which ports the servers of a test environment listen.
//!
//! A loopback address of its own does not separate a server from the machine's services: one that listens on all
//! addresses takes its port on every loopback address too. `baton-lab` therefore moves all its servers to a block of
//! unused ports. Tests keep the vendors' ports, which the shipped group files name.

use std::{
    env,
    net::{Ipv4Addr, TcpListener},
};

use anyhow::{Context as _, Result};

use crate::{cluster, data_mover::side, genesys::site as genesys, horizon::network, persistent_chat, pom, sqlserver};

/// The environment variable with the first port of the block. If it is empty or unset, servers use the vendors' ports.
pub const FIRST_PORT_VARIABLE: &str = "BATON_LAB_FIRST_PORT";

/// The usual ports of all servers. Each is moved to its index in the block.
const USUAL_PORTS: [u16; 19] = [
    cluster::PORT,
    network::CLAIM_PORT,
    network::DATABASE_PORTS[0],
    sqlserver::PORT,
    // Also the port of the site lab's application, and of Horizon's first service.
    pom::PORT,
    network::SERVICE_PORTS[1],
    network::SERVICE_PORTS[2],
    persistent_chat::CHAT_PORT,
    genesys::CONFIG_PORT,
    genesys::PROXY_PORT,
    genesys::SCS_PORT,
    genesys::SITE_SCS_PORT,
    genesys::MESSAGE_PORT,
    side::DAEMON_PORT,
    side::REST_PORT,
    side::AGENT_PORT,
    side::BROKER_PORT,
    side::DSA_PORT,
    side::SYNC_PORT,
];

/// An address outside the range of every test environment. Only a server on all addresses takes a port there.
const PROBE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 63, 0, 1);

/// Returns the port of the server whose usual port is `usual`. Any other port is returned as it is.
pub fn actual(usual: u16) -> u16 {
    let offset = (0..).zip(USUAL_PORTS).find(|(_, port)| *port == usual).map(|(offset, _)| offset);
    let first = first_port().parse::<u16>().ok();
    first.zip(offset).map_or(usual, |(first, offset)| first + offset)
}

/// Returns the value of [`FIRST_PORT_VARIABLE`] for the init scripts, because agents pass no variables on to them.
pub fn first_port() -> String {
    env::var(FIRST_PORT_VARIABLE).unwrap_or_default()
}

/// Returns the first port of a block that no service of the machine uses.
pub fn find_free_block() -> Result<u16> {
    TcpListener::bind((PROBE_ADDRESS, 0)).with_context(|| {
        format!(
            "cannot listen on {PROBE_ADDRESS}: the lab needs 127.0.0.0/8 on the loopback interface, which must be up"
        )
    })?;
    let is_free = |port: u16| TcpListener::bind((PROBE_ADDRESS, port)).is_ok();
    let is_unused = |first: &u16| {
        let mut block = (*first..).take(USUAL_PORTS.len());
        block.all(|port| is_free(port) && is_free(port + crate::genesys::component::LOCK_PORT_OFFSET))
    };
    // The block and the lock ports are below the ports that Linux assigns to outgoing connections.
    (10_400..12_700).step_by(50).find(is_unused).context("too many ports from 10400 to 12700 are in use: free some")
}
