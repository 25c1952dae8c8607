//! Baton, installed on the simulated Data Mover: an agent on every machine, the group applied, and a client that
//! writes.
//!
//! The shipped files are used as a customer would use them: only names, addresses and timings are filled in.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use super::{
    Client, Side, World,
    repository::{DATABASE, PUBLICATION, SUBSCRIPTION, USER},
    side::{AGENT_PROPERTIES, COPIES, PROPERTIES},
};
use crate::{
    cluster::{Binaries, Cluster, until},
    horizon::Network,
    machine::Allowed,
    packages::Programs,
    story::command,
};

/// The shipped runbooks.
const SHIPPED: [(&str, &str); 3] = [
    ("configure.yaml", include_str!("../../../../deploy/runbooks/teradata-data-mover/configure.yaml")),
    ("failover.yaml", include_str!("../../../../deploy/runbooks/teradata-data-mover/failover.yaml")),
    ("switchback.yaml", include_str!("../../../../deploy/runbooks/teradata-data-mover/switchback.yaml")),
];
/// The shipped sample group.
const GROUP_FILE: &str = include_str!("../../../../deploy/runbooks/teradata-data-mover/group.yaml");

/// The group's name.
pub const NAME: &str = "dm";
pub const ACCEPT_DATA_LOSS: &str = "--accept-data-loss=dm";
const STATUS_WITHIN: Duration = Duration::from_secs(60);
const AGENTS_WITHIN: Duration = Duration::from_secs(60);

/// How the lab's group differs from the shipped one.
#[derive(Debug, Clone)]
pub struct Setting {
    /// `off`, `observe` or `on`.
    pub automatic: &'static str,
    /// The duration of the lease.
    pub lasts: &'static str,
    /// How often components are asked. Each question is a look at all processes of this machine, or a script.
    pub every: &'static str,
    /// The replication lag at which the secondary repository counts as lagging.
    pub max_lag: &'static str,
}

impl Default for Setting {
    fn default() -> Self {
        Self { automatic: "on", lasts: "15s", every: "500ms", max_lag: "30s" }
    }
}

impl Setting {
    /// Nothing fails over by itself, and no lease expires during a test.
    pub fn by_hand() -> Self {
        Self { automatic: "off", lasts: "10m", ..Self::default() }
    }
}

/// The simulated product with Baton installed.
pub struct Installation {
    // This is dropped first, so that the programs that Baton started end before the product.
    pub cluster: Cluster,
    pub world: World,
    programs: Programs,
    files: PathBuf,
    setting: Setting,
}

impl Installation {
    /// Builds the product in `directory`, then installs Baton in it, and returns when all agents are connected.
    pub async fn build(
        directory: &Path,
        programs: Programs,
        helper: PathBuf,
        binaries: Binaries,
        setting: &Setting,
        mut say: impl FnMut(&str),
    ) -> Result<Self> {
        let network = Network::claim_any()?;
        let range = network.address(1).octets();
        say("two sides, each with a server, a real PostgreSQL as repository, and three agents");
        let world = World::build(directory, network, &programs, helper).await?;
        say("three coordinators, an agent of Baton on each of the eight machines");
        let registry = world.fleet.registry();
        let mut cluster = Cluster::start(registry, &directory.join("baton"), [range[1], range[2]], binaries)?;
        let machines = Side::BOTH.map(Side::machines).concat();
        for machine in &machines {
            cluster.add_agent(registry, machine, &world.fleet.agent(machine, &allowed(&world, &programs))?)?;
        }
        let (files, setting) = (directory.join("files"), setting.clone());
        let installation = Self { cluster, world, programs, files, setting };
        installation.cluster.wait_for_agents(&machines, AGENTS_WITHIN)?;
        say("the group, from the shipped sample files");
        // Nothing runs yet, and that would be a reason to fail over.
        installation.write_files(&Setting { automatic: "off", ..installation.setting.clone() })?;
        installation.apply("the lab's first day")?;
        Ok(installation)
    }

