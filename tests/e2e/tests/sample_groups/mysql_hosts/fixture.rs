//! Two or three hosts in network namespaces, each with a server and an agent, and clients that write to all of them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    net::SocketAddr,
    path::Path,
    process::{Command, Output},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::{
    bind::KEY_SECRET,
    cluster::{BatonBinaries, PORT, TestAgentConfig, TestBatonCluster, TestClusterNetwork},
    group_file::LabGroupFile,
    mariadb::{self, Flavor, MariaDbServer, MariaDbWriteClients},
    namespaces::network::{self, COORDINATORS, LinuxNamespaceNetwork, OUTSIDE},
    processes::TestProcessRegistry,
    story::command,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;
use tempfile::TempDir;

use crate::mysql::is_installed;

pub const GROUP: &str = "shopdb";
/// The names of the hosts, and of their members.
pub const HOSTS: [&str; 3] = ["h1", "h2", "h3"];
/// The network node of each host.
pub const NODES: [&str; 3] = [network::HOSTS[0], network::HOSTS[1], network::EXTRA_COORDINATORS[0]];
pub const TIMEOUT: Duration = Duration::from_secs(90);
pub const HTTP_PORT: u16 = 7410;
pub const AUTOMATIC: &str = "lease: { lasts: 10s, stop_within: 2s }
automatic: { mode: on, any: [writes], for: 1s, grace: 1s, cooldown: 1s, runbook: failover, max_data_loss: 1m }";
const PASSWORD: &str = "lab-password";
/// Long enough that a commit never falls back to asynchronous replication by itself.
pub const SEMI_SYNC_TIMEOUT_MS: u32 = 3_600_000;

#[derive(Clone, Copy)]
pub struct HostOptions<'a> {
    pub servers: usize,
    /// Whether the servers' configuration has both sides of semi-synchronous replication, and the primary uses it.
    pub is_semi_sync: bool,
    /// Further products, and keys of the group file.
    pub add_ons: &'a [&'a str],
    pub overrides: &'a str,
    /// Whether the policies lack MariaDB's server program, as those of earlier releases do.
    pub has_old_policy: bool,
}

pub const PAIR: HostOptions<'_> =
    HostOptions { servers: 2, is_semi_sync: false, add_ons: &[], overrides: "", has_old_policy: false };
pub const SEMI_SYNC_TRIO: HostOptions<'_> = HostOptions { servers: 3, is_semi_sync: true, ..PAIR };

pub struct MySqlHosts {
    // The fields are declared in drop order.
    pub clients: MariaDbWriteClients,
    pub cluster: TestBatonCluster,
    pub servers: Vec<MariaDbServer>,
    pub flavor: Flavor,
    pub registry: TestProcessRegistry,
    pub network: LinuxNamespaceNetwork,
    powered_off: BTreeSet<usize>,
    _directory: TempDir,
}

/// Runs a test on a healthy group, and adds Baton's view of it to an error.
pub fn with_hosts(
    flavor: Flavor,
    options: HostOptions<'_>,
    test: impl FnOnce(&mut MySqlHosts) -> Result<()>,
) -> Result<()> {
    let Some(mut hosts) = MySqlHosts::start(flavor, options)? else { return Ok(()) };
    test(&mut hosts).inspect_err(|_| hosts.print_diagnostics())
}

impl MySqlHosts {
    /// Moves the calling thread into the clients' namespace. Returns `None` if this machine cannot run the test.
    pub fn start(flavor: Flavor, options: HostOptions<'_>) -> Result<Option<Self>> {
        if !rustix::process::geteuid().is_root() {
            eprintln!("NOT TRIED: network namespaces need root");
            return Ok(None);
        }
        if !is_installed(flavor) {
            return Ok(None);
        }

        let directory = tempfile::tempdir()?;
        let root = directory.path().canonicalize()?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(&root)?;
        let mut network = LinuxNamespaceNetwork::create()?;
        network.add_node(NODES[2])?;
        network::enter(&File::open(network.file(OUTSIDE))?);

        let servers = start_servers(flavor, options, &root, &network, &registry)?;
        let cluster = TestBatonCluster::start_on(
            cluster_network(&network),
            &registry,
            &root.join("baton"),
            BatonBinaries::locate()?,
        )?;
        let clients = MariaDbWriteClients::start(&servers);
        let powered_off = BTreeSet::new();
        let mut hosts =
            Self { clients, cluster, servers, flavor, registry, network, powered_off, _directory: directory };
        hosts.install(options, &root).inspect_err(|_| hosts.print_diagnostics())?;
        Ok(Some(hosts))
    }

