//! Avaya POM in one data centre, with Baton installed: three SQL Server replicas, one of them in another data centre, a
//! primary POM server and two auxiliary ones.
//!
//! The shipped sample files are used as a customer would use them: only names, addresses and a window are filled in.
//!
//! Known from Avaya's pages: the ten services of POM Manager; the director, both managers and the rules run on every
//! POM server; the database is reached only through the availability group's listener; data movement stays paused after
//! a failover. Assumed: one service of the operating system starts the others, and their names. The auxiliary servers
//! wait for the director of the primary one, so that a test notices another order than Avaya's.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};

use crate::{
    cluster::{Binaries, Cluster},
    horizon::Network,
    machine::{Allowed, Fleet, Need, Service},
    sqlserver::{
        self, Endpoint, GroupPlan, Instances, ReplicaPlan, WorldBuilder,
        control::Right,
        world::{
            Doubts, Options,
            group::{ClusterType, Listener},
            server::Account,
        },
    },
};

/// The shipped runbooks.
const SHIPPED: &[(&str, &str)] = &[
    ("switchover.yaml", include_str!("../../../deploy/runbooks/avaya-pom/switchover.yaml")),
    ("resume-data-movement.yaml", include_str!("../../../deploy/runbooks/avaya-pom/resume-data-movement.yaml")),
    ("stop.yaml", include_str!("../../../deploy/runbooks/avaya-pom/stop.yaml")),
    ("start.yaml", include_str!("../../../deploy/runbooks/avaya-pom/start.yaml")),
];
/// The shipped sample group.
const GROUP_FILE: &str = include_str!("../../../deploy/runbooks/avaya-pom/group.yaml");

/// The name of Baton's group.
pub const GROUP: &str = "pom";
/// The availability group, and the database in it.
pub const AVAILABILITY_GROUP: &str = "POM";
pub const DATABASE: &str = "pom";
/// The service that starts POM's own services, and the port of its health page.
pub const SERVICE: &str = "POM";
pub const PORT: u16 = 8080;
/// The database servers: machine, instance, number in the network. The third one is in another data centre.
pub const SERVERS: [(&str, &str, u8); 3] = [("pomdb1", "POMDB1", 1), ("pomdb2", "POMDB2", 2), ("pomdb3", "POMDB3", 3)];
/// The POM servers: machine, number in the network. The first one is the primary.
pub const POM_SERVERS: [(&str, u8); 3] = [("pom1", 4), ("pom2", 5), ("pom3", 6)];
/// The number in the network of the availability group's listener. Its address moves with the role.
const LISTENER: u8 = 7;
/// The listener's name in the sample group.
const LISTENER_NAME: &str = "pom-listener.example.org";
const PRIMARY_SERVICES: [&str; 10] = [
    "pom-campaign-director",
    "pom-campaign-manager",
    "pom-agent-manager",
    "pom-rule-server",
    "pom-activemq",
    "pom-kafka-server",
    "pom-advance-list-management",
    "pom-agent-sdk-service",
    "pom-dashboard-service",
    "pom-load-monitor",
];
const AUX_SERVICES: [&str; 4] =
    ["pom-campaign-director", "pom-campaign-manager", "pom-agent-manager", "pom-rule-server"];

const AGENTS_WITHIN: Duration = Duration::from_secs(60);
const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// How the lab differs from the usual one.
#[derive(Debug, Clone)]
pub struct Setting {
    /// Whether a planned failover leaves the old primary's data movement paused, as Avaya's page says.
    pub suspends: bool,
    /// How long SQL Server takes for each operation.
    pub timing: Options,
    /// How long each of POM's services takes to start.
    pub warm_up_ms: u64,
    /// Lines that replace the maintenance window of the sample file. Without them, the window opens in three hours.
    pub window: Option<String>,
}

impl Default for Setting {
    fn default() -> Self {
        Self { suspends: true, timing: Options::default(), warm_up_ms: 120, window: None }
    }
}

/// The simulated product with Baton installed.
pub struct Pom {
    // This is dropped first, so that the programs that Baton started end before the product.
    pub cluster: Cluster,
    pub fleet: Fleet,
    pub instances: Instances,
    files: PathBuf,
    password: String,
}

