//! Crash test fixture for `mariadb@1`: a real primary and replica, and a client that writes to both.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use async_trait::async_trait;
use baton_lab::{
    cluster::{TestAgentConfig, TestBatonCluster},
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    mariadb::{self, MariaDbServer, MariaDbWriteClients},
    processes::TestProcessRegistry,
};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{
    CrashTestBinaries, DynRunbookFixture, RunbookFixture, args,
    database_group::{self, DETACHED, InitialRoles, LOST_WRITES, REPLICATING, STRAY_WRITES, WRITABLE},
};
use crate::{
    drive::{ClusterEnvironment, complete},
    end_state::ObservedEndState,
    limits::{SETUP_RUN_TIMEOUT, SHORT_TIMEOUT},
    log::LoggedTaskId,
};

const GROUP: &str = "shopdb";
const HOSTS: [&str; 2] = ["h1", "h2"];
const PASSWORD: &str = "lab-password";
const POLICY: &str =
    "programs = ['/usr/bin/mariadb', '/usr/bin/mariadb-dump', '/usr/sbin/mariadbd']\nsecrets = ['mariadb']\n";
const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=shopdb";
/// An order that only the failed primary has. `rejoin` must save it to a file, and remove it from the server.
const ERRANT_ORDER: &str = "the only copy";

struct MariaDbFixture {
    // The fields are declared in drop order.
    clients: MariaDbWriteClients,
    cluster: TestBatonCluster,
    servers: [MariaDbServer; 2],
    registry: TestProcessRegistry,
    _network: LoopbackAddressRange,
    runbook: &'static str,
    before: InitialRoles,
    /// The number of acknowledged orders before the run started.
    earlier_orders: usize,
    /// The servers that were killed since the run started.
    killed: BTreeSet<usize>,
}

impl ClusterEnvironment for MariaDbFixture {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }
}

impl Drop for MariaDbFixture {
    fn drop(&mut self) {
        if let Err(error) = self.registry.sweep() {
            eprintln!("some MariaDB clients may still be running: {error}");
        }
    }
}

pub async fn build(
    runbook: &'static str,
    directory: &Path,
    programs: &CrashTestBinaries,
) -> Result<Box<DynRunbookFixture>> {
    let network = LoopbackAddressRange::claim_any()?;
    let (registry, _) = TestProcessRegistry::create_with_cleanup(directory)?;
    let servers =
        mariadb::build_pair(&registry, directory, [1, 2].map(|host| network.address(host).to_string()), PASSWORD)?;
    let [_, x, y, _] = network.address(1).octets();
    let mut cluster = TestBatonCluster::start(&registry, &directory.join("baton"), [x, y], programs.binaries.clone())?;
    let agent = TestAgentConfig {
        policy: POLICY.to_owned(),
        secrets: BTreeMap::from([("mariadb".to_owned(), PASSWORD.to_owned())]),
        ..TestAgentConfig::default()
    };
    HOSTS.iter().try_for_each(|host| cluster.add_agent(&registry, host, &agent))?;
    cluster.wait_for_agents(&HOSTS, SHORT_TIMEOUT)?;
    let group_file = LabGroupFile::new(directory.join("files/group.yaml"));
    group_file.write(&format!(
        "group: {GROUP}
use: mariadb@1
primary: h1
members: {{ h1: {{ hosts: {{ db: h1 }} }}, h2: {{ hosts: {{ db: h2 }} }} }}
hosts: {{ h1: {{ address: {} }}, h2: {{ address: {} }} }}
vars: {{ dump: {:?} }}
samples: {{ replication: {{ every: 1s }} }}
",
        servers[0].address,
        servers[1].address,
        cluster.directory().join("rejoin.sql"),
    ))?;
    group_file.apply(&cluster, "a test")?;
    let mut fixture = MariaDbFixture {
        clients: MariaDbWriteClients::start(&servers),
        cluster,
        servers,
        registry,
        _network: network,
        runbook,
        before: InitialRoles::default(),
        earlier_orders: 0,
        killed: BTreeSet::new(),
    };
    if runbook == "rejoin" {
        fixture.prepare_next("failover").await?;
        complete(&mut fixture, &["failover", GROUP, ACCEPT_DATA_LOSS], SETUP_RUN_TIMEOUT).await?;
    }
    fixture.prepare_next(runbook).await?;
    Ok(Box::new(fixture))
}

