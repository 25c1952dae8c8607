//! Installs Baton on the simulated Teradata Data Mover: starts an agent on every machine, applies the failover group's
//! configuration file, and provides a client that submits jobs.
//!
//! The group file uses the built-in product `teradata-data-mover@1`, as a customer's would.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;
use serde_json::Value;

use super::{
    DataMoverJobClient, DataMoverSite, SimulatedDataMover,
    repository::{DATABASE, PUBLICATION, SUBSCRIPTION},
    side::{self, AGENT, AGENT_PROPERTIES, BROKER, COPIES, DAEMON, DSA, PROPERTIES, REST, SYNC},
};
use crate::{
    cluster::{BatonBinaries, TestBatonCluster, TestClusterNetwork},
    group_file::LabGroupFile,
    horizon::LoopbackAddressRange,
    machine::TestAgentPolicy,
    packages::DatabaseBinaries,
    ports,
    story::command,
};

/// The name of the Baton group that manages Data Mover.
pub const NAME: &str = "dm";
pub const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=dm";
const STATUS_TIMEOUT: Duration = Duration::from_secs(60);
const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The product's timings and failover mode that a test overrides.
#[derive(Debug, Clone)]
pub struct DataMoverGroupOptions {
    /// The automatic failover mode: `off`, `observe` or `on`.
    pub automatic: &'static str,
    pub lease_duration: &'static str,
    /// The interval between health probes. A probe is not cheap: it scans all processes of the test machine or runs a
    /// script.
    pub probe_interval: &'static str,
    /// The replication lag at which the secondary repository counts as lagging.
    pub max_lag: &'static str,
    /// The coordinators' `[raft]` table, or nothing for the defaults.
    pub raft_config: &'static str,
}

impl Default for DataMoverGroupOptions {
    fn default() -> Self {
        Self { automatic: "on", lease_duration: "15s", probe_interval: "500ms", max_lag: "30s", raft_config: "" }
    }
}

impl DataMoverGroupOptions {
    /// Disables automatic failover, and uses a lease that does not expire during a test.
    pub fn manual() -> Self {
        Self { automatic: "off", lease_duration: "10m", ..Self::default() }
    }
}

/// A simulated Teradata Data Mover with Baton installed on its machines. In the site lab, the cluster is shared.
pub struct DataMoverInstallation<Cluster = TestBatonCluster> {
    // This field is declared first so that it is dropped first. The processes that Baton started must exit before the
    // simulated Data Mover does.
    pub cluster: Cluster,
    pub data_mover: SimulatedDataMover,
    programs: DatabaseBinaries,
    group_file: LabGroupFile,
    options: DataMoverGroupOptions,
}

impl DataMoverInstallation<()> {
    pub async fn build_machines(
        directory: &Path,
        programs: DatabaseBinaries,
        helper: PathBuf,
        options: DataMoverGroupOptions,
    ) -> Result<Self> {
        let data_mover =
            SimulatedDataMover::build(directory, LoopbackAddressRange::claim_any()?, &programs, helper).await?;
        let group_file = LabGroupFile::new(directory.join("files/group.yaml"));
        Ok(Self { cluster: (), data_mover, programs, group_file, options })
    }

    /// Starts the agents, and applies the group.
    pub fn install(&self, cluster: &mut TestBatonCluster) -> Result<()> {
        let (fleet, machines) = (&self.data_mover.fleet, DataMoverSite::BOTH.map(DataMoverSite::machines).concat());
        for machine in &machines {
            let config = fleet.agent_config(machine, &agent_policy(&self.data_mover, &self.programs))?;
            cluster.add_agent(fleet.registry(), machine, &config)?;
        }
        cluster.wait_for_agents(&machines, AGENT_CONNECT_TIMEOUT)?;
        self.group_file.write(&self.group_text())?;
        self.group_file.apply(cluster, "initial lab setup")
    }
}

impl DataMoverInstallation {
    /// Builds the simulated Data Mover in `directory` and installs Baton on it. Returns when all Baton agents are
    /// connected.
    pub async fn build(
        directory: &Path,
        programs: DatabaseBinaries,
        helper: PathBuf,
        binaries: BatonBinaries,
        options: &DataMoverGroupOptions,
        mut report_progress: impl FnMut(&str),
    ) -> Result<Self> {
        report_progress("starting two sides, each with a server, a real PostgreSQL repository and three agents");
        let machines = DataMoverInstallation::build_machines(directory, programs, helper, options.clone()).await?;
        report_progress("starting three coordinators, and a Baton agent on each of the eight machines");
        let fleet = &machines.data_mover.fleet;
        let [_, x, y, _] = fleet.network().address(1).octets();
        let mut network = TestClusterNetwork::loopback([x, y]);
        network.timing_config += options.raft_config;
        let mut cluster = TestBatonCluster::start_on(network, fleet.registry(), &directory.join("baton"), binaries)?;
        report_progress("applying the group, which uses teradata-data-mover@1");
        machines.install(&mut cluster)?;
        let DataMoverInstallation { cluster: (), data_mover, programs, group_file, options } = machines;
        Ok(Self { cluster, data_mover, programs, group_file, options })
    }