impl Pom {
    /// Builds everything in `directory`, and returns when POM runs and all agents are connected.
    pub async fn build(
        directory: &Path,
        helper: PathBuf,
        binaries: Binaries,
        setting: &Setting,
        mut say: impl FnMut(&str),
    ) -> Result<Self> {
        baton_platform::tls::install_crypto_provider();
        let network = Network::claim_any()?;
        let range = network.address(1).octets();
        let mut fleet = Fleet::build(&directory.join("world"), network, helper)?;
        let password = password();
        say("three SQL Server instances in an availability group, three POM servers");
        let instances = Instances::create(&directory.join("sqlserver"), &world(&fleet, setting, &password))?;
        for (machine, instance, host) in SERVERS {
            fleet.add(machine, host, &[instances.service(instance)])?;
        }
        for (machine, host) in POM_SERVERS {
            let service = pom(&fleet, machine, setting, &password);
            fleet.add(machine, host, &[service])?;
        }
        say("three coordinators, an agent on each of the six hosts");
        let mut cluster = Cluster::start(fleet.registry(), &directory.join("baton"), [range[1], range[2]], binaries)?;
        for (machine, _, _) in SERVERS {
            let allowed = Allowed {
                databases: addresses(&fleet).iter().map(|address| format!("{address}/master")).collect(),
                secrets: BTreeMap::from([("pom-sql".to_owned(), password.clone())]),
                ..Allowed::default()
            };
            cluster.add_agent(fleet.registry(), machine, &fleet.agent(machine, &allowed)?)?;
        }
        for (machine, _) in POM_SERVERS {
            cluster.add_agent(fleet.registry(), machine, &fleet.agent(machine, &Allowed::default())?)?;
        }
        for (machine, _, _) in SERVERS {
            fleet.service(machine, sqlserver::SERVICE, "start").await?;
        }
        for (machine, _) in POM_SERVERS {
            fleet.service(machine, SERVICE, "start").await?;
        }
        let pom = Self { cluster, fleet, instances, files: directory.join("files"), password };
        sqlserver::writer::prepare(&pom.database(0)).await?;
        for (machine, _) in POM_SERVERS {
            pom.fleet.healthy(machine, PORT, HEALTHY_WITHIN).await?;
        }
        pom.cluster.wait_for_agents(&machines(), AGENTS_WITHIN)?;
        pom.write_files(setting)?;
        say("the group, from the shipped sample files");
        pom.apply("the lab's first day")?;
        Ok(pom)
    }

    fn apply(&self, reason: &str) -> Result<()> {
        let group = self.files.join("group.yaml").display().to_string();
        self.cluster.json(&["apply", &group, "--reason", reason]).map(drop)
    }

    /// Replaces text in the group file or a runbook, and applies the group.
    pub fn edit(&self, file: &str, from: &str, to: &str) -> Result<()> {
        sqlserver::replace_in_file(&self.files.join(file), from, to)?;
        self.apply("an edit")
    }

    /// Makes a failed switchover halt instead of rolling back, for tests that retry it.
    pub fn disable_rollback(&self) -> Result<()> {
        self.edit("switchover.yaml", "on_failure: rollback", "on_failure: halt")
    }

    /// POM's database on a server, with POM's login.
    pub fn database(&self, server: usize) -> Endpoint {
        Endpoint {
            address: addresses(&self.fleet)[server],
            database: DATABASE.to_owned(),
            user: "pom".to_owned(),
            password: self.password.clone(),
        }
    }

    /// Starts a client that writes to the present primary.
    pub fn start_writer(&self) -> sqlserver::Writer {
        sqlserver::Writer::start(
            (0..SERVERS.len()).map(|server| self.database(server)).collect(),
            Duration::from_millis(25),
        )
    }