fn server_index(host: &str) -> Result<usize> {
    HOSTS.iter().position(|known| *known == host).with_context(|| format!("unknown host {host}"))
}

impl MariaDbFixture {
    /// Returns the server that must be primary after the run.
    fn final_primary(&self) -> usize {
        if matches!(self.runbook, "switchover" | "failover") { self.before.standby() } else { self.before.primary }
    }

    fn is_writable(&self, server: usize) -> Result<bool> {
        Ok(self.servers[server].sql("SELECT @@read_only + 0")? == "0")
    }

    fn orders(&self, server: usize) -> Result<BTreeSet<String>> {
        Ok(self.servers[server].sql("SELECT note FROM shop.orders")?.lines().map(str::to_owned).collect())
    }

    /// Waits until the server acknowledges another order.
    fn wait_for_order(&self, server: usize) -> Result<()> {
        let known = self.clients.acknowledged().len();
        poll_until(SHORT_TIMEOUT, "an acknowledged order", || {
            let has_new = self.clients.acknowledged()[known..].iter().any(|(by, _)| *by == server);
            ensure!(has_new, "{} accepts no writes", HOSTS[server]);
            Ok(())
        })
    }

    /// Kills the primary once the replica has applied every order, because replication is asynchronous.
    fn kill_primary(&mut self) -> Result<()> {
        let _paused = self.clients.pause();
        let last = self.servers[self.before.primary].sql("SELECT @@gtid_binlog_pos")?;
        let wait = format!("SELECT MASTER_GTID_WAIT('{last}', {})", SHORT_TIMEOUT.as_secs());
        ensure!(self.servers[self.before.standby()].sql(&wait)? == "0", "the replica has not applied {last}");
        self.servers[self.before.primary].kill();
        Ok(())
    }

