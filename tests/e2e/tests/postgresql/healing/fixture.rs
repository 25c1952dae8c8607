//! Two to four hosts in network namespaces, each with a PostgreSQL server and an agent. The first three nodes also run
//! a coordinator.
//!
//! Host 0 is `pg1`, with member `a1` and coordinator `c1`. It is the first primary.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io::Write as _,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    cluster::{BatonBinaries, PORT, TestAgentConfig, TestBatonCluster, TestClusterNetwork},
    group_file::LabGroupFile,
    namespaces::network::{self, COORDINATORS, LinuxNamespaceNetwork, OUTSIDE},
    postgresql::{NAME, PostgresServer, PostgresServerOptions, servers},
    processes::{TestProcessRegistry, registry},
    story::command,
};
use baton_system_tests::small_disk::{self, BindMount};
use baton_test_kit::poll::poll_until;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{
    clients::{WriteClients, check_no_loss},
    loop_disk::LoopDisk,
};

pub const HOSTS: [&str; 4] = ["pg1", "pg2", "pg3", "pg4"];
pub const MEMBERS: [&str; 4] = ["a1", "a2", "a3", "a4"];
/// The default number of servers.
pub const SERVERS: usize = 3;
/// How long the group may take to repair itself after the last fault has ended.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
pub const REPLICATION_PASSWORD: &str = "replication-password";
/// Overrides with which a crashed primary is replaced, even during the grace period after a run.
pub const NO_RESTART: &str = "automatic: { repairs: { start: null } }";
/// The network namespace of each host.
const NODES: [&str; 4] = [COORDINATORS[0], COORDINATORS[1], COORDINATORS[2], network::HOSTS[0]];
const INSTALL_ROOT: &str = "/usr/lib/postgresql";
const INSTALLED_VERSION: u32 = 15;
const NICENESS: i32 = -10;
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// No interface has this address. Packets to it vanish, whereas a blackhole route would give the sender an error.
const UNUSED_MAC: &str = "02:00:00:00:00:01";
/// Runs a program with the boot id in the file `$0`, so that an agent can tell a reboot from a restart.
const WITH_BOOT_ID: &str = r#"mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@""#;

/// Where the servers keep their files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskLayout {
    /// In the test's directory.
    Shared,
    OnePerServer,
    /// One disk per server, and a further one for the WAL of the first primary.
    SeparateWal,
}

#[derive(Debug, Clone)]
pub struct HealingOptions {
    /// YAML that is merged into the group file before it is first applied.
    pub overrides: String,
    /// Lines that are appended to every `postgresql.conf`.
    pub server_settings: String,
    /// The `raft` and `delivery` tables of every coordinator.
    pub coordinator_settings: String,
    /// Versions other than 15 come from `BATON_POSTGRESQL`, a directory with the layout of `/usr/lib/postgresql`.
    pub version: u32,
    /// The site of each server.
    pub sites: Vec<&'static str>,
    pub disks: DiskLayout,
    /// Whether the hosts need [`REPLICATION_PASSWORD`] to replicate.
    pub requires_password: bool,
    /// If false, the group is a classic one with synchronous replication.
    pub is_self_healing: bool,
}

impl Default for HealingOptions {
    fn default() -> Self {
        Self {
            overrides: String::new(),
            server_settings: String::new(),
            coordinator_settings: String::new(),
            version: INSTALLED_VERSION,
            sites: vec!["east"; SERVERS],
            disks: DiskLayout::Shared,
            requires_password: false,
            is_self_healing: true,
        }
    }
}

impl HealingOptions {
    pub fn with_overrides(overrides: &str) -> Self {
        Self { overrides: overrides.to_owned(), ..Self::default() }
    }
}

