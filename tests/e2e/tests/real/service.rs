//! The packaged services under test, and how a client writes to each.

use std::{
    io::{Read as _, Write as _},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::namespaces::component::now_ns;
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;

/// The pause between two writes of one client.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// A write with no response within this time counts as not accepted.
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, Copy)]
pub struct PackagedService {
    /// The name of the group and of its only component.
    pub name: &'static str,
    /// The name of the systemd unit, as an administrator would type it.
    pub unit: &'static str,
    pub protocol: ClientWriteProtocol,
}

/// The protocol that a test client uses to write to a service.
#[derive(Debug, Clone, Copy)]
pub enum ClientWriteProtocol {
    /// Writes over one PostgreSQL connection, which stays open as long as the server allows.
    PostgreSql,
    /// Runs Debian's `mariadb` command-line client once for each write.
    MariaDb,
    /// Sends a request on a new connection. A successful response begins with `success_prefix`.
    Text { port: u16, request: &'static str, success_prefix: &'static str },
}

impl ClientWriteProtocol {
    /// Makes one write. For PostgreSQL, keeps writing on the same connection until a write fails. After each successful
    /// write, calls `on_acknowledged` with its start time. The callback returns whether to continue.
    pub fn write(self, address: Ipv4Addr, on_acknowledged: &dyn Fn(u64) -> bool) -> Result<()> {
        match self {
            ClientWriteProtocol::PostgreSql => {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
                runtime.block_on(write_rows(address, on_acknowledged))
            }
            ClientWriteProtocol::MariaDb => {
                let begun_ns = now_ns();
                let mut client = Command::new("timeout");
                client.args(["5", "mariadb", "--no-defaults", "--user=trial", "--connect-timeout=2"]);
                client.arg(format!("--host={address}")).arg("--execute=insert into trial.written values (1)");
                let status = client.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status()?;
                ensure!(status.success(), "mariadb: {status}");
                on_acknowledged(begun_ns);
                Ok(())
            }
            ClientWriteProtocol::Text { port, request, success_prefix } => {
                let begun_ns = now_ns();
                let mut stream = TcpStream::connect_timeout(&SocketAddr::from((address, port)), WRITE_TIMEOUT)?;
                stream.set_read_timeout(Some(WRITE_TIMEOUT))?;
                stream.write_all(request.as_bytes())?;
                let mut response = [0; 64];
                let length = stream.read(&mut response)?;
                let response = String::from_utf8_lossy(&response[..length]);
                ensure!(response.starts_with(success_prefix), "{response}");
                on_acknowledged(begun_ns);
                Ok(())
            }
        }
    }
}

async fn write_rows(address: Ipv4Addr, on_acknowledged: &dyn Fn(u64) -> bool) -> Result<()> {
    let mut server = tokio_postgres::Config::new();
    server.host(address.to_string()).port(5432).user("postgres").dbname("postgres");
    let (client, connection) = timeout(WRITE_TIMEOUT, server.connect(NoTls)).await.context("no connection")??;
    // The connection task ends when the client is dropped or the server disconnects. If the server disconnects, the
    // client's query returns the error.
    tokio::spawn(connection);
    let run = async |sql: &str| Ok::<_, anyhow::Error>(timeout(WRITE_TIMEOUT, client.batch_execute(sql)).await??);
    run("create table if not exists written (at bigint)").await?;
    loop {
        let begun_ns = now_ns();
        run(&format!("insert into written values ({begun_ns})")).await?;
        if !on_acknowledged(begun_ns) {
            return Ok(());
        }
        sleep(WRITE_INTERVAL).await;
    }
}
