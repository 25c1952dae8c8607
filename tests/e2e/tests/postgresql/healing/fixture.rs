//! Two to four hosts in network namespaces, each with a PostgreSQL server and an agent. The first three nodes also run
//! a coordinator.
//!
//! Host 0 is `pg1`, with member `a1` and coordinator `c1`. It is the first primary.

mod commands;
mod disks;
mod health;
mod hosts;
mod installation;
mod options;
mod servers;

use std::{
    collections::BTreeSet,
    env,
    fs::{self, File},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result};
use baton_lab::{
    cluster::{BatonBinaries, TestBatonCluster},
    group_file::LabGroupFile,
    namespaces::network::{self, COORDINATORS, LinuxNamespaceNetwork, OUTSIDE},
    postgresql::{NAME, PostgresServer},
    processes::TestProcessRegistry,
    story::command,
};
use tokio::runtime::Runtime;

use self::{
    disks::{mount_binaries, mount_disks},
    hosts::{cluster_network, renew_boot_id},
    servers::build_servers,
};
pub use self::{
    hosts::in_namespace,
    options::{DiskLayout, HealingOptions},
};
use super::{
    clients::WriteClients,
    loop_disk::LoopDisk,
    routing::{ROUTING_HOST, RouteClients, RoutingHost},
};

pub const HOSTS: [&str; 4] = ["pg1", "pg2", "pg3", "pg4"];
pub const MEMBERS: [&str; 4] = ["a1", "a2", "a3", "a4"];
/// The default number of servers.
pub const SERVERS: usize = 3;
/// How long the group may take to repair itself after the last fault has ended.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The port of every agent's HTTP endpoints.
pub const HTTP_PORT: u16 = 7410;
pub const REPLICATION_PASSWORD: &str = "replication-password";
/// Overrides with which a crashed primary is replaced, even during the grace period after a run.
pub const NO_RESTART: &str = "automatic: { repairs: { start: null } }";
/// The network namespace of each host.
const NODES: [&str; 4] = [COORDINATORS[0], COORDINATORS[1], COORDINATORS[2], network::HOSTS[0]];
const LOCAL_DIRECTORY: &str = "local";
const NICENESS: i32 = -10;

/// A self-healing group, and clients that write to all of its servers.
pub struct HealingGroup {
    // The fields are declared in drop order.
    pub clients: WriteClients,
    pub route_clients: RouteClients,
    pub runtime: Runtime,
    pub cluster: TestBatonCluster,
    /// Exists if the group has routes.
    pub routing_host: Option<RoutingHost>,
    pub servers: Vec<PostgresServer>,
    pub group_file: LabGroupFile,
    pub registry: TestProcessRegistry,
    /// The disk of each server, and then any WAL disk. See [`DiskLayout`].
    pub disks: Vec<LoopDisk>,
    /// The runbook that fails over with `--accept-data-loss`.
    pub lossy_failover: &'static str,
    /// The `sync_state` of a healthy standby.
    sync_state: &'static str,
    network: LinuxNamespaceNetwork,
    root: PathBuf,
    powered_off: BTreeSet<usize>,
    /// Pairs of hosts (from, to) between which packets are dropped.
    cuts: BTreeSet<(usize, usize)>,
}

/// Runs a test on a healthy group, then checks the acknowledged commits. Prints diagnostics if the test fails, and
/// keeps the files if `BATON_KEEP` is set.
pub fn with_group(options: &HealingOptions, test: impl FnOnce(&mut HealingGroup) -> Result<()> + Send) {
    if !rustix::process::geteuid().is_root() {
        assert!(env::var_os("CI").is_none(), "network namespaces need root");
        eprintln!("NOT TRIED: network namespaces need root");
        return;
    }
    // The postgres user needs access to the directory.
    let open = fs::Permissions::from_mode(0o755);
    let directory = tempfile::Builder::new().prefix("baton-healing-").permissions(open).tempdir().expect("a directory");
    let run = || {
        // The hosts would have their own CPUs. Without priority over other tests, elections time out and leases expire.
        if let Err(error) = rustix::process::setpriority_process(None, NICENESS) {
            eprintln!("cannot raise the priority of the test: {error}");
        }
        let _binaries = mount_binaries(options)?;
        let mut group = HealingGroup::start(&directory.path().canonicalize()?, options)?;
        let result = group.install(options).and_then(|()| test(&mut group));
        result.and_then(|()| group.clients.check_single_writer()).inspect_err(|_| group.print_diagnostics())
    };
    // The test gets its own thread, because it changes namespaces.
    let result = thread::scope(|scope| scope.spawn(run).join()).expect("the test does not panic");
    if let Err(error) = result {
        if env::var_os("BATON_KEEP").is_some() {
            eprintln!("the files are in {}", directory.keep().display());
        }
        panic!("{error:#}");
    }
}

