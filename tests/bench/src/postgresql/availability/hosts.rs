//! Three hosts and a client on one switch, each in its own network namespace. pg_auto_failover uses a fourth host.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, anyhow, bail};
use baton_lab::{
    namespaces::network::{self, LinuxNamespaceNetwork, NODES, OUTSIDE},
    packages::DatabaseBinaries,
    postgresql::PostgresTestServers,
    processes,
};
use baton_test_kit::postgresql::run;
use rustix::{
    mount::{MountFlags, MountPropagationFlags, mount, mount_change},
    process::Signal,
    thread::{UnshareFlags, unshare_unsafe},
};

pub const ALL_HOSTS: [usize; 3] = [0, 1, 2];
pub const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
/// While commits are blocked, the client leaves a connection behind every second.
pub const MAX_CONNECTIONS: u32 = 200;

pub struct Hosts {
    network: LinuxNamespaceNetwork,
}

pub fn address(host: usize) -> Ipv4Addr {
    network::address(NODES[host])
}

impl Hosts {
    /// Runs `measure` on the client's node. Its mounts are private, and disappear with it.
    pub fn run(measure: impl AsyncFnOnce(&Self) -> Result<()> + Send) -> Result<()> {
        let hosts = Self { network: LinuxNamespaceNetwork::create()? };
        hosts.run_on_node(OUTSIDE, || {
            // SAFETY: the file descriptor table stays shared.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
            mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(measure(&hosts))
        })
    }

    pub fn namespace(&self, host: usize) -> PathBuf {
        self.network.file(NODES[host])
    }

    /// The processes that `action` starts run on this host.
    pub fn run_on(&self, host: usize, action: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        self.run_on_node(NODES[host], action)
    }

    fn run_on_node(&self, node: &str, action: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let namespace = File::open(self.network.file(node))?;
        let enter = || {
            network::enter(&namespace);
            action()
        };
        thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("the benchmark panicked"))?
    }

    fn run_ip(&self, node: &str, arguments: &str) -> Result<()> {
        self.run_on_node(node, || run(Command::new("ip").args(arguments.split(' '))).map(drop))
    }

    /// Builds the servers on loopback addresses, and then moves each to its host.
    pub async fn build_servers(
        &self,
        root: &Path,
        programs: &DatabaseBinaries,
        standbys: u8,
    ) -> Result<PostgresTestServers> {
        let mut world = PostgresTestServers::build_with_standbys(root, programs, standbys).await?;
        world.servers.iter().try_for_each(|server| server.run_init_script("stop"))?;

        let loopback = world.servers[0].address.clone();
        let settings = format!("listen_addresses = '*'\nmax_connections = {MAX_CONNECTIONS}");
        for (host, server) in world.servers.iter_mut().enumerate() {
            server.address = address(host).to_string();
            append_line(&server.data().join("postgresql.conf"), &settings)?;
            append_line(&server.data().join("pg_hba.conf"), "host all,replication all samenet trust")?;
            let file = server.data().join("postgresql.auto.conf");
            fs::write(&file, fs::read_to_string(&file)?.replace(&loopback, &address(0).to_string()))?;
            self.run_on(host, || server.run_init_script("start"))?;
        }

        world.servers[0].wait_for_standbys(standbys.into()).await?;
        Ok(world)
    }

    /// Makes the switch drop the host's packets. Its link stays up.
    pub fn disconnect(&self, host: usize) -> Result<()> {
        self.run_ip("bridge", &format!("link set {} nomaster", NODES[host]))
    }

    pub fn connect(&self, host: usize) -> Result<()> {
        self.run_ip("bridge", &format!("link set {} master wire", NODES[host]))
    }

    pub fn signal_all(&self, host: usize, signal: Signal) {
        for process in self.network.processes(NODES[host]).all() {
            processes::signal(process.id, signal);
        }
    }

    /// Sends SIGTERM to the host's processes and waits for them. Those that outlast `timeout` are killed.
    pub fn stop_all(&self, host: usize, timeout: Duration) -> Result<()> {
        let processes = self.network.processes(NODES[host]);
        let deadline = Instant::now() + timeout;
        self.signal_all(host, Signal::TERM);
        while !processes.all().is_empty() {
            if Instant::now() > deadline {
                processes.kill()?;
            }
            thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    pub fn power_off(&self, host: usize) -> Result<()> {
        self.disconnect(host)?;
        self.network.processes(NODES[host]).kill()?;
        self.run_ip(NODES[host], &format!("address flush dev eth0 to {VIRTUAL_IP}/32"))
    }
}

pub fn append_line(file: &Path, line: &str) -> Result<()> {
    Ok(writeln!(File::options().append(true).open(file)?, "{line}")?)
}

/// A file system that is small enough to fill.
pub struct SmallDisk {
    ballast: PathBuf,
}

impl SmallDisk {
    pub fn mount(directory: &Path) -> Result<Self> {
        fs::create_dir_all(directory)?;
        mount("tmpfs", directory, "tmpfs", MountFlags::empty(), c"size=192m,mode=700")?;
        Ok(Self { ballast: directory.join("ballast") })
    }

    pub fn fill(&self) -> Result<()> {
        match io::copy(&mut File::open("/dev/zero")?, &mut File::create(&self.ballast)?) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(()),
            other => bail!("cannot fill {}: {other:?}", self.ballast.display()),
        }
    }

    pub fn free(&self) -> Result<()> {
        Ok(fs::remove_file(&self.ballast)?)
    }
}