    fn install(&mut self, options: HostOptions<'_>, root: &Path) -> Result<()> {
        let names = &HOSTS[..options.servers];
        let members = String::from_iter(names.iter().map(|name| format!("\n  {name}: {{ hosts: {{ db: {name} }} }}")));
        let describe = |(name, server): (_, &MariaDbServer)| format!("\n  {name}: {{ address: {} }}", server.address);
        let hosts = String::from_iter(names.iter().zip(&self.servers).map(describe));
        let products = String::from_iter(options.add_ons.iter().map(|name| format!(", {name}")));
        let vars = match self.flavor {
            Flavor::MariaDb => format!("dump: {}/rejoin.sql", root.display()),
            Flavor::MySql(_) => format!("save_dir: {}, bin_dir: {}", root.display(), self.flavor.bin_dir().display()),
        };
        let file = LabGroupFile::new(root.join("files/group.yaml"));
        file.write(&format!(
            "group: {GROUP}\nuse: [{}@1{products}]\nprimary: h1\nmembers:{members}\nhosts:{hosts}\nvars: {{ {vars} }}
samples: {{ replication: {{ every: 2s }} }}\ncomponents: {{ writes: {{ every: 1s, timeout: 3s }} }}\n",
            self.flavor.name()
        ))?;
        if !options.overrides.is_empty() {
            file.merge(options.overrides)?;
        }

        for host in names {
            let output = self.cluster.baton(&["policy", &file.path().display().to_string(), "--host", host])?;
            ensure!(output.status.success(), "baton policy: {}", text_of(&output));
            let mut policy = String::from_utf8(output.stdout)?;
            if options.has_old_policy {
                policy = policy.replace("/mariadbd\"", "/none\"");
            }
            let secrets = [(self.flavor.name(), PASSWORD), ("dns_key", KEY_SECRET)];
            let agent = TestAgentConfig {
                policy,
                secrets: BTreeMap::from(secrets.map(|(name, value)| (name.to_owned(), value.to_owned()))),
                extra_tables: format!("[watchdog]\nmode = \"off\"\n[http]\nlisten = \"0.0.0.0:{HTTP_PORT}\"\n"),
                ..TestAgentConfig::default()
            };
            self.cluster.add_agent(&self.registry, host, &agent)?;
        }
        self.cluster.wait_for_agents(names, TIMEOUT)?;
        file.apply(&self.cluster, "test")?;
        self.wait_until_ready()
    }

    /// Runs statements as root. They are written in MariaDB's terms.
    pub fn sql(&self, host: usize, sql: &str) -> Result<String> {
        self.servers[host].sql(&self.flavor.translate(sql))
    }

    /// Makes an unlogged change on a replica, which a new copy removes.
    pub fn mark_data(&self, host: usize) -> Result<()> {
        let mark = "SET sql_log_bin = 0; CREATE DATABASE mark;";
        let unprotected = format!("SET GLOBAL super_read_only = 0; {mark} SET GLOBAL super_read_only = 1");
        self.sql(host, if self.flavor == Flavor::MariaDb { mark } else { &unprotected }).map(drop)
    }

    pub fn has_mark(&self, host: usize) -> Result<bool> {
        Ok(self.sql(host, "SHOW DATABASES LIKE 'mark'")? == "mark")
    }

    pub fn wait_for_result(&self, host: usize, sql: &str, expected: &str) -> Result<()> {
        poll_until(TIMEOUT, sql, || {
            let result = self.sql(host, sql)?;
            ensure!(result.ends_with(expected), "{} has {result}", HOSTS[host]);
            Ok(())
        })
    }

    pub fn status(&self) -> Result<Value> {
        command::group(&self.cluster, GROUP)
    }

    /// Waits until the group's status, as JSON, contains this text.
    pub fn wait_for_status(&self, text: &str) -> Result<()> {
        poll_until(TIMEOUT, text, || self.status()?.to_string().contains(text).then_some(()).context("status lacks it"))
    }

