//! A simulated Teradata Data Mover agent, which listens on its port and stays connected to its broker. This module also
//! simulates the DSA (Data Stream Architecture) service and the synchronization monitor, which do nothing but listen on
//! their ports.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result};
use tokio::{net::TcpListener, sync::watch};

use super::broker;

pub(super) async fn serve(listener: TcpListener, address: Ipv4Addr, broker: SocketAddr) -> Result<()> {
    tokio::spawn(broker::stay_connected(broker::AGENT, address, broker, watch::Sender::new(None)));
    listen(listener).await
}

/// Accepts every connection and closes it.
pub(super) async fn listen(listener: TcpListener) -> Result<()> {
    loop {
        drop(listener.accept().await.context("accept")?);
    }
}
