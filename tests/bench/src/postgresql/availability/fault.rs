//! The faults. Each is injected in the same way for every tool.

use std::{
    fs,
    time::{Duration, Instant},
};

use anyhow::Result;
use baton_lab::processes::registry;
use rustix::process::Signal;
use tokio::time::{sleep, sleep_until};

use super::{
    OBSERVATION_PERIOD, RECOVERY_TIMEOUT,
    client::CommitRecorder,
    cluster::{Daemon, LONG_VALIDITY, ManagedCluster},
    hosts::{ALL_HOSTS, Hosts, SmallDisk, append_line},
};

/// The duration of a fault that only an operator can end. It exceeds Patroni's `ttl` plus `loop_wait`.
const LASTING_FAULT: Duration = Duration::from_secs(45);
/// The time between the restarts of two coordinators.
const ROLLING_RESTART_INTERVAL: Duration = Duration::from_secs(4);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Fault {
    AgentRestarted,
    AgentKilled,
    AgentDead,
    #[value(name = "no-quorum-8s")]
    NoQuorum8,
    #[value(name = "no-quorum-60s")]
    NoQuorum60,
    #[value(name = "disks-full-19s")]
    DisksFull19,
    #[value(name = "primary-cut-3s")]
    PrimaryCut3,
    #[value(name = "primary-cut-6s")]
    PrimaryCut6,
    #[value(name = "primary-cut-15s")]
    PrimaryCut15,
    #[value(name = "network-down-3s")]
    NetworkDown3,
    #[value(name = "network-down-6s")]
    NetworkDown6,
    #[value(name = "network-down-15s")]
    NetworkDown15,
    #[value(name = "host-paused-3s")]
    HostPaused3,
    #[value(name = "host-paused-8s")]
    HostPaused8,
    Switchover,
    ServerKilled,
    HostLost,
    CertificatesExpired,
    AgentRevoked,
    InvalidConfiguration,
    Maintenance,
    Removed,
}

impl Fault {
    /// Injects the fault and ends it. The inner result is an error if the service was down until an operator did that.
    pub async fn inject(
        self,
        cluster: &mut impl ManagedCluster,
        hosts: &Hosts,
        primary: usize,
        client: &CommitRecorder,
    ) -> Result<Result<()>> {
        let mut injector = FaultInjector { cluster, hosts, primary, client, service: Ok(()) };
        let seconds = Duration::from_secs;
        match self {
            Self::AgentRestarted => injector.restart(Daemon::Agent(primary)).await,
            Self::AgentKilled => injector.kill_for(&[Daemon::Agent(primary)], seconds(1)).await,
            Self::AgentDead => injector.keep_agent_dead().await,
            Self::NoQuorum8 => injector.lose_quorum(seconds(8)).await,
            Self::NoQuorum60 => injector.lose_quorum(seconds(60)).await,
            Self::DisksFull19 => injector.fill_disks(seconds(19)).await,
            Self::PrimaryCut3 => injector.disconnect(&[primary], seconds(3)).await,
            Self::PrimaryCut6 => injector.disconnect(&[primary], seconds(6)).await,
            Self::PrimaryCut15 => injector.disconnect(&[primary], seconds(15)).await,
            Self::NetworkDown3 => injector.disconnect(&ALL_HOSTS, seconds(3)).await,
            Self::NetworkDown6 => injector.disconnect(&ALL_HOSTS, seconds(6)).await,
            Self::NetworkDown15 => injector.disconnect(&ALL_HOSTS, seconds(15)).await,
            Self::HostPaused3 => injector.pause_host(seconds(3)).await,
            Self::HostPaused8 => injector.pause_host(seconds(8)).await,
            Self::Switchover => injector.cluster.switch_over(primary),
            Self::ServerKilled => injector.cluster.servers()[primary].kill(),
            Self::HostLost => injector.lose_host().await,
            Self::CertificatesExpired => injector.expire_certificates().await,
            Self::AgentRevoked => injector.revoke_agent().await,
            Self::InvalidConfiguration => injector.reload_invalid_files().await,
            Self::Maintenance => injector.restart_paused_tool().await,
            Self::Removed => injector.remove_tool().await,
        }?;
        Ok(injector.service)
    }
}

struct FaultInjector<'a, C> {
    cluster: &'a mut C,
    hosts: &'a Hosts,
    primary: usize,
    client: &'a CommitRecorder,
    /// The state of the service just before an operator's action.
    service: Result<()>,
}

