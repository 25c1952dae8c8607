//! A minimal stand-in for the ActiveMQ broker. A client connects and sends its name. It then receives the number of
//! connected Data Mover agents, immediately and after each change.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpSocket, TcpStream},
    sync::watch,
    time::timeout,
};

/// The client names that agents and the daemon send to the broker.
pub(super) const AGENT: &str = "agent";
pub(super) const DAEMON: &str = "daemon";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn serve(listener: TcpListener) -> Result<()> {
    let agents = Arc::new(watch::Sender::new(0_usize));
    loop {
        let (stream, _) = listener.accept().await.context("accept")?;
        tokio::spawn(handle_connection(stream, Arc::clone(&agents)));
    }
}

async fn handle_connection(stream: TcpStream, agents: Arc<watch::Sender<usize>>) -> Result<()> {
    let (from, mut to) = stream.into_split();
    let mut lines = BufReader::new(from).lines();
    // A client that sends nothing is only a TCP probe.
    let Some(client_name) = lines.next_line().await? else { return Ok(()) };
    let counts = usize::from(client_name == AGENT);
    agents.send_modify(|agents| *agents += counts);
    let mut updates = agents.subscribe();
    let send_updates = async {
        loop {
            let now = *updates.borrow_and_update();
            to.write_all(format!("{now}\n").as_bytes()).await?;
            tokio::select! {
                changed = updates.changed() => changed?,
                gone = lines.next_line() => if gone?.is_none() { return Ok(()) },
            }
        }
    };
    let result: Result<()> = send_updates.await;
    agents.send_modify(|agents| *agents -= counts);
    result
}

/// Keeps reconnecting to the broker. Publishes the number of connected Data Mover agents to `agent_count`, or `None`
/// while disconnected.
pub(super) async fn stay_connected(
    client_name: &str,
    from: std::net::Ipv4Addr,
    broker: SocketAddr,
    agent_count: watch::Sender<Option<usize>>,
) {
    loop {
        // Ignore the error: any disconnect means that the broker is unavailable until the next connection.
        drop(receive_agent_counts(client_name, from, broker, &agent_count).await);
        agent_count.send_replace(None);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn receive_agent_counts(
    client_name: &str,
    from: std::net::Ipv4Addr,
    broker: SocketAddr,
    agent_count: &watch::Sender<Option<usize>>,
) -> Result<()> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from((from, 0)))?;
    let mut stream = timeout(CONNECT_TIMEOUT, socket.connect(broker)).await??;
    stream.write_all(format!("{client_name}\n").as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next_line().await? {
        agent_count.send_replace(Some(line.parse().context("invalid agent count")?));
    }
    Ok(())
}
