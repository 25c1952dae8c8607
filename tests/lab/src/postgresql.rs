//! PostgreSQL's streaming replication: real servers, the shipped runbooks, and clients that write all the time. The
//! same move is also done by a plain script, without Baton.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};

use crate::{
    cluster::{AgentSetting, Binaries, Cluster},
    horizon::Network,
    packages::Programs,
    processes::Registry,
};

pub mod servers;
pub mod writer;

pub use servers::{Server, Setting};
pub use writer::{Outage, Writer};

/// The group's name.
pub const NAME: &str = "orders";
/// The hosts, as in the shipped group, and the member of each in the same order.
pub const HOSTS: [&str; 2] = ["pg1", "pg2"];
pub const MEMBERS: [&str; 2] = ["a1", "a2"];
/// How long a primary may go on without a renewal by the coordinators.
pub const LEASE: Duration = Duration::from_secs(3);
const AGENTS_WITHIN: Duration = Duration::from_secs(60);
const PROMOTE: &str = "SELECT pg_promote(true, 60)";

const GROUP_FILE: &str = include_str!("../../../deploy/runbooks/postgresql/group.yaml");
const RUNBOOKS: [(&str, &str); 9] = [
    ("switchover.yaml", include_str!("../../../deploy/runbooks/postgresql/switchover.yaml")),
    ("switch-site.yaml", include_str!("../../../deploy/runbooks/postgresql/switch-site.yaml")),
    ("failover.yaml", include_str!("../../../deploy/runbooks/postgresql/failover.yaml")),
    ("force.yaml", include_str!("../../../deploy/runbooks/postgresql/force.yaml")),
    ("rejoin.yaml", include_str!("../../../deploy/runbooks/postgresql/rejoin.yaml")),
    ("return.yaml", include_str!("../../../deploy/runbooks/postgresql/return.yaml")),
    ("start.yaml", include_str!("../../../deploy/runbooks/postgresql/start.yaml")),
    ("synchronous.yaml", include_str!("../../../deploy/runbooks/postgresql/synchronous.yaml")),
    ("patch.yaml", include_str!("../../../deploy/runbooks/postgresql/patch.yaml")),
];

/// Servers with addresses of their own, before Baton is installed.
pub struct World {
    pub servers: Vec<Server>,
    pub registry: Registry,
    pub network: Network,
}

impl World {
    /// Builds a primary and one standby.
    pub async fn build(directory: &Path, programs: &Programs) -> Result<Self> {
        Self::build_with_standbys(directory, programs, 1).await
    }

    /// Builds the primary `pg1` and its standbys `pg2`, `pg3` and so on. Their members will be `a1`, `a2` and so on.
    pub async fn build_with_standbys(directory: &Path, programs: &Programs, standbys: u8) -> Result<Self> {
        let network = Network::claim_any()?;
        let (registry, _) = Registry::kept(directory)?;
        let port = network.database_port();
        let place = |number: u8| (format!("pg{number}"), network.address(number).to_string(), port);
        let setting = Setting {
            programs: programs.postgres.clone(),
            places: (1..=standbys + 1).map(place).collect(),
            fsync: true,
        };
        for (name, ..) in &setting.places {
            registry.add_data(&directory.canonicalize()?.join(name).join("data"))?;
        }
        let servers = servers::build(directory, &setting).await?;
        Ok(Self { servers, registry, network })
    }

    /// The move as a person would write it into a script: stop, promote, follow. It checks nothing.
    pub fn move_by_script(&self, old: usize, new: usize) -> Result<()> {
        let (old, new) = (&self.servers[old], &self.servers[new]);
        let data = |server: &Server| server.data().display().to_string();
        psql(old, "CHECKPOINT")?;
        old.postgres("pg_ctl", &["-D", &data(old), "-m", "fast", "-w", "-s", "stop"])?;
        psql(new, PROMOTE)?;
        let conninfo = format!("host={} port={} user=postgres application_name={}", new.address, new.port, old.name);
        let file = old.data().join("postgresql.auto.conf");
        let settings = fs::read_to_string(&file)? + &format!("primary_conninfo = '{conninfo}'\n");
        fs::write(&file, settings)?;
        fs::write(old.data().join("standby.signal"), "")?;
        old.script("start")
    }

    /// The part of the script that is left if the primary is gone.
    pub fn promote(&self, server: usize) -> Result<()> {
        psql(&self.servers[server], PROMOTE)
    }

    /// The last lines of the servers' logs.
    pub fn last_words(&self) -> String {
        self.servers.iter().map(Server::last_words).collect::<Vec<_>>().join("\n")
    }
}

/// Runs SQL with `psql`, as a person would.
fn psql(server: &Server, sql: &str) -> Result<()> {
    let target = format!("host={} port={} user=postgres dbname=postgres", server.address, server.port);
    server.postgres("psql", &["-X", "-q", "-A", "-t", "-d", &target, "-c", sql]).map(drop)
}

/// The servers with Baton installed.
pub struct Installation {
    // This is dropped first, so that the programs that Baton started end before the servers.
    pub cluster: Cluster,
    pub world: World,
    files: PathBuf,
}

impl Drop for World {
    fn drop(&mut self) {
        if let Err(error) = self.registry.sweep() {
            eprintln!("some of the world's processes may run on: {error}");
        }
    }
}