    /// Waits for a sample of the host that began after this call.
    pub fn wait_for_new_sample(&self, host: usize) -> Result<()> {
        let mut samples = BTreeSet::new();
        poll_until(TIMEOUT, "a new sample", || {
            samples.extend(self.status()?["members"][host]["replication"]["seen"].as_u64());
            ensure!(samples.len() > 2, "the samples are from {samples:?}");
            Ok(())
        })
    }

    pub fn wait_until_ready(&self) -> Result<()> {
        poll_until(TIMEOUT, "ready replicas", || {
            let status = self.status()?;
            let is_ready = |member: &Value| match member["primary"] == true {
                true => member["replication"]["role"] == "primary",
                false => member["replication"]["assessment"] == "ready",
            };
            ensure!(status["members"].as_array().into_iter().flatten().all(is_ready), "{}", status["members"]);
            let has_passed = |own: &Value| own["component"] == "writes" && own["health"] == "healthy";
            ensure!(status["components"].as_array().into_iter().flatten().any(has_passed), "{}", status["components"]);
            ensure!(status["open_run"].is_null());
            Ok(())
        })
    }

    /// Runs a command such as `failover --to h2` on the group. Returns its output, and fails unless it has this exit code.
    pub fn run(&self, line: &str, code: i32) -> Result<String> {
        let mut words = Vec::from_iter(line.split(' '));
        words.insert(1, GROUP);
        let output = self.cluster.baton(&[&words[..], &["--yes", "--reason", "test"]].concat())?;
        ensure!(output.status.code() == Some(code), "{line}: {}: {}", output.status, text_of(&output));
        Ok(text_of(&output))
    }

    /// Runs a failover that accepts data loss. Returns its output.
    pub fn fail_over(&self, options: &str, code: i32) -> Result<String> {
        self.run(format!("failover --accept-data-loss={GROUP} {options}").trim_end(), code)
    }

    pub fn rejoin(&self, host: usize) -> Result<()> {
        self.run(&format!("run rejoin -i member={}", HOSTS[host]), 0)?;
        self.wait_until_ready()
    }

    /// Waits until a server other than `except` acknowledges a new order, and returns it.
    pub fn wait_for_writer(&self, except: Option<usize>) -> Result<usize> {
        let since = Instant::now();
        poll_until(TIMEOUT, "an acknowledged order", || {
            let order =
                self.clients.orders().into_iter().rfind(|order| order.sent > since && Some(order.server) != except);
            order.map(|order| order.server).context("no such server acknowledges orders")
        })
    }

    pub fn notes(&self, host: usize) -> Result<BTreeSet<String>> {
        Ok(self.sql(host, "SELECT note FROM shop.orders")?.lines().map(str::to_owned).collect())
    }

    /// The acknowledged orders that the server lacks.
    pub fn missing_orders(&self, host: usize) -> Result<BTreeSet<String>> {
        let acknowledged = BTreeSet::from_iter(self.clients.orders().into_iter().map(|order| order.note));
        Ok(&acknowledged - &self.notes(host)?)
    }

    pub fn check_no_loss(&self, primary: usize) -> Result<()> {
        let lost = self.missing_orders(primary)?;
        ensure!(lost.is_empty(), "{} lacks acknowledged orders: {lost:?}", HOSTS[primary]);
        Ok(())
    }

    /// Checks that the replica follows the primary, and comes to have exactly its orders.
    pub fn check_follows(&self, replica: usize, primary: usize) -> Result<()> {
        poll_until(TIMEOUT, "the same orders on the replica", || {
            ensure!(self.servers[replica].upstream()? == Some(self.servers[primary].address.clone()), "wrong source");
            let _paused = self.clients.pause();
            let differences = &self.notes(replica)? ^ &self.notes(primary)?;
            ensure!(differences.is_empty(), "{} and {} differ in {differences:?}", HOSTS[replica], HOSTS[primary]);
            Ok(())
        })
    }

    pub fn set_semi_sync(&self, primary: usize, is_on: bool) -> Result<()> {
        set_semi_sync(&self.servers[primary], is_on)
    }

    pub fn wait_until_semi_sync(&self, primary: usize) -> Result<()> {
        self.wait_for_result(primary, "SHOW STATUS LIKE 'rpl_semi_sync_master_status'", "ON")?;
        let settings = self.sql(primary, "SELECT @@rpl_semi_sync_master_timeout, @@rpl_semi_sync_master_wait_point")?;
        ensure!(settings == format!("{SEMI_SYNC_TIMEOUT_MS}\tAFTER_SYNC"), "{} has {settings}", HOSTS[primary]);
        Ok(())
    }