/// The duration in `BATON_MINUTES`.
pub fn minutes_or(default: f64) -> Duration {
    let minutes = env::var("BATON_MINUTES").map_or(default, |text| text.parse().expect("a number of minutes"));
    Duration::from_secs_f64(minutes * 60.0)
}

impl HealingGroup {
    /// Moves the calling thread into the clients' namespace, and starts all processes but the agents.
    fn start(root: &Path, options: &HealingOptions) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let mut disks = mount_disks(root, options)?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(root)?;
        let network = LinuxNamespaceNetwork::create()?;
        network::enter(&File::open(network.file(OUTSIDE))?);
        let runtime = Runtime::new()?;
        HOSTS.iter().try_for_each(|host| registry.add_data(&root.join(host).join("data")))?;
        HOSTS.iter().chain([&ROUTING_HOST]).try_for_each(|host| renew_boot_id(root, host))?;
        let nodes = cluster_network(root, &network, options)?;
        let servers = runtime.block_on(build_servers(root, options, &mut disks))?;
        let cluster = TestBatonCluster::start_on(nodes, &registry, &root.join("baton"), BatonBinaries::locate()?)?;
        let routing_host =
            (!options.routes.is_empty()).then(|| RoutingHost::start(root, &registry, &network, &servers));
        let clients = WriteClients::start(&runtime, &servers);
        Ok(Self {
            route_clients: RouteClients::start(&runtime, options, &servers, &clients),
            clients,
            routing_host: routing_host.transpose()?,
            runtime,
            cluster,
            servers,
            group_file: LabGroupFile::new(root.join("files/group.yaml")),
            registry,
            disks,
            lossy_failover: if options.product_version() == 1 { "force" } else { "failover" },
            sync_state: match (options.is_synchronous, options.is_self_healing) {
                (false, _) => "async",
                (true, true) => "quorum",
                (true, false) => "sync",
            },
            network,
            root: root.to_owned(),
            powered_off: BTreeSet::new(),
            cuts: BTreeSet::new(),
        })
    }

    /// A directory that has the same path on all hosts, and other files on each.
    pub fn local_directory(&self) -> PathBuf {
        self.root.join(LOCAL_DIRECTORY)
    }

    pub fn routing_host(&mut self) -> Result<&mut RoutingHost> {
        self.routing_host.as_mut().context("the group has no routes")
    }

    fn print_diagnostics(&self) {
        let run = command::newest_run(&self.cluster, NAME).ok().flatten().unwrap_or_default();
        for arguments in [["status", NAME], ["runs", NAME], ["show", &run]] {
            if let Ok(output) = self.cluster.baton(&arguments) {
                eprintln!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
            }
        }
        self.servers.iter().for_each(|server| eprintln!("{}", server.log_tail()));
        let logs = NODES.iter().chain(&HOSTS).chain([&ROUTING_HOST]);
        let logs = logs.map(|name| self.cluster.directory().join(name).join("log"));
        for file in logs.chain(self.routing_host.iter().map(|host| host.pgbouncer.log())) {
            // Not every group has every host.
            let Ok(log) = fs::read_to_string(&file) else { continue };
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {}\n{}", file.display(), lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}

impl Drop for HealingGroup {
    fn drop(&mut self) {
        // A process that waits for a frozen disk cannot be killed.
        if let Err(error) = self.disks.iter().try_for_each(LoopDisk::thaw) {
            eprintln!("a disk is still frozen: {error:#}");
        }
        if let Err(error) = self.registry.sweep() {
            eprintln!("some lab processes may still be running: {error}");
        }
    }
}