    /// From now on the group may fail over by itself, if the setting says so.
    pub fn arm(&self) -> Result<()> {
        self.write_files(&self.setting)?;
        self.apply("all is configured")
    }

    /// Makes a failed switchback halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        let path = self.files.join("switchback.yaml");
        fs::write(&path, fs::read_to_string(&path)?.replace("on_failure: rollback", "on_failure: halt"))?;
        self.apply("retry instead of rollback")
    }

    /// `baton apply`.
    pub fn apply(&self, reason: &str) -> Result<()> {
        let path = self.files.join("group.yaml");
        self.cluster.json(&["apply", &path.display().to_string(), "--reason", reason]).map(drop)
    }

    /// Starts a client that writes to both sides. Its record is also in a file beside the group's.
    pub fn start_client(&self) -> Result<Client> {
        let services = Side::BOTH.map(|side| self.world.rest(side));
        Client::start(&services, Duration::from_millis(25), &self.files.join("acknowledged.jsonl"))
    }

    /// Cuts the power of a whole side, including Baton's agents there. Returns how many processes died.
    pub fn crash(&mut self, side: Side) -> Result<usize> {
        // The repository dies first, so that nothing is accepted after the crash.
        let mut died = self.world.kill_repository(side)?;
        for machine in side.machines() {
            self.cluster.kill_agent(machine);
            died += 1 + self.world.fleet.crash(machine)?;
        }
        Ok(died)
    }

    /// Boots the side's machines, with their repository and Baton's agents, and nothing else.
    pub async fn boot(&mut self, side: Side) -> Result<()> {
        self.world.start_repository(side).await?;
        for machine in side.machines() {
            self.cluster.start_agent(self.world.fleet.registry(), machine)?;
        }
        self.cluster.wait_for_agents(&side.machines(), AGENTS_WITHIN)
    }

    /// The text of every alert in `baton status`, by key.
    pub fn alerts(&self) -> Result<BTreeMap<String, String>> {
        let status = self.cluster.json(&["status"])?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let alerts = status["matters"].as_array().into_iter().flatten();
        Ok(alerts.map(|alert| (text(&alert["key"]), text(&alert["says"]))).collect())
    }

    /// Waits for the alert that an automatic failover was not started, with `expected` in its text. Returns the text.
    pub fn wait_for_missed_failover(&self, expected: &str) -> Result<String> {
        until(STATUS_WITHIN, "alert about the failover", || {
            let alerts = self.alerts()?;
            let alert = alerts.get(&format!("{NAME}/automatic/missed")).filter(|text| text.contains(expected));
            alert.cloned().with_context(|| format!("{alerts:#?}"))
        })
    }

    /// Waits until `baton status` has this assessment of the secondary side, with `expected` in its reason. Returns the
    /// reason.
    pub fn wait_for_standby(&self, assessment: &str, expected: &str) -> Result<String> {
        until(STATUS_WITHIN, &format!("assessment {assessment} with {expected:?}"), || {
            let group = command::group(&self.cluster, NAME)?;
            let mut members = group["members"].as_array().into_iter().flatten();
            let secondary = members.find(|member| member["name"] == Side::Secondary.name()).context("a secondary")?;
            let replication = &secondary["replication"];
            let reason = replication["reason"].as_str().unwrap_or_default();
            ensure!(replication["assessment"] == assessment && reason.contains(expected), "{replication}");
            Ok(reason.to_owned())
        })
    }

    /// PostgreSQL's programs.
    pub fn programs(&self) -> &Programs {
        &self.programs
    }

    /// Writes the group and the runbooks.
    fn write_files(&self, setting: &Setting) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in SHIPPED {
            fs::write(self.files.join(name), text)?;
        }
        fs::write(self.files.join("group.yaml"), self.group_text(setting)?).context("write the group")
    }

    /// The shipped group with this world's names, addresses and timings.
    fn group_text(&self, setting: &Setting) -> Result<String> {
        let mut text = GROUP_FILE.to_owned();
        let mut put = |sample: &str, own: &str| -> Result<()> {
            ensure!(text.contains(sample), "the sample group has no {sample:?}");
            text = text.replace(sample, own);
            Ok(())
        };
        for side in Side::BOTH {
            for name in side.machines() {
                let machine = self.world.fleet.machine(name);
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
                put(sample, &format!("  {name}: {{ address: {}{vars}", machine.address))?;
            }
        }
        // In the lab each side has its own agents, so that a start on the wrong side is noticed for every component.
        put("shared_agents: true", "shared_agents: false")?;
        put("  agents:\n    on: agent\n", "  agents:\n    on: agent\n    exclusive: true\n")?;
        // The judge reads the epoch from this file.
        let copies = "  copies: /var/lib/baton/data-mover\n";
        put(copies, &format!("{copies}  daemon_properties: {PROPERTIES}\n"))?;
        let port = self.world.repository(Side::Primary).address.port();
        put("repository: 5432", &format!("repository: {port}"))?;
        put("port: 5432", &format!("port: {port}"))?;
        put("tls: verify, ca_file: /etc/baton/repository-ca.pem", "tls: off")?;
        put("sslmode: verify-ca", "sslmode: disable")?;
        for program in ["pg_dump", "pg_restore"] {
            put(&format!("/usr/bin/{program}"), &self.programs.of_postgres(program).display().to_string())?;
        }
        ensure!(GROUP_FILE.contains(&format!("database: {DATABASE}, user: {USER}")), "the sample group's repository");
        let replication = format!("subscription: {SUBSCRIPTION}, slot: {SUBSCRIPTION}, publication: {PUBLICATION}");
        ensure!(GROUP_FILE.contains(&replication), "the sample group's replication");
        // Scripts that run twice a second on eight machines would use the whole processor. So the probes look for
        // processes instead.
        let components = ["daemon", "agent", "dsa"].map(|service| (service, "components"));
        for (service, manager) in components.into_iter().chain([("sync", "sync")]) {
            put(
                &format!(
                    "probe: {{ service: {{ name: \"${{vars.services.{service}}}\", manager: \"${{vars.managers.{manager}}}\" }} }}\n"
                ),
                &format!(
                    "probe: {{ process: {{ program: baton-lab, arguments_contain: \"${{host.vars.process}}${{vars.services.{service}}}\" }} }}\n    \
                     stop: {{ service.stop: {{ name: \"${{vars.services.{service}}}\" }} }}\n"
                ),
            )?;
        }
        let pace = format!("    every: {}\n    timeout: 2s\n", setting.every);
        put("    exclusive: true\n", &format!("    exclusive: true\n{pace}"))?;
        put("  repository:\n    on: repository\n", &format!("  repository:\n    on: repository\n{pace}"))?;
        // The interval is also the sample's timeout, so it must allow for a busy machine.
        put("    every: 10s\n", &format!("    every: 2s\n    max_lag: {}\n", setting.max_lag))?;
        put("mode: observe\n", &format!("mode: {}\n", setting.automatic))?;
        put("for: 30s", "for: 1s")?;
        put("grace: 1m", "grace: 1s")?;
        put("cooldown: 10m", "cooldown: 1s")?;
        put("lasts: 15s, stop_within: 15s", &format!("lasts: {}, stop_within: 2s", setting.lasts))?;
        Ok(text)
    }
}

/// What the machines' administrators allow: their services, their own files, the repositories, and PostgreSQL's
/// programs.
fn allowed(world: &World, programs: &Programs) -> Allowed {
    let repository = world.repository(Side::Primary);
    let mut allowed = vec!["/bin/mv".to_owned(), "/bin/grep".to_owned()];
    allowed.extend(["pg_dump", "pg_restore"].map(|program| programs.of_postgres(program).display().to_string()));
    Allowed {
        databases: vec![DATABASE.to_owned()],
        programs: allowed,
        paths: vec![format!("{}/**", world.fleet.directory().display())],
        secrets: BTreeMap::from([
            ("data-mover-repository".to_owned(), repository.password.clone()),
            ("data-mover-replication".to_owned(), world.administrator(Side::Primary).password.clone()),
        ]),
        ..Allowed::default()
    }
}