    fn write_files(&self, setting: &Setting) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in SHIPPED {
            fs::write(self.files.join(name), text)?;
        }
        let mut text = GROUP_FILE.to_owned();
        // The longer address is replaced first, because the shorter one is its beginning.
        let addresses = [("10.1.0.11", "pomdb3"), ("10.0.0.11", "pomdb1"), ("10.0.0.12", "pomdb2")];
        let names =
            [("pomdb1.example.org", "pomdb1"), ("pomdb2.example.org", "pomdb2"), ("pomdb3.example.org", "pomdb3")];
        let servers = [("10.0.0.21", "pom1"), ("10.0.0.22", "pom2"), ("10.0.0.23", "pom3")];
        let machines = addresses.into_iter().chain(names).chain(servers);
        let machines = machines.map(|(sample, machine)| (sample, self.fleet.machine(machine).address));
        for (sample, address) in machines.chain([(LISTENER_NAME, self.fleet.network().address(LISTENER))]) {
            ensure!(text.contains(sample), "the sample group has no {sample}");
            text = text.replace(sample, &address.to_string());
        }
        // The lab's instances create their own certificates.
        text = text.replace("tls: verify", "tls: trust");
        let window = text.lines().find(|line| line.trim_start().starts_with("maintenance:")).context("a window")?;
        let own = setting.window.clone().unwrap_or_else(later);
        text = text.replace(&window.to_owned(), &own);
        fs::write(self.files.join("group.yaml"), text).context("write the group")
    }
}

/// A window that opens in three hours.
fn later() -> String {
    let at =
        |hours: i64| (jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours)).strftime("%H:%M").to_string();
    format!("  maintenance: {{ from: \"{}\", to: \"{}\", time_zone: Etc/UTC }}", at(3), at(5))
}

/// Every machine's name.
pub fn machines() -> Vec<&'static str> {
    SERVERS.iter().map(|server| server.0).chain(POM_SERVERS.iter().map(|server| server.0)).collect()
}

fn addresses(fleet: &Fleet) -> Vec<SocketAddr> {
    SERVERS.iter().map(|(_, _, host)| SocketAddr::from((fleet.network().address(*host), sqlserver::PORT))).collect()
}

fn listener(fleet: &Fleet) -> SocketAddr {
    SocketAddr::from((fleet.network().address(LISTENER), sqlserver::PORT))
}

fn world(fleet: &Fleet, setting: &Setting, password: &str) -> WorldBuilder {
    let doubts = Doubts { planned_failover_suspends_old_primary: setting.suspends, ..Doubts::default() };
    let mut world = WorldBuilder::new().seed(7).options(setting.timing.clone()).doubts(doubts);
    for ((_, instance, _), address) in SERVERS.iter().zip(addresses(fleet)) {
        world = world.instance(instance, &address.to_string(), password);
    }
    // Baton's login has only the rights that the page on the actions names.
    let rights =
        [Right::ViewServerState, Right::ViewAnyDefinition, Right::AlterAnyAvailabilityGroup, Right::AlterAnyDatabase];
    world
        .login(&Account::with_rights("baton", password, &rights))
        .login(&Account::with_rights("pom", password, &[]))
        .group(GroupPlan {
            name: AVAILABILITY_GROUP.to_owned(),
            cluster: ClusterType::Wsfc,
            databases: vec![DATABASE.to_owned()],
            replicas: vec![
                ReplicaPlan::synchronous(SERVERS[0].1),
                ReplicaPlan::synchronous(SERVERS[1].1),
                ReplicaPlan::asynchronous(SERVERS[2].1),
            ],
            listener: Some(Listener { name: "pom-listener".to_owned(), address: listener(fleet).to_string() }),
            required_synchronized: 0,
        })
}

/// POM on one of its servers. The auxiliary ones need the director of the primary one, which is therefore started
/// first.
fn pom(fleet: &Fleet, machine: &str, setting: &Setting, password: &str) -> Service {
    let writable = Need::Writable {
        any_of: vec![listener(fleet)],
        database: DATABASE.to_owned(),
        user: "pom".to_owned(),
        password: password.to_owned(),
    };
    let service = Service::application(SERVICE, PORT).needs(writable);
    if machine == POM_SERVERS[0].0 {
        return service.with_parts(&PRIMARY_SERVICES, setting.warm_up_ms);
    }
    let address = SocketAddr::from((fleet.network().address(POM_SERVERS[0].1), PORT));
    let director = Need::Http { address, path: PRIMARY_SERVICES[0].to_owned() };
    service.needs(director).with_parts(&AUX_SERVICES, setting.warm_up_ms)
}

fn password() -> String {
    use rand::RngExt as _;
    (0..4).map(|_| format!("{:08x}", rand::rng().random::<u32>())).collect()
}