impl Installation {
    /// Installs Baton beside a running pair, and checks that no server was restarted for it.
    pub fn take_over(world: World, directory: &Path, binaries: Binaries, mut say: impl FnMut(&str)) -> Result<Self> {
        let before: Vec<Option<i32>> = world.servers.iter().map(Server::postmaster).collect();
        let range = world.network.address(1).octets();
        say("three coordinators, and an agent beside each server");
        let mut cluster = Cluster::start(&world.registry, &directory.join("baton"), [range[1], range[2]], binaries)?;
        for server in &world.servers {
            let place = server.data().display().to_string();
            let isready = "/usr/lib/postgresql/15/bin/pg_isready";
            let policy = format!(
                "postgres = [{place:?}]\nservices = [{:?}]\nsecrets = [\"replication\"]\nprograms = [{isready:?}]\n",
                server.service()
            );
            let setting = AgentSetting {
                policy,
                secrets: BTreeMap::from([("replication".to_owned(), "not asked for".to_owned())]),
                init_scripts: server.home.parent().map(|folder| folder.join("init.d")),
                ..AgentSetting::default()
            };
            cluster.add_agent(&world.registry, &server.name, &setting)?;
        }
        let hosts: Vec<&str> = world.servers.iter().map(|server| server.name.as_str()).collect();
        cluster.wait_for_agents(&hosts, AGENTS_WITHIN)?;
        let installation = Self { cluster, world, files: directory.join("files") };
        say("the group, from the shipped sample files");
        installation.apply("observe", "the lab's first day")?;
        let after: Vec<Option<i32>> = installation.world.servers.iter().map(Server::postmaster).collect();
        ensure!(before == after, "a server was restarted when Baton came: {before:?}, then {after:?}");
        Ok(installation)
    }

    /// Writes the group and the runbooks, and applies them. `mode` is that of automatic failover.
    pub fn apply(&self, mode: &str, reason: &str) -> Result<()> {
        self.apply_edited(mode, reason, |_, text| text)
    }

    /// Like [`Self::apply`], but `edit` gets the name and the text of each file, and returns the text to apply.
    pub fn apply_edited(&self, mode: &str, reason: &str, edit: impl Fn(&str, String) -> String) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in RUNBOOKS {
            // Both servers are on one machine, so each has its own directory.
            fs::write(self.files.join(name), edit(name, text.replace("${vars.server}", "${host.vars.server}")))?;
        }
        let path = self.files.join("group.yaml");
        fs::write(&path, edit("group.yaml", self.group_text(mode)?))?;
        self.cluster.json(&["apply", &path.display().to_string(), "--reason", reason]).map(drop)
    }

    /// The shipped group with this lab's names, addresses and timings.
    fn group_text(&self, mode: &str) -> Result<String> {
        let mut text = GROUP_FILE.to_owned();
        let mut put = |sample: &str, own: &str| -> Result<()> {
            ensure!(text.contains(sample), "the sample group has no {sample:?}");
            text = text.replace(sample, own);
            Ok(())
        };
        let host = |server: &Server| {
            let place = format!("{{ data: {:?}, service: {} }}", server.data(), server.service());
            format!("{}: {{ address: {}, vars: {{ server: {place} }} }}", server.name, server.address)
        };
        for (server, sample) in self.world.servers.iter().zip(["10.0.0.11", "10.0.0.12"]) {
            put(&format!("{}: {{ address: {sample} }}", server.name), &host(server))?;
        }
        for (server, number) in self.world.servers.iter().zip(1..).skip(HOSTS.len()) {
            let member = format!("a{number}: {{ site: west, hosts: {{ database: {} }} }}", server.name);
            put("\nhosts:\n", &format!("\n  {member}\nhosts:\n  {}\n", host(server)))?;
        }
        if self.world.servers.len() > HOSTS.len() {
            put("  runbook: failover\n", "  runbook: failover\n  to: a2\n")?;
        }
        put("  server: 15/main\n", "")?;
        put("${vars.server}", "${host.vars.server}")?;
        put("postgresql/15/main", "\"${host.vars.server.data}\"")?;
        put("port: 5432", &format!("port: {}", self.world.servers[0].port))?;
        put("replicator: repl", "replicator: postgres")?;
        put("every: 1s", "every: 200ms")?;
        // A server that is killed at the end of its lease loses no data, and clients wait while it may stop.
        let lease = format!("lease: {{ lasts: {}s, stop_within: 100ms }}", LEASE.as_secs());
        put("lease: { lasts: 5s, stop_within: 2s }", &lease)?;
        put("mode: observe\n", &format!("mode: {mode}\n  grace: 3s\n  cooldown: 1s\n"))?;
        Ok(text)
    }

    /// Cuts the power of a host: its server and its agent die together.
    pub fn crash(&mut self, server: usize) -> Result<()> {
        let host = self.world.servers[server].name.clone();
        self.cluster.kill_agent(&host);
        self.world.servers[server].kill()
    }

    /// Boots the host. Its server stays down, because no unit here starts it.
    pub fn boot(&mut self, server: usize) -> Result<()> {
        let host = self.world.servers[server].name.clone();
        self.cluster.start_agent(&self.world.registry, &host)?;
        self.cluster.wait_for_agents(&[&host], AGENTS_WITHIN)
    }
}