/// A self-healing group, and clients that write to all of its servers.
pub struct HealingGroup {
    // The fields are declared in drop order.
    pub clients: WriteClients,
    pub runtime: Runtime,
    pub cluster: TestBatonCluster,
    pub servers: Vec<PostgresServer>,
    pub group_file: LabGroupFile,
    pub registry: TestProcessRegistry,
    /// The disk of each server, and then any WAL disk. See [`DiskLayout`].
    pub disks: Vec<LoopDisk>,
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
        let _binaries = mount_binaries(options.version)?;
        let mut group = HealingGroup::start(&directory.path().canonicalize()?, options)?;
        let result = group.apply_first(options).and_then(|()| test(&mut group));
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

fn mount_binaries(version: u32) -> Result<Option<BindMount>> {
    if version == INSTALLED_VERSION {
        return Ok(None);
    }
    let source = env::var_os("BATON_POSTGRESQL").context("BATON_POSTGRESQL is not set")?;
    ensure!(small_disk::can_mount(), "cannot mount the binaries of PostgreSQL {version}");
    Ok(Some(BindMount::over(Path::new(INSTALL_ROOT), Path::new(&source))))
}

/// The duration in `BATON_MINUTES`.
pub fn minutes_or(default: f64) -> Duration {
    let minutes = env::var("BATON_MINUTES").map_or(default, |text| text.parse().expect("a number of minutes"));
    Duration::from_secs_f64(minutes * 60.0)
}

fn mount_disks(root: &Path, options: &HealingOptions) -> Result<Vec<LoopDisk>> {
    if options.disks == DiskLayout::Shared {
        return Ok(Vec::new());
    }
    ensure!(small_disk::can_mount(), "cannot mount the servers' disks");
    let mut disks = Vec::new();
    for host in &HOSTS[..options.sites.len()] {
        disks.push(LoopDisk::mount(&root.join(host))?);
        // A server that cannot write its log stops responding, which is an easier fault to detect.
        let log = root.join(format!("{host}.log"));
        File::create(&log)?;
        servers::chown_to_postgres(&log)?;
        std::os::unix::fs::symlink(log, root.join(host).join("log"))?;
    }
    if options.disks == DiskLayout::SeparateWal {
        disks.push(LoopDisk::mount(&root.join("wal"))?);
    }
    Ok(disks)
}

fn append(file: &Path, text: &str) -> Result<()> {
    Ok(File::options().append(true).open(file)?.write_all(text.as_bytes())?)
}

fn renew_boot_id(root: &Path, host: usize) -> Result<()> {
    Ok(fs::write(root.join(format!("{}.boot-id", HOSTS[host])), fs::read("/proc/sys/kernel/random/uuid")?)?)
}

/// Builds the servers on the loopback addresses of this thread's namespace, and then moves each to its host.
async fn build_servers(
    root: &Path,
    network: &LinuxNamespaceNetwork,
    options: &HealingOptions,
    disks: &[LoopDisk],
) -> Result<Vec<PostgresServer>> {
    let hosts = HOSTS.iter().take(options.sites.len());
    let endpoints = hosts.zip(1..).map(|(host, number)| (host.to_string(), format!("127.0.0.{number}"), 5432));
    let programs = Path::new(INSTALL_ROOT).join(options.version.to_string()).join("bin");
    let setup = PostgresServerOptions { programs, endpoints: endpoints.collect(), fsync: true };
    let mut servers = servers::build(root, &setup).await?;
    servers[0].run("CREATE TABLE commits (id bigint PRIMARY KEY)").await?;
    servers[0].run(&format!("ALTER ROLE postgres PASSWORD '{REPLICATION_PASSWORD}'")).await?;
    servers.iter().try_for_each(|server| server.run_init_script("stop"))?;
    if let Some(wal_disk) = disks.get(servers.len()) {
        wal_disk.adopt(&servers[0].data().join("pg_wal"))?;
    }
    let (method, login) = match options.requires_password {
        true => ("md5", format!("user=postgres password={REPLICATION_PASSWORD}")),
        false => ("trust", "user=postgres".to_owned()),
    };
    let access = format!(
        "host all all samenet trust\nhost replication all {}/32 trust\nhost replication all samenet {method}\n",
        network::address(OUTSIDE)
    );
    for (server, node) in servers.iter_mut().zip(NODES) {
        server.address = network::address(node).to_string();
        let data = server.data();
        let settings =
            "listen_addresses = '*'\nwal_log_hints = on\nmax_connections = 100\nmax_slot_wal_keep_size = 1GB";
        append(&data.join("postgresql.conf"), &format!("{settings}\n{}\n", options.server_settings))?;
        append(&data.join("pg_hba.conf"), &access)?;
        let edit = |file: PathBuf, from: &str, to: &str| fs::write(&file, fs::read_to_string(&file)?.replace(from, to));
        edit(data.join("postgresql.auto.conf"), "127.0.0.1", &network::address(NODES[0]).to_string())?;
        edit(data.join("postgresql.auto.conf"), "user=postgres", &login)?;
        let enter = format!("nsenter --net={} runuser", network.file(node).display());
        edit(root.join("init.d").join(server.service()), "runuser", &enter)?;
        server.run_init_script("start")?;
    }
    servers[0].wait_for_standbys((servers.len() - 1).try_into()?).await?;
    Ok(servers)
}

fn cluster_network(root: &Path, network: &LinuxNamespaceNetwork, options: &HealingOptions) -> TestClusterNetwork {
    let (root, namespaces) = (root.to_owned(), NODES.map(|node| network.file(node)));
    let enter = move |name: &str, program: &Path| {
        let Some(host) = (0..HOSTS.len()).find(|&host| [HOSTS[host], NODES[host]].contains(&name)) else {
            return Command::new(program);
        };
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", namespaces[host].display()));
        command.args(["unshare", "--mount", "sh", "-c", WITH_BOOT_ID]);
        command.arg(root.join(format!("{}.boot-id", HOSTS[host]))).arg(program);
        command
    };
    let addresses = COORDINATORS.map(|node| SocketAddr::from((network::address(node), PORT)));
    TestClusterNetwork::new(addresses, options.coordinator_settings.clone(), enter)
}

impl HealingGroup {
    /// Moves the calling thread into the clients' namespace, and starts all processes.
    fn start(root: &Path, options: &HealingOptions) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let disks = mount_disks(root, options)?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(root)?;
        let network = LinuxNamespaceNetwork::create()?;
        network::enter(&File::open(network.file(OUTSIDE))?);
        let runtime = Runtime::new()?;
        for (host, name) in HOSTS.iter().enumerate() {
            registry.add_data(&root.join(name).join("data"))?;
            renew_boot_id(root, host)?;
        }
        let servers = runtime.block_on(build_servers(root, &network, options, &disks))?;
        let nodes = cluster_network(root, &network, options);
        let mut cluster = TestBatonCluster::start_on(nodes, &registry, &root.join("baton"), BatonBinaries::locate()?)?;
        for server in &servers {
            let agent = TestAgentConfig {
                policy: format!(
                    "postgres = [{:?}]\nservices = [{:?}]\nsecrets = [\"replication\"]\n\
                     programs = [\"{INSTALL_ROOT}/{}/bin/pg_isready\"]\n",
                    server.data(),
                    server.service(),
                    options.version,
                ),
                secrets: BTreeMap::from([("replication".to_owned(), REPLICATION_PASSWORD.to_owned())]),
                init_scripts: Some(root.join("init.d")),
                extra_tables: "[watchdog]\nmode = \"off\"\n".to_owned(),
                ..TestAgentConfig::default()
            };
            cluster.add_agent(&registry, &server.name, &agent)?;
        }
        cluster.wait_for_agents(&HOSTS[..servers.len()], RECOVERY_TIMEOUT)?;
        Ok(Self {
            clients: WriteClients::start(&runtime, &servers),
            runtime,
            cluster,
            servers,
            group_file: LabGroupFile::new(root.join("files/group.yaml")),
            registry,
            disks,
            sync_state: if options.is_self_healing { "quorum" } else { "sync" },
            network,
            root: root.to_owned(),
            powered_off: BTreeSet::new(),
            cuts: BTreeSet::new(),
        })
    }

