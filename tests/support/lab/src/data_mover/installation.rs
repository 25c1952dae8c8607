//! Installs Baton on the simulated Teradata Data Mover: starts an agent on every machine, applies the failover group's
//! configuration file, and provides a client that submits jobs.
//!
//! The tests use the sample configuration and runbooks that ship with Baton, as a customer would: only names, addresses
//! and timings are filled in.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{
    DataMoverJobClient, DataMoverSite, SimulatedDataMover,
    repository::{DATABASE, PUBLICATION, SUBSCRIPTION, USER},
    side::{AGENT_PROPERTIES, COPIES, PROPERTIES},
};
use crate::{
    cluster::{BatonBinaries, TestBatonCluster, poll_until},
    horizon::LoopbackAddressRange,
    machine::TestAgentPolicy,
    packages::DatabaseBinaries,
    story::command,
};

/// The Data Mover runbooks that ship with Baton, as pairs of file name and content.
const SHIPPED_RUNBOOKS: [(&str, &str); 3] = [
    ("configure.yaml", include_str!("../../../../../deploy/runbooks/teradata-data-mover/configure.yaml")),
    ("failover.yaml", include_str!("../../../../../deploy/runbooks/teradata-data-mover/failover.yaml")),
    ("switchback.yaml", include_str!("../../../../../deploy/runbooks/teradata-data-mover/switchback.yaml")),
];
/// The sample Data Mover group file that ships with Baton.
const GROUP_FILE: &str = include_str!("../../../../../deploy/runbooks/teradata-data-mover/group.yaml");

/// The name of the Baton group that manages Data Mover.
pub const NAME: &str = "dm";
pub const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=dm";
const STATUS_TIMEOUT: Duration = Duration::from_secs(60);
const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// The settings in which the test's Data Mover group differs from the sample group file that ships with Baton.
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
}

impl Default for DataMoverGroupOptions {
    fn default() -> Self {
        Self { automatic: "on", lease_duration: "15s", probe_interval: "500ms", max_lag: "30s" }
    }
}

impl DataMoverGroupOptions {
    /// Disables automatic failover, and uses a lease that does not expire during a test.
    pub fn manual() -> Self {
        Self { automatic: "off", lease_duration: "10m", ..Self::default() }
    }
}

