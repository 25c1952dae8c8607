//! The process of the `web` application, which stores one order in PostgreSQL for each request `GET /NUMBER`.
//!
//! It reads its database's address only at startup, and serves whatever the state of that database. It logs that state
//! at startup and for every request, so the log shows if Baton has stopped it too late or started it too early.

use std::{
    fs::{self, File},
    io::Write as _,
    net::Ipv4Addr,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
    signal::unix::Signal,
    time::timeout,
};
use tokio_postgres::{Client, NoTls};

use crate::ports;

pub const PORT: u16 = 8080;
pub const TABLE: &str = "web_orders";
/// Paths within the machine's directory.
pub const SETTINGS_FILE: &str = "etc/web.json";
pub const DATABASE_LOG: &str = "var/log/web-database.jsonl";
const IO_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
pub struct WebSettings {
    pub database_host: String,
    pub database_port: u16,
}

/// One line of [`DATABASE_LOG`].
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObservedDatabaseState {
    Primary,
    Standby,
    Unavailable(String),
}

struct WebServer {
    settings: WebSettings,
    client: Option<Client>,
    log: File,
}

/// Serves one request at a time until SIGTERM.
pub async fn serve(
    root: &Path,
    address: Ipv4Addr,
    terminated: &mut Signal,
    started: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let settings = serde_json::from_slice(&fs::read(root.join(SETTINGS_FILE))?).context("cannot parse the settings")?;
    let log = File::options().create(true).append(true).open(root.join(DATABASE_LOG))?;
    let mut server = WebServer { settings, client: None, log };
    let port = ports::actual(PORT);
    let listener = TcpListener::bind((address, port)).await.with_context(|| format!("cannot listen on port {port}"))?;
    started()?;
    server.log_database_state().await?;
    loop {
        let (stream, _) = tokio::select! {
            accepted = listener.accept() => accepted?,
            _ = terminated.recv() => return Ok(()),
        };
        server.log_database_state().await?;
        if let Err(error) = with_timeout(server.store_order(stream)).await {
            eprintln!("request failed: {error:#}");
        }
    }
}

async fn with_timeout<T>(operation: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(IO_TIMEOUT, operation).await?
}

impl WebServer {
    async fn connect(&mut self) -> Result<&Client> {
        if let Some(client) = self.client.take().filter(|client| !client.is_closed()) {
            return Ok(self.client.insert(client));
        }
        let mut config = tokio_postgres::Config::new();
        config.host(&self.settings.database_host).port(self.settings.database_port).user("postgres");
        let (client, connection) = config.connect(NoTls).await?;
        tokio::spawn(connection);
        Ok(self.client.insert(client))
    }

    async fn is_standby(&mut self) -> Result<bool> {
        Ok(self.connect().await?.query_one("SELECT pg_is_in_recovery()", &[]).await?.get(0))
    }

    async fn log_database_state(&mut self) -> Result<()> {
        let state = match with_timeout(self.is_standby()).await {
            Ok(false) => ObservedDatabaseState::Primary,
            Ok(true) => ObservedDatabaseState::Standby,
            Err(error) => ObservedDatabaseState::Unavailable(format!("{error:#}")),
        };
        Ok(self.log.write_all((serde_json::to_string(&state)? + "\n").as_bytes())?)
    }

    /// Responds with the address of the database server that has committed the order.
    async fn store_order(&mut self, mut stream: TcpStream) -> Result<()> {
        let mut lines = BufReader::new(&mut stream).lines();
        let request = lines.next_line().await?.unwrap_or_default();
        while lines.next_line().await?.is_some_and(|header| !header.is_empty()) {}
        let path = request.split(' ').nth(1).context("the request has no path")?;
        let number: i64 = path.trim_start_matches('/').parse()?;
        let insert = format!("INSERT INTO {TABLE} VALUES ($1) RETURNING host(inet_server_addr())");
        let database: String = self.connect().await?.query_one(&insert, &[&number]).await?.get(0);
        Ok(stream.write_all(format!("HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n{database}\n").as_bytes()).await?)
    }
}