    /// Switches automatic failover to the mode in the test's options, and runs `baton apply`. Automatic failover is off
    /// during setup.
    pub fn arm(&self) -> Result<()> {
        self.group_file.merge(&format!("automatic: {{ mode: {} }}", self.options.automatic))?;
        self.group_file.apply(&self.cluster, "configuration complete")
    }

    /// Makes a failed planned move halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        self.group_file.disable_rollback(&self.cluster, "switchback.yaml")?;
        self.group_file.disable_rollback(&self.cluster, "switchover.yaml")
    }

    /// Merges YAML into the group file, and applies it.
    pub fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.group_file.apply_overrides(&self.cluster, overrides)
    }

    /// Simulates a power failure of all primary or all secondary Data Mover machines, including their Baton agents.
    /// Returns the number of killed processes.
    pub fn crash(&mut self, side: DataMoverSite) -> Result<usize> {
        // Kill the repository first, so that no job is accepted after the crash.
        let mut killed = self.data_mover.kill_repository(side)?;
        for machine in side.machines() {
            self.cluster.kill_agent(machine);
            killed += 1 + self.data_mover.fleet.crash(machine)?;
        }
        Ok(killed)
    }

    /// Boots the primary or secondary Data Mover machines, starting only their repository and Baton agents.
    pub async fn boot(&mut self, side: DataMoverSite) -> Result<()> {
        self.data_mover.start_repository(side).await?;
        for machine in side.machines() {
            self.cluster.start_agent(self.data_mover.fleet.registry(), machine)?;
        }
        self.cluster.wait_for_agents(&side.machines(), AGENT_CONNECT_TIMEOUT)
    }

    /// Returns the text of every alert in `baton status`, keyed by the alert's identifier, such as
    /// `dm/automatic/missed`.
    pub fn alerts(&self) -> Result<BTreeMap<String, String>> {
        let status = self.cluster.json(&["status"])?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let alerts = status["matters"].as_array().into_iter().flatten();
        Ok(alerts.map(|alert| (text(&alert["key"]), text(&alert["says"]))).collect())
    }

    /// Waits for the alert that reports a missed automatic failover, until its text contains `expected`. Returns that
    /// text.
    pub fn wait_for_missed_failover(&self, expected: &str) -> Result<String> {
        poll_until(STATUS_TIMEOUT, "alert about the failover", || {
            let alerts = self.alerts()?;
            let alert = alerts.get(&format!("{NAME}/automatic/missed")).filter(|text| text.contains(expected));
            alert.cloned().with_context(|| format!("{alerts:#?}"))
        })
    }

    /// Waits until `baton status` shows the standby's replication health as `assessment`, with a reason that contains
    /// `expected`. Returns that reason.
    pub fn wait_for_standby(&self, assessment: &str, expected: &str) -> Result<String> {
        poll_until(STATUS_TIMEOUT, &format!("assessment {assessment} with {expected:?}"), || {
            let group = command::group(&self.cluster, NAME)?;
            let mut members = group["members"].as_array().into_iter().flatten();
            let secondary =
                members.find(|member| member["name"] == DataMoverSite::Secondary.name()).context("a secondary")?;
            let replication = &secondary["replication"];
            let reason = replication["reason"].as_str().unwrap_or_default();
            ensure!(replication["assessment"] == assessment && reason.contains(expected), "{replication}");
            Ok(reason.to_owned())
        })
    }
}

impl<Cluster> DataMoverInstallation<Cluster> {
    /// Starts a client that submits jobs to both the primary and the secondary Data Mover server. Its history is also
    /// written to a file next to the group file.
    pub fn start_client(&self) -> Result<DataMoverJobClient> {
        let services = DataMoverSite::BOTH.map(|side| self.data_mover.rest(side));
        let history = self.group_file.path().with_file_name("acknowledged.jsonl");
        DataMoverJobClient::start(&services, Duration::from_millis(25), &history)
    }

    /// Returns the paths of the PostgreSQL binaries.
    pub fn programs(&self) -> &DatabaseBinaries {
        &self.programs
    }