    /// Runs `start` if the primary is read-only because it was killed. Every server starts read-only.
    async fn make_restarted_primary_writable(&mut self, primary: usize) -> Result<()> {
        if self.killed.contains(&primary) && !self.is_writable(primary)? {
            complete(self, &["run", GROUP, "start"], SETUP_RUN_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Whether a file that `rejoin` saved contains the errant order.
    fn is_errant_order_saved(&self) -> Result<bool> {
        for file in std::fs::read_dir(self.cluster.directory())? {
            let file = file?;
            if file.file_name().to_string_lossy().starts_with("rejoin.sql.saved-")
                && std::fs::read_to_string(file.path())?.contains(ERRANT_ORDER)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[async_trait(?Send)]
impl RunbookFixture for MariaDbFixture {
    fn group(&self) -> &str {
        GROUP
    }

    fn start_args(&self) -> Vec<String> {
        match self.runbook {
            "switchover" => args(&["switchover", GROUP]),
            "failover" => args(&["failover", GROUP, ACCEPT_DATA_LOSS]),
            "rejoin" => {
                let member = format!("member={}", HOSTS[self.before.standby()]);
                args(&["run", GROUP, "rejoin", "-i", &member, ACCEPT_DATA_LOSS])
            }
            other => args(&["run", GROUP, other]),
        }
    }

    fn process_handles(&mut self) -> (&mut TestBatonCluster, &TestProcessRegistry) {
        (&mut self.cluster, &self.registry)
    }

    /// Returns the task's host. The failed primary of a failover stays down, so its tasks kill the replica instead.
    fn database(&self, task: &LoggedTaskId) -> Result<Option<String>> {
        Ok(Some(if self.runbook == "failover" { HOSTS[self.final_primary()] } else { &task.host }.to_owned()))
    }

    async fn kill_database(&mut self, machine: &str) -> Result<bool> {
        let server = server_index(machine)?;
        self.killed.insert(server);
        Ok(self.servers[server].kill())
    }

    async fn start_database(&mut self, machine: &str) -> Result<()> {
        self.servers[server_index(machine)?].start(&self.registry)
    }

    fn database_names(&self, machine: &str) -> Vec<String> {
        args(&[machine])
    }

    /// Returns the error codes of a client that cannot connect or loses its session, or that finds a restarted replica.
    fn tolerated_error_codes(&self) -> &'static [&'static str] {
        &["BTN-0533", "BTN-0555", "BTN-0559", "BTN-0860", "BTN-0861", "BTN-0862", "BTN-0863"]
    }

    fn needs_operator_after_database_crash(&self) -> bool {
        true
    }

    async fn prepare_repeated_run(&mut self) -> Result<()> {
        if self.runbook == "switchover" {
            self.make_restarted_primary_writable(self.before.primary).await?;
            self.wait_for_order(self.before.primary)?;
            database_group::wait_for_ready_standbys(&self.cluster, GROUP)?;
        }
        Ok(())
    }

    async fn repair_after_database_crash(&mut self, _view: &Value) -> Result<()> {
        self.make_restarted_primary_writable(self.final_primary()).await
    }

    async fn prepare_next(&mut self, next: &'static str) -> Result<()> {
        (self.runbook, self.before) = (next, InitialRoles::read(&self.cluster, GROUP)?);
        let (primary, standby) = (self.before.primary, self.before.standby());
        self.killed.clear();
        self.wait_for_order(primary)?;
        if next == "rejoin" {
            self.servers[standby].start(&self.registry)?;
            self.servers[standby].sql(&format!("INSERT INTO shop.orders (note) VALUES ('{ERRANT_ORDER}')"))?;
        } else {
            database_group::wait_for_ready_standbys(&self.cluster, GROUP)?;
        }
        if matches!(next, "start" | "failover") {
            self.kill_primary()?;
        }
        if next == "start" {
            self.servers[primary].start(&self.registry)?;
        }
        self.earlier_orders = self.clients.acknowledged().len();
        Ok(())
    }

    async fn end_state(&mut self) -> Result<ObservedEndState> {
        let mut state = ObservedEndState::default();
        self.before.record_changes(&self.cluster, GROUP, &mut state)?;
        let primary = self.final_primary();
        self.wait_for_order(primary)?;
        let acknowledged = self.clients.acknowledged();
        let count_missing =
            |present: &BTreeSet<String>| acknowledged.iter().filter(|(_, note)| !present.contains(note)).count();
        state.record(LOST_WRITES, count_missing(&self.orders(primary)?));
        let since_takeover = acknowledged[self.earlier_orders..].iter().skip_while(|(by, _)| *by != primary);
        state.record(STRAY_WRITES, since_takeover.filter(|(by, _)| *by != primary).count());
        for (index, server) in self.servers.iter().enumerate() {
            let role = if !server.is_running() {
                DETACHED
            } else if self.is_writable(index)? {
                WRITABLE
            } else if server.upstream()?.as_ref() == Some(&self.servers[primary].address) {
                let orders = self.orders(index)?;
                if count_missing(&orders) == 0 && !orders.contains(ERRANT_ORDER) {
                    REPLICATING
                } else {
                    "has other rows than the primary"
                }
            } else {
                DETACHED
            };
            state.record(self.before.fact(index), role);
        }
        state.record("errant order is saved", self.is_errant_order_saved()?);
        Ok(state)
    }

    fn expected(&self) -> Vec<(&'static str, String)> {
        let mut expected = database_group::expected(match self.runbook {
            "switchover" => Some(REPLICATING),
            "failover" => Some(DETACHED),
            _ => None,
        });
        expected.push(("errant order is saved", (self.runbook == "rejoin").to_string()));
        expected
    }
}