    /// Cuts the host's links to the coordinators. Clients and other hosts still reach it.
    pub fn cut_from_coordinators(&mut self, host: usize) -> Result<()> {
        COORDINATORS.iter().try_for_each(|coordinator| self.network.cut(NODES[host], coordinator))
    }

    /// Cuts the host's links to all but its clients.
    pub fn isolate(&mut self, host: usize) -> Result<()> {
        self.cut_from_coordinators(host)?;
        NODES.iter().filter(|other| **other != NODES[host]).try_for_each(|other| self.network.cut(NODES[host], other))
    }

    /// Only the clients learn that their connections have ended.
    pub fn power_off(&mut self, host: usize) -> Result<()> {
        self.isolate(host)?;
        self.powered_off.insert(host);
        self.cluster.kill_agent(HOSTS[host]);
        self.servers[host].kill();
        Ok(())
    }

    /// Restores all links, and starts the host's server and agent.
    pub fn boot(&mut self, host: usize) -> Result<()> {
        self.network.heal()?;
        self.servers[host].start(&self.registry)?;
        if self.powered_off.remove(&host) { self.cluster.start_agent(&self.registry, HOSTS[host]) } else { Ok(()) }
    }

    pub fn print_diagnostics(&self) {
        let run = command::newest_run(&self.cluster, GROUP).ok().flatten().unwrap_or_default();
        for arguments in [["status", GROUP], ["runs", GROUP], ["show", &run]] {
            match self.cluster.baton(&arguments) {
                Ok(output) => eprintln!("{}", text_of(&output)),
                Err(error) => eprintln!("cannot run baton: {error}"),
            }
        }
    }
}

impl Drop for MySqlHosts {
    fn drop(&mut self) {
        if let Err(error) = self.registry.sweep() {
            eprintln!("some lab processes may still be running: {error}");
        }
    }
}

fn text_of(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

fn set_semi_sync(server: &MariaDbServer, is_on: bool) -> Result<()> {
    let statement = format!(
        "SET GLOBAL rpl_semi_sync_master_timeout = {SEMI_SYNC_TIMEOUT_MS}, GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC,
           GLOBAL rpl_semi_sync_master_enabled = {is_on}"
    );
    server.sql(&server.flavor.translate(&statement)).map(drop)
}

fn start_servers(
    flavor: Flavor,
    options: HostOptions<'_>,
    root: &Path,
    network: &LinuxNamespaceNetwork,
    registry: &TestProcessRegistry,
) -> Result<Vec<MariaDbServer>> {
    let semi_sync: &[&str] = match flavor {
        _ if !options.is_semi_sync => &[],
        Flavor::MariaDb => &["--rpl-semi-sync-slave-enabled"],
        Flavor::MySql(_) => &[
            "--plugin-load-add=semisync_source.so",
            "--plugin-load-add=semisync_replica.so",
            "--rpl-semi-sync-replica-enabled",
        ],
    };
    let mut servers = Vec::new();
    for (index, node) in NODES[..options.servers].iter().enumerate() {
        let mut server = MariaDbServer::new(flavor, root, index + 1, network::address(node).to_string(), 3306);
        server.namespace = Some(network.file(node));
        server.options = semi_sync.iter().map(|option| (*option).to_owned()).collect();
        servers.push(server);
    }

    let tls = if flavor == Flavor::MariaDb { "" } else { ", MASTER_SSL=1" };
    mariadb::install_group(registry, &mut servers, PASSWORD, tls)?;
    if options.is_semi_sync {
        set_semi_sync(&servers[0], true)?;
    }
    Ok(servers)
}

fn cluster_network(network: &LinuxNamespaceNetwork) -> TestClusterNetwork {
    let nodes = HOSTS.into_iter().zip(NODES).chain(COORDINATORS.map(|node| (node, node)));
    let files = BTreeMap::from_iter(nodes.map(|(name, node)| (name, network.file(node))));
    let enter = move |name: &str, program: &Path| {
        let Some(file) = files.get(name) else { return Command::new(program) };
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", file.display())).arg(program);
        command
    };
    TestClusterNetwork::new(
        COORDINATORS.map(|node| SocketAddr::from((network::address(node), PORT))),
        String::new(),
        enter,
    )
}