    fn apply_first(&self, options: &HealingOptions) -> Result<()> {
        let (mut members, mut hosts) = (String::new(), String::new());
        for ((server, member), site) in self.servers.iter().zip(MEMBERS).zip(&options.sites) {
            let PostgresServer { name, address, .. } = server;
            members += &format!("\n  {member}: {{ site: {site}, hosts: {{ database: {name} }} }}");
            hosts += &format!("\n  {name}: {{ address: {address}, vars: {{ local_server: {} }} }}", server.location());
        }
        // The hosts share one process table, so the probe must tell the servers apart.
        self.group_file.write(&format!(
            r#"group: {NAME}
use: postgresql@1
primary: a1
members:{members}
hosts:{hosts}
vars: {{ version: {version}, replicator: postgres, self_healing: {self_healing} }}
components:
  writes: {{ probe: {{ process: {{ arguments_contain: "${{host.vars.local_server.data}}" }} }} }}
automatic: {{ mode: on }}
"#,
            version = options.version,
            self_healing = options.is_self_healing,
        ))?;
        if !options.overrides.is_empty() {
            self.group_file.merge(&options.overrides)?;
        }
        self.group_file.apply(&self.cluster, "test")?;
        if !options.is_self_healing {
            self.run("synchronous", &[])?;
        }
        self.wait_until_healthy().map(drop)
    }