    /// Returns the group file. Besides the test's options, it changes these defaults of the product:
    ///
    /// - Automatic failover is off. No service is running yet, and Baton would treat that as a failure of the primary.
    /// - The sites do not share their Data Mover agents, so that tests detect any component that starts at the wrong site.
    /// - The runbooks record the epoch in `daemon_properties`. The daemon includes it in its responses, so that tests can
    ///   detect split brain.
    /// - Replication is sampled every 2 seconds. That is also each sample's timeout, so it must suit a busy machine.
    fn group_text(&self) -> String {
        let machines = DataMoverSite::BOTH.iter().flat_map(|side| side.machines().map(|name| (*side, name)));
        let hosts: String = machines.map(|(side, name)| self.host_entry(side, name)).collect();
        let DataMoverGroupOptions { lease_duration, probe_interval, max_lag, .. } = &self.options;
        let timing = format!("every: {probe_interval}, timeout: 2s");
        // Make the health probes look for processes instead of running scripts. Scripts that run twice a second on
        // eight machines would saturate the CPU.
        let process_probes = [("daemon", DAEMON), ("agents", AGENT), ("dsa", DSA), ("sync", SYNC)];
        let process_probes = process_probes.map(|(component, service)| {
            format!(
                r#"
  {component}: {{ {timing}, stop: {{ service.stop: {{ name: {service} }} }},
    probe: {{ service: null, process: {{ program: baton-lab, arguments_contain: "${{host.vars.process}}{service}" }} }} }}"#
            )
        });
        let [daemon, rest, agent, broker] =
            [side::DAEMON_PORT, side::REST_PORT, side::AGENT_PORT, side::BROKER_PORT].map(ports::actual);
        format!(
            "group: {NAME}
use: teradata-data-mover@1
primary: primary
members:
  primary: {{ site: east, hosts: {{ daemon: dm1, rest: dm1, repository: dm1, activemq: dm1, agent: [dma1, dma2, dma3] }} }}
  secondary: {{ site: west, hosts: {{ daemon: dm2, rest: dm2, repository: dm2, activemq: dm2, agent: [dmb1, dmb2, dmb3] }} }}
hosts:{hosts}
vars:
  services: {{ daemon: {DAEMON}, rest: {REST}, agent: {AGENT}, activemq: {BROKER}, dsa: {DSA}, sync: {SYNC} }}
  replication: {{ subscription: {SUBSCRIPTION}, slot: {SUBSCRIPTION}, publication: {PUBLICATION} }}
  shared_agents: false
  daemon_properties: {PROPERTIES}
  ports: {{ repository: {port}, daemon: {daemon}, rest: {rest}, agent: {agent}, activemq: {broker} }}
  repository: {{ sslmode: disable }}
  programs: {{ pg_dump: {pg_dump:?}, pg_restore: {pg_restore:?} }}
connections:
  repository: {{ tls: off, ca_file: null }}
  replication: {{ tls: off, ca_file: null }}
components:
  rest: {{ {timing} }}
  repository: {{ {timing} }}
  activemq: {{ {timing} }}{process_probes}
samples: {{ replication: {{ every: 2s, max_lag: {max_lag} }} }}
automatic: {{ mode: off, to: secondary, for: 1s, grace: 1s, cooldown: 1s, max_data_loss: 2m }}
lease: {{ lasts: {lease_duration}, stop_within: 2s }}
",
            port = self.data_mover.repository(DataMoverSite::Primary).address.port(),
            pg_dump = self.programs.postgres_binary("pg_dump"),
            pg_restore = self.programs.postgres_binary("pg_restore"),
            process_probes = process_probes.concat(),
        )
    }

    /// Returns a machine's entry under `hosts`. The simulated machines share a file system, so each has its own paths.
    fn host_entry(&self, side: DataMoverSite, name: &str) -> String {
        let machine = self.data_mover.fleet.machine(name);
        let paths = if name == side.server() {
            let (properties, copies) = (machine.path(PROPERTIES), machine.path(COPIES));
            format!(
                "local_daemon_properties: {properties:?}, local_daemon_settings: {properties:?}, local_copies: {copies:?}"
            )
        } else {
            format!("local_agent_settings: {:?}", machine.path(AGENT_PROPERTIES))
        };
        let (address, root) = (machine.address, machine.root.display());
        format!("\n  {name}: {{ address: {address}, vars: {{ {paths}, process: \"machine-service {root} \" }} }}")
    }
}

/// Builds the security policy of the Baton agents. It lets them use the machines' services and files, the repository
/// databases, and the PostgreSQL dump and restore tools.
fn agent_policy(world: &SimulatedDataMover, programs: &DatabaseBinaries) -> TestAgentPolicy {
    let repository = world.repository(DataMoverSite::Primary);
    let mut allowed = vec!["/bin/mv".to_owned(), "/bin/grep".to_owned()];
    allowed.extend(["pg_dump", "pg_restore"].map(|program| programs.postgres_binary(program).display().to_string()));
    TestAgentPolicy {
        databases: vec![DATABASE.to_owned()],
        programs: allowed,
        paths: vec![format!("{}/**", world.fleet.directory().display())],
        secrets: BTreeMap::from([
            ("data-mover-repository".to_owned(), repository.password.clone()),
            ("data-mover-replication".to_owned(), world.administrator(DataMoverSite::Primary).password.clone()),
        ]),
        ..TestAgentPolicy::default()
    }
}
