//! The simulated Data Mover daemon. It accepts a job if a Data Mover agent is connected to ActiveMQ and the repository
//! database stores the job. The response contains the daemon's host name, the epoch and the time, for the split-brain
//! checker.
//!
//! According to the vendor's documentation, a running daemon is always active, so two running daemons are a split
//! brain.
//!
//! The epoch is a number that Baton increases whenever the primary changes. The real daemon has none; it is added here
//! so that the checker can tell which server accepted a job. The daemon reads the epoch once at startup, and accepts no
//! jobs before the first epoch is written.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::{Mutex, watch},
    time::timeout,
};
use tokio_postgres::Client;

use super::{DataMoverRepository, broker, checker::monotonic_ns};
use crate::horizon::properties;

const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const INSERT_JOB: &str = "insert into job(number, payload, host, epoch, at_ns) values ($1, $2, $3, $4, $5)";

struct DataMoverDaemon {
    host: String,
    epoch: i64,
    agents: watch::Receiver<Option<usize>>,
    repository: DataMoverRepository,
    client: Mutex<Option<Client>>,
}

pub(super) async fn serve(
    listener: TcpListener,
    host: String,
    settings: &Path,
    broker: SocketAddr,
    repository: DataMoverRepository,
) -> Result<()> {
    let text = fs::read_to_string(settings).with_context(|| format!("read {}", settings.display()))?;
    let epoch = properties::value(&text, "cluster.epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    eprintln!("epoch {epoch}");
    let from = match listener.local_addr()? {
        SocketAddr::V4(address) => *address.ip(),
        SocketAddr::V6(_) => Ipv4Addr::LOCALHOST,
    };
    let (agent_count, agents) = watch::channel(None);
    tokio::spawn(broker::stay_connected(broker::DAEMON, from, broker, agent_count));
    let daemon = Arc::new(DataMoverDaemon { host, epoch, agents, repository, client: Mutex::new(None) });
    loop {
        let (stream, _) = listener.accept().await.context("accept")?;
        tokio::spawn(Arc::clone(&daemon).handle_connection(stream));
    }
}

impl DataMoverDaemon {
    /// Reads a line `NUMBER PAYLOAD`, and replies `accepted HOST EPOCH NANOSECONDS`, `refused REASON` or `unknown
    /// REASON`.
    async fn handle_connection(self: Arc<Self>, stream: TcpStream) -> Result<()> {
        let (from, mut to) = stream.into_split();
        let Some(line) = BufReader::new(from).lines().next_line().await? else { return Ok(()) };
        let response = match line.split_once(' ').and_then(|(number, payload)| Some((number.parse().ok()?, payload))) {
            Some((number, payload)) => self.store_job(number, payload).await,
            None => "refused expected NUMBER PAYLOAD".to_owned(),
        };
        Ok(to.write_all(format!("{response}\n").as_bytes()).await?)
    }

    async fn store_job(&self, number: i64, payload: &str) -> String {
        if self.epoch == 0 {
            return "refused no epoch is recorded yet".to_owned();
        }
        match *self.agents.borrow() {
            None => return "refused ActiveMQ is unavailable".to_owned(),
            Some(0) => return "refused no agent is connected".to_owned(),
            Some(_) => {}
        }
        let mut client = self.client.lock().await;
        if client.as_ref().is_none_or(Client::is_closed) {
            *client = self.repository.endpoint().connect_within(WRITE_TIMEOUT).await.ok();
        }
        let Some(open) = client.as_ref() else { return "refused the repository is unavailable".to_owned() };
        let at = monotonic_ns();
        let job: [&(dyn tokio_postgres::types::ToSql + Sync); 5] = [&number, &payload, &self.host, &self.epoch, &at];
        match timeout(WRITE_TIMEOUT, open.execute(INSERT_JOB, &job)).await {
            Ok(Ok(_)) => format!("accepted {} {} {}", self.host, self.epoch, monotonic_ns()),
            // PostgreSQL rejected the insert, so the job was definitely not stored. Shutdown errors (SQLSTATE 57P) are
            // excluded, because they leave the outcome unknown.
            Ok(Err(error)) if error.code().is_some_and(|code| !code.code().starts_with("57P")) => {
                format!("refused {error}")
            }
            _ => {
                *client = None;
                "unknown the repository did not respond".to_owned()
            }
        }
    }
}