impl<C: ManagedCluster> FaultInjector<'_, C> {
    async fn check_service_after(&mut self, duration: Duration) -> Result<()> {
        self.cluster.supervise_for(duration).await?;
        self.service = self.cluster.check_service(self.client).await;
        Ok(())
    }

    async fn restart(&mut self, daemon: Daemon) -> Result<()> {
        self.cluster.stop_daemon(daemon).await;
        self.cluster.start_daemon(daemon)
    }

    async fn kill_for(&mut self, daemons: &[Daemon], duration: Duration) -> Result<()> {
        daemons.iter().for_each(|&daemon| self.cluster.kill_daemon(daemon));
        self.cluster.supervise_for(duration).await?;
        daemons.iter().try_for_each(|&daemon| self.cluster.start_daemon(daemon))
    }

    async fn keep_agent_dead(&mut self) -> Result<()> {
        self.cluster.kill_daemon(Daemon::Agent(self.primary));
        self.cluster.supervise_for(LASTING_FAULT).await?;
        // pg_auto_failover's failover takes longer than that, but needs no operator.
        let resumed = self.client.wait_for_commit(RECOVERY_TIMEOUT).await;
        self.service = resumed.and(self.cluster.check_service(self.client).await);
        self.cluster.start_daemon(Daemon::Agent(self.primary))
    }

    async fn lose_quorum(&mut self, duration: Duration) -> Result<()> {
        let followers = [1, 2].map(|offset| Daemon::Coordinator((self.primary + offset) % ALL_HOSTS.len()));
        self.kill_for(&followers, duration).await
    }

    async fn fill_disks(&mut self, duration: Duration) -> Result<()> {
        self.cluster.coordinator_disks().iter().try_for_each(SmallDisk::fill)?;
        self.cluster.supervise_for(duration).await?;
        self.cluster.coordinator_disks().iter().try_for_each(SmallDisk::free)
    }

    async fn disconnect(&mut self, hosts: &[usize], duration: Duration) -> Result<()> {
        hosts.iter().try_for_each(|&host| self.hosts.disconnect(host))?;
        self.cluster.supervise_for(duration).await?;
        hosts.iter().try_for_each(|&host| self.hosts.connect(host))
    }

    async fn pause_host(&mut self, duration: Duration) -> Result<()> {
        // The kernel of a paused host acknowledges no packets.
        self.hosts.disconnect(self.primary)?;
        let end = Instant::now() + duration;
        self.hosts.signal_all(self.primary, Signal::STOP);
        sleep_until(end.into()).await;

        self.hosts.connect(self.primary)?;
        self.hosts.signal_all(self.primary, Signal::CONT);
        Ok(())
    }

    async fn lose_host(&mut self) -> Result<()> {
        self.hosts.power_off(self.primary)?;
        self.service = self.client.wait_for_commit(RECOVERY_TIMEOUT).await;

        registry::clean_up_dead_server(&self.cluster.servers()[self.primary].data());
        self.hosts.connect(self.primary)?;
        self.cluster.start_daemon(Daemon::Coordinator(self.primary))?;
        self.cluster.boot(self.primary)
    }

    async fn expire_certificates(&mut self) -> Result<()> {
        let expiry = Instant::now() + ROLLING_RESTART_INTERVAL * 5;
        for host in ALL_HOSTS {
            self.cluster.replace_coordinator_certificate(host, expiry - Instant::now())?;
            // Open connections would keep the previous certificate.
            self.kill_for(&[Daemon::Coordinator(host)], Duration::ZERO).await?;
            sleep(ROLLING_RESTART_INTERVAL).await;
        }

        self.check_service_after(expiry - Instant::now() + LASTING_FAULT).await?;
        ALL_HOSTS.into_iter().try_for_each(|host| self.cluster.replace_coordinator_certificate(host, LONG_VALIDITY))
    }

    async fn revoke_agent(&mut self) -> Result<()> {
        self.cluster.revoke_agent(self.primary)?;
        self.check_service_after(LASTING_FAULT).await?;
        self.cluster.readmit_agent(self.primary)
    }

    async fn reload_invalid_files(&mut self) -> Result<()> {
        let files = self.cluster.agent_files(self.primary);
        let originals = files.iter().map(fs::read).collect::<Result<Vec<_>, _>>()?;
        files.iter().try_for_each(|file| append_line(file, "[unclosed"))?;
        self.cluster.reload_agent(self.primary);
        self.check_service_after(OBSERVATION_PERIOD).await?;

        files.iter().zip(originals).try_for_each(|(file, original)| fs::write(file, original))?;
        self.cluster.reload_agent(self.primary);
        Ok(())
    }

    async fn stop_tool(&mut self) -> Result<()> {
        for daemon in self.cluster.daemons() {
            self.cluster.stop_daemon(daemon).await;
        }
        self.check_service_after(OBSERVATION_PERIOD).await
    }

    async fn restart_paused_tool(&mut self) -> Result<()> {
        self.cluster.pause()?;
        self.stop_tool().await?;
        self.cluster.daemons().into_iter().rev().try_for_each(|daemon| self.cluster.start_daemon(daemon))?;
        self.check_service_after(OBSERVATION_PERIOD).await?;
        self.cluster.resume()
    }

    async fn remove_tool(&mut self) -> Result<()> {
        self.cluster.remove()?;
        self.stop_tool().await
    }
}