/// A simulated Teradata Data Mover with Baton installed on its machines.
pub struct DataMoverInstallation {
    // This field is declared first so that it is dropped first. The processes that Baton started must exit before the
    // simulated Data Mover does.
    pub cluster: TestBatonCluster,
    pub data_mover: SimulatedDataMover,
    programs: DatabaseBinaries,
    files: PathBuf,
    options: DataMoverGroupOptions,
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
        let network = LoopbackAddressRange::claim_any()?;
        let range = network.address(1).octets();
        report_progress("starting two sides, each with a server, a real PostgreSQL repository and three agents");
        let world = SimulatedDataMover::build(directory, network, &programs, helper).await?;
        report_progress("starting three coordinators, and a Baton agent on each of the eight machines");
        let registry = world.fleet.registry();
        let mut cluster = TestBatonCluster::start(registry, &directory.join("baton"), [range[1], range[2]], binaries)?;
        let machines = DataMoverSite::BOTH.map(DataMoverSite::machines).concat();
        for machine in &machines {
            cluster.add_agent(
                registry,
                machine,
                &world.fleet.agent_config(machine, &agent_policy(&world, &programs))?,
            )?;
        }
        let (files, options) = (directory.join("files"), options.clone());
        let installation = Self { cluster, data_mover: world, programs, files, options };
        installation.cluster.wait_for_agents(&machines, AGENT_CONNECT_TIMEOUT)?;
        report_progress("applying the group from the shipped sample files");
        // Start with automatic failover off. No service is running yet, and Baton would treat that as a failure of the
        // primary.
        installation.write_files(&DataMoverGroupOptions { automatic: "off", ..installation.options.clone() })?;
        installation.apply("initial lab setup")?;
        Ok(installation)
    }

    /// Switches automatic failover to the mode in the test's options, and runs `baton apply`. Automatic failover is off
    /// during setup.
    pub fn arm(&self) -> Result<()> {
        self.write_files(&self.options)?;
        self.apply("configuration complete")
    }

    /// Makes a failed switchback halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        let path = self.files.join("switchback.yaml");
        fs::write(&path, fs::read_to_string(&path)?.replace("on_failure: rollback", "on_failure: halt"))?;
        self.apply("retry instead of rollback")
    }

    /// Runs `baton apply` on the group file.
    pub fn apply(&self, reason: &str) -> Result<()> {
        let path = self.files.join("group.yaml");
        self.cluster.json(&["apply", &path.display().to_string(), "--reason", reason]).map(drop)
    }

    /// Starts a client that submits jobs to both the primary and the secondary Data Mover server. Its history is also
    /// written to a file next to the group file.
    pub fn start_client(&self) -> Result<DataMoverJobClient> {
        let services = DataMoverSite::BOTH.map(|side| self.data_mover.rest(side));
        DataMoverJobClient::start(&services, Duration::from_millis(25), &self.files.join("acknowledged.jsonl"))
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

    /// Returns the paths of the PostgreSQL binaries.
    pub fn programs(&self) -> &DatabaseBinaries {
        &self.programs
    }

    /// Writes the group and the runbooks.
    fn write_files(&self, options: &DataMoverGroupOptions) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in SHIPPED_RUNBOOKS {
            fs::write(self.files.join(name), text)?;
        }
        fs::write(self.files.join("group.yaml"), self.group_text(options)?).context("write the group")
    }

    /// Returns the shipped group file with this environment's names, addresses and timings.
    fn group_text(&self, options: &DataMoverGroupOptions) -> Result<String> {
        let mut text = GROUP_FILE.to_owned();
        let mut replace = |sample: &str, replacement: &str| -> Result<()> {
            ensure!(text.contains(sample), "the sample group has no {sample:?}");
            text = text.replace(sample, replacement);
            Ok(())
        };
        for side in DataMoverSite::BOTH {
            for name in side.machines() {
                let machine = self.data_mover.fleet.machine(name);
                let settings = if name == side.server() { PROPERTIES } else { AGENT_PROPERTIES };
                let vars = format!(
                    ", vars: {{ daemon_properties: {:?}, settings: {:?}, copies: {:?}, process: \"machine-service {} \" }} }}",
                    machine.path(PROPERTIES),
                    machine.path(settings),
                    machine.path(COPIES),
                    machine.root.display()
                );
                let sample = GROUP_FILE.lines().find(|line| line.starts_with(&format!("  {name}: {{ address: ")));
                let sample = sample.with_context(|| format!("the sample group has no {name}"))?;
                replace(sample, &format!("  {name}: {{ address: {}{vars}", machine.address))?;
            }
        }
        // Do not share the Data Mover agents between the primary and secondary sites. The tests can then detect any
        // component that starts at the wrong site.
        replace("shared_agents: true", "shared_agents: false")?;
        replace("  agents:\n    on: agent\n", "  agents:\n    on: agent\n    exclusive: true\n")?;
        // Add the path of the daemon's properties file to the group's variables. That file holds the epoch, a counter
        // of primary changes. The daemon includes the epoch in its responses, so that the tests can detect split brain.
        let copies = "  copies: /var/lib/baton/data-mover\n";
        replace(copies, &format!("{copies}  daemon_properties: {PROPERTIES}\n"))?;
        let port = self.data_mover.repository(DataMoverSite::Primary).address.port();
        replace("repository: 5432", &format!("repository: {port}"))?;
        replace("port: 5432", &format!("port: {port}"))?;
        replace("tls: verify, ca_file: /etc/baton/repository-ca.pem", "tls: off")?;
        replace("sslmode: verify-ca", "sslmode: disable")?;
        for program in ["pg_dump", "pg_restore"] {
            replace(&format!("/usr/bin/{program}"), &self.programs.postgres_binary(program).display().to_string())?;
        }
        ensure!(
            GROUP_FILE.contains(&format!("database: {DATABASE}, user: {USER}")),
            "the sample group has an unexpected repository database or user"
        );
        let replication = format!("subscription: {SUBSCRIPTION}, slot: {SUBSCRIPTION}, publication: {PUBLICATION}");
        ensure!(GROUP_FILE.contains(&replication), "the sample group has unexpected replication names");
        // Make the health probes look for processes instead of running scripts. Scripts that run twice a second on
        // eight machines would saturate the CPU.
        let components = ["daemon", "agent", "dsa"].map(|service| (service, "components"));
        for (service, manager) in components.into_iter().chain([("sync", "sync")]) {
            replace(
                &format!(
                    "probe: {{ service: {{ name: \"${{vars.services.{service}}}\", manager: \"${{vars.managers.{manager}}}\" }} }}\n"
                ),
                &format!(
                    "probe: {{ process: {{ program: baton-lab, arguments_contain: \"${{host.vars.process}}${{vars.services.{service}}}\" }} }}\n    \
                     stop: {{ service.stop: {{ name: \"${{vars.services.{service}}}\" }} }}\n"
                ),
            )?;
        }
        let probe_timing = format!("    every: {}\n    timeout: 2s\n", options.probe_interval);
        replace("    exclusive: true\n", &format!("    exclusive: true\n{probe_timing}"))?;
        replace("  repository:\n    on: repository\n", &format!("  repository:\n    on: repository\n{probe_timing}"))?;
        // Check the replication status every 2 seconds. This interval is also the timeout of each check, so it must be
        // long enough for a busy machine.
        replace("    every: 10s\n", &format!("    every: 2s\n    max_lag: {}\n", options.max_lag))?;
        replace("mode: observe\n", &format!("mode: {}\n", options.automatic))?;
        replace("for: 30s", "for: 1s")?;
        replace("grace: 1m", "grace: 1s")?;
        replace("cooldown: 10m", "cooldown: 1s")?;
        replace("lasts: 15s, stop_within: 15s", &format!("lasts: {}, stop_within: 2s", options.lease_duration))?;
        Ok(text)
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
