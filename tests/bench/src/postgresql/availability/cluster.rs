//! The operations that faults need from an HA tool. For Patroni, an agent is Patroni and a coordinator an etcd member.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use baton_lab::postgresql::PostgresServer;
use baton_platform::{
    ca::{CertificateAuthority, CertificateOptions, IssuedCertificate},
    clock::ManualClock,
};
use tokio::time::{sleep, timeout};

use super::{
    client::CommitRecorder,
    hosts::{self, SmallDisk},
};
use crate::postgresql::baton::unix_ms;

pub const LONG_VALIDITY: Duration = Duration::from_secs(100 * 86_400);
const RESTART_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A process of the tool, and the index of its host.
#[derive(Debug, Clone, Copy)]
pub enum Daemon {
    Agent(usize),
    Coordinator(usize),
}

pub trait ManagedCluster {
    fn description(&self) -> String;
    fn servers(&self) -> &[PostgresServer];
    fn coordinator_disks(&self) -> &[SmallDisk];
    fn agent_files(&self, host: usize) -> Vec<PathBuf>;
    fn log_tail(&self) -> String;

    /// Whether the tool considers all servers and its own processes healthy.
    fn is_ready(&self, primary: usize) -> Result<bool>;
    /// Moves the Raft leader to the primary's host, and waits until the tool would react to a failure.
    async fn prepare(&mut self, primary: usize) -> Result<()>;

    fn start_daemon(&mut self, daemon: Daemon) -> Result<()>;
    async fn stop_daemon(&mut self, daemon: Daemon);
    fn kill_daemon(&mut self, daemon: Daemon);
    fn has_crashed(&mut self, daemon: Daemon) -> bool;
    fn reload_agent(&self, host: usize);

    fn replace_coordinator_certificate(&self, host: usize, validity: Duration) -> Result<()>;
    fn revoke_agent(&self, host: usize) -> Result<()>;
    fn readmit_agent(&self, host: usize) -> Result<()>;
    fn pause(&self) -> Result<()>;
    fn resume(&self) -> Result<()>;
    /// Ends the tool's management of the servers.
    fn remove(&self) -> Result<()>;

    fn switch_over(&mut self, _old: usize) -> Result<()> {
        bail!("the benchmark has no switchover for this tool")
    }

    /// Starts the agent of a host that has lost power.
    fn boot(&mut self, host: usize) -> Result<()> {
        self.start_daemon(Daemon::Agent(host))
    }

    /// The address of PgBouncer, if further clients write through it.
    fn pooler(&self) -> Option<PostgresServer> {
        None
    }

    /// The addresses that the client writes to.
    fn endpoints(&self) -> Vec<PostgresServer> {
        self.servers().to_vec()
    }

    /// Describes the tool's steps since `origin`, if it records them.
    fn step_timings(&self, _origin: Instant) -> Option<String> {
        None
    }

    /// All daemons, in the order in which an operator stops them.
    fn daemons(&self) -> Vec<Daemon> {
        (0..self.servers().len()).map(Daemon::Agent).chain(hosts::ALL_HOSTS.map(Daemon::Coordinator)).collect()
    }

    /// Waits, and meanwhile restarts the daemons that crash, as systemd would.
    async fn supervise_for(&mut self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            sleep(left.min(RESTART_INTERVAL)).await;
            for daemon in self.daemons() {
                if self.has_crashed(daemon) {
                    self.start_daemon(daemon)?;
                }
            }
        }
        Ok(())
    }

    /// Fails unless exactly one server is a primary. With two, libpq may select the one on which commits hang.
    async fn find_primary(&self) -> Result<usize> {
        let mut primaries = Vec::new();
        for (host, server) in self.servers().iter().enumerate() {
            if matches!(timeout(QUERY_TIMEOUT, server.is_writable()).await, Ok(Ok(true))) {
                primaries.push(host);
            }
        }
        ensure!(primaries.len() == 1, "{} servers run as a primary", primaries.len());
        Ok(primaries[0])
    }

    async fn check_service(&self, client: &CommitRecorder) -> Result<()> {
        client.wait_for_commit(QUERY_TIMEOUT).await?;
        self.find_primary().await.map(drop)
    }

    async fn check_health(&self) -> Result<()> {
        let primary = self.find_primary().await?;
        let standbys = self.servers().len() as i64 - 1;
        self.servers()[primary].wait_for_standbys_within(QUERY_TIMEOUT, standbys).await?;
        ensure!(self.is_ready(primary)?, "the tool does not report a healthy cluster");
        Ok(())
    }
}

/// Issues a certificate for a host's coordinator, with the CA in the directory `authority`.
pub fn issue_certificate(authority: &Path, host: usize, validity: Duration) -> Result<IssuedCertificate> {
    // The CA issues no certificate for less than a minute.
    const BACKDATING: Duration = Duration::from_secs(60);
    let clock = ManualClock::at_unix_ms(unix_ms(Instant::now()) - BACKDATING.as_millis() as u64);
    let options = CertificateOptions { validity: BACKDATING + validity };
    let name = format!("c{}", host + 1).parse()?;
    Ok(CertificateAuthority::open(authority)?.issue_coordinator(
        &name,
        &[hosts::address(host).to_string()],
        &options,
        &clock,
    )?)
}