    /// Cuts the host's power: its links go silent, and then its server, agent and coordinator are killed.
    pub fn power_off(&mut self, host: usize) -> Result<()> {
        self.powered_off.insert(host);
        self.update_links(host)?;
        self.network.processes(NODES[host]).kill()?;
        self.cluster.kill_agent(HOSTS[host]);
        if host < COORDINATORS.len() {
            self.cluster.kill_coordinator(host);
        }
        self.servers.get(host).into_iter().for_each(|server| registry::clean_up_dead_server(&server.data()));
        Ok(())
    }

    /// Boots the host, unless it is running. Starting its server is left to Baton.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        if !self.powered_off.remove(&host) {
            return Ok(());
        }
        renew_boot_id(&self.root, host)?;
        self.update_links(host)?;
        if host < COORDINATORS.len() {
            self.cluster.start_coordinator(&self.registry, host)?;
        }
        if host < self.servers.len() {
            self.cluster.start_agent(&self.registry, HOSTS[host])?;
        }
        Ok(())
    }

    /// Silently drops all packets between two hosts. Clients still reach both.
    pub fn cut(&mut self, one: usize, other: usize) -> Result<()> {
        self.cuts.extend([(one, other), (other, one)]);
        self.update_links(one)?;
        self.update_links(other)
    }

    /// Cuts the links to all other hosts. Clients still reach the host.
    pub fn isolate(&mut self, host: usize) -> Result<()> {
        (0..NODES.len()).filter(|&other| other != host).try_for_each(|other| self.cut(host, other))
    }

    /// Ends all faults: restores the links, resumes frozen disks and servers, and boots the hosts.
    pub fn end_faults(&mut self) -> Result<()> {
        self.cuts.clear();
        self.disks.iter().try_for_each(LoopDisk::thaw)?;
        self.servers.iter().for_each(PostgresServer::thaw);
        for host in 0..NODES.len() {
            self.update_links(host)?;
            self.boot(host)?;
        }
        Ok(())
    }

    /// Makes the host's outgoing links match `cuts` and `powered_off`.
    fn update_links(&self, host: usize) -> Result<()> {
        let mut script = "neigh flush dev eth0 nud permanent\n".to_owned();
        for (peer, node) in NODES.iter().chain([&OUTSIDE]).enumerate().filter(|(peer, _)| *peer != host) {
            if self.powered_off.contains(&host) || self.cuts.contains(&(host, peer)) {
                let address = network::address(node);
                script += &format!("neigh replace {address} dev eth0 lladdr {UNUSED_MAC} nud permanent\n");
            }
        }
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.file(NODES[host]).display())).args(["ip", "-batch", "-"]);
        let mut child = command.stdin(Stdio::piped()).spawn()?;
        child.stdin.take().context("ip has no standard input")?.write_all(script.as_bytes())?;
        ensure!(child.wait()?.success(), "cannot change the links of {}: {script}", HOSTS[host]);
        Ok(())
    }

    /// Keeps the host's agent from reaching the coordinators on other hosts, until the test ends. Replication continues.
    pub fn cut_from_coordinators(&self, host: usize) -> Result<()> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.network.file(NODES[host]).display()));
        command.args(["ip", "rule", "add", "ipproto", "tcp", "dport", &PORT.to_string(), "blackhole"]);
        // An established connection keeps its cached route.
        let mut flush = Command::new("nsenter");
        flush
            .arg(format!("--net={}", self.network.file(NODES[host]).display()))
            .args(["ip", "route", "flush", "cache"]);
        ensure!(command.status()?.success() && flush.status()?.success(), "cannot add a rule on {}", HOSTS[host]);
        Ok(())
    }

    /// Runs `task` in the host's network namespace.
    pub fn on_host(&self, host: usize, task: impl FnOnce() -> Result<()> + Send) -> Result<()> {
        let namespace = File::open(self.network.file(NODES[host]))?;
        let inside = || {
            network::enter(&namespace);
            task()
        };
        thread::scope(|scope| scope.spawn(inside).join()).expect("the task does not panic")
    }

    pub fn kill_coordinators(&mut self) {
        (0..COORDINATORS.len()).for_each(|host| self.cluster.kill_coordinator(host));
    }

    pub fn start_coordinators(&mut self) -> Result<()> {
        (0..COORDINATORS.len()).try_for_each(|host| self.cluster.start_coordinator(&self.registry, host))
    }

    pub fn sql(&self, host: usize, sql: &str) -> Result<()> {
        let limited = async { tokio::time::timeout(QUERY_TIMEOUT, self.servers[host].run(sql)).await };
        self.runtime.block_on(limited).with_context(|| format!("{sql} hangs on {}", HOSTS[host]))?
    }

    /// Returns the value of an SQL expression as text. NULL becomes an empty string.
    pub fn query(&self, host: usize, expression: &str) -> Result<String> {
        self.query_within(QUERY_TIMEOUT, host, expression)
    }

    pub fn query_within(&self, limit: Duration, host: usize, expression: &str) -> Result<String> {
        let query = async {
            let client = self.servers[host].client().await?;
            Ok(client.query_one(&format!("SELECT coalesce(({expression})::text, '')"), &[]).await?.try_get(0)?)
        };
        let limited = async { tokio::time::timeout(limit, query).await };
        self.runtime.block_on(limited).with_context(|| format!("{expression} hangs on {}", HOSTS[host]))?
    }

    /// Returns the group's entry in `baton status`.
    pub fn status(&self) -> Result<Value> {
        let output = self.cluster.baton(&["status", NAME, "-o", "json"])?;
        let status = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("baton status: {}", String::from_utf8_lossy(&output.stderr)))?;
        command::find_group(&status, NAME).cloned().with_context(|| format!("the group is missing from {status}"))
    }

    /// Waits until a field of the member's replication status contains this text.
    pub fn wait_for_replication(&self, host: usize, field: &str, text: &str) -> Result<()> {
        poll_until(RECOVERY_TIMEOUT, text, || {
            let replication = &self.status()?["members"][host]["replication"];
            ensure!(replication[field].as_str().is_some_and(|value| value.contains(text)), "{replication}");
            Ok(())
        })
    }

    /// Runs a runbook as an operator, and fails unless it succeeds.
    pub fn run(&self, runbook: &str, arguments: &[&str]) -> Result<()> {
        let output = self.cluster.baton(&[&["run", NAME, runbook, "--yes", "--reason", "test"], arguments].concat())?;
        let text = [output.stdout, output.stderr].concat();
        ensure!(output.status.success(), "{runbook}: {}: {}", output.status, String::from_utf8_lossy(&text));
        Ok(())
    }

    /// Runs a command that changes the cluster, and returns its output. Fails unless it succeeds.
    pub fn command(&self, arguments: &[&str]) -> Result<String> {
        let output = self.cluster.baton(&[arguments, &["--reason", "test"]].concat())?;
        ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }

    /// Merges YAML into the group file, and applies it.
    pub fn reconfigure(&self, overrides: &str) -> Result<()> {
        self.group_file.merge(overrides)?;
        self.group_file.apply(&self.cluster, "test").map(drop)
    }

    /// Waits for one primary with all standbys streaming in its quorum, and for automatic failover to be armed. Then
    /// checks that the primary has every acknowledged commit, and returns its host.
    pub fn wait_until_healthy(&self) -> Result<usize> {
        let primary = poll_until(RECOVERY_TIMEOUT, "healthy group", || self.check_health())?;
        self.check_commits(primary)?;
        Ok(primary)
    }

    /// Checks, without asking Baton, that one server commits and all others are its synchronous standbys.
    pub fn check_servers(&self) -> Result<usize> {
        let primary = self.clients.current_writer().context("no server acknowledges commits")?;
        let standbys = "SELECT string_agg(concat_ws(' ', application_name, state, sync_state), ', ') \
                        FROM pg_stat_replication";
        let standbys = self.query(primary, standbys)?;
        for host in (0..self.servers.len()).filter(|&host| host != primary) {
            let expected = format!("{} streaming {}", HOSTS[host], self.sync_state);
            ensure!(standbys.contains(&expected), "the standbys of {} are [{standbys}]", HOSTS[primary]);
            ensure!(self.query(host, "pg_is_in_recovery()")? == "true", "{} is a second primary", HOSTS[host]);
        }
        Ok(primary)
    }

    fn check_health(&self) -> Result<usize> {
        let (primary, status) = (self.check_servers()?, self.status()?);
        ensure!(status["primary"] == MEMBERS[primary], "Baton's primary is {}", status["primary"]);
        ensure!(status["open_run"].is_null(), "run {} is open", status["open_run"]);
        let automatic = &status["automatic"];
        ensure!(automatic["limited"].is_null(), "automatic failover is disarmed: {automatic}");
        Ok(primary)
    }

    /// Checks that the server has every commit that any server has acknowledged, and that there was no split brain.
    pub fn check_commits(&self, host: usize) -> Result<()> {
        self.clients.check_single_writer()?;
        let acknowledged = self.clients.acknowledgements();
        let stored = self.query(host, "SELECT string_agg(id::text, ' ') FROM commits")?;
        let stored = stored.split_whitespace().map(str::parse).collect::<Result<BTreeSet<i64>, _>>()?;
        check_no_loss(&acknowledged, &stored).with_context(|| format!("on {}", HOSTS[host]))
    }

    fn print_diagnostics(&self) {
        let run = command::newest_run(&self.cluster, NAME).ok().flatten().unwrap_or_default();
        for arguments in [["status", NAME], ["runs", NAME], ["show", &run]] {
            if let Ok(output) = self.cluster.baton(&arguments) {
                eprintln!("{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
            }
        }
        self.servers.iter().for_each(|server| eprintln!("{}", server.log_tail()));
        for name in NODES.iter().chain(&HOSTS) {
            let log = fs::read_to_string(self.cluster.directory().join(name).join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {name}\n{}", lines[lines.len().saturating_sub(10)..].join("\n"));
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
