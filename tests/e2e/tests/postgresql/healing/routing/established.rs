//! Clients that keep their connection open. They are libpq with the manual's timeouts, and have none of their own.

use std::{
    path::Path,
    process::Stdio,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_system_tests::code_blocks::read_code_blocks;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::Command,
    runtime::Runtime,
    time::sleep,
};

use super::pgbouncer::PASSWORD;

const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);
/// A commit that a standby refuses. The client is nearly always waiting for a result, so only keepalives can free it.
const STATEMENT: &str = "SELECT pg_sleep(0.25), pg_logical_emit_message(true, 'client', '');\n";

#[derive(Clone)]
pub struct EstablishedClient {
    name: String,
    /// When the last acknowledged statement was sent.
    last_commit: Arc<Mutex<Option<Instant>>>,
}

impl EstablishedClient {
    /// `locate` returns the start of the connection string. The client runs until the runtime is dropped.
    pub fn start<F>(runtime: &Runtime, name: &str, bin_dir: &Path, locate: impl Fn() -> F + Send + 'static) -> Self
    where
        F: Future<Output = Result<String>> + Send,
    {
        let timeouts = read_code_blocks("how-to/route-clients.md").remove(0).text;
        assert!(timeouts.starts_with("connect_timeout="), "the page has changed");
        let client = Self { name: name.to_owned(), last_commit: Arc::default() };

        let (own, psql) = (client.clone(), bin_dir.join("psql"));
        runtime.spawn(async move {
            loop {
                // Sessions end with every fault. A client that does not recover fails `check`.
                if let Ok(target) = locate().await {
                    drop(
                        own.run_session(&psql, &format!("{target} user=postgres password={PASSWORD} {timeouts}")).await,
                    );
                }
                sleep(RECONNECT_INTERVAL).await;
            }
        });
        client
    }

    async fn run_session(&self, psql: &Path, conninfo: &str) -> Result<()> {
        let mut command = Command::new(psql);
        command.args(["-XAtq", "-v", "ON_ERROR_STOP=1", conninfo]).kill_on_drop(true);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
        let mut input = child.stdin.take().context("no standard input")?;
        let mut output = BufReader::new(child.stdout.take().context("no standard output")?).lines();

        loop {
            let sent = Instant::now();
            input.write_all(STATEMENT.as_bytes()).await?;
            output.next_line().await?.context("psql has exited")?;
            *self.last_commit.lock().unwrap_or_else(PoisonError::into_inner) = Some(sent);
        }
    }

    /// Fails unless a statement that was sent after `since` has committed.
    pub fn check(&self, since: Instant) -> Result<()> {
        let last = *self.last_commit.lock().unwrap_or_else(PoisonError::into_inner);
        ensure!(last.is_some_and(|sent| sent > since), "the established client of {} does not commit", self.name);
        Ok(())
    }
}
