//! The simulated Genesys environment: the machines of both sites, and fault injection.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use super::{
    GenesysComponent, GenesysSite, SimulatedDns, UpstreamServerAddress,
    component::{RequiredWritableDatabases, peer_file},
    site::{
        COMPONENTS, CONFIG, CONFIG_BACKUP, CONFIG_BACKUP_NAME, CONFIG_NAME, CONFIG_PORT, DATABASES, GROUP, MESSAGE,
        MESSAGE_PORT, PROXY, PROXY_PORT, SCS, SCS_PORT, SITE_SCS, SITE_SCS_PORT,
    },
};
use crate::{
    horizon::LoopbackAddressRange,
    machine::{SimulatedMachine, SimulatedMachineFleet, SimulatedServiceDefinition, SimulatedServiceKind},
    ports,
    sqlserver::{
        self, AvailabilityGroupSpec, AvailabilityReplicaSpec, SqlServerEndpoint, SqlServerInstances,
        SqlServerSimulationBuilder,
        world::{SimulationTimings, group::AvailabilityGroupClusterType},
    },
};

/// The password of all simulated SQL Server instances.
pub const PASSWORD: &str = "a Password 1";

/// Simulated timing: the lag of the asynchronous replica, and the duration of SQL Server operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GenesysSimulationSpeed {
    /// Timing for a demo that a person watches.
    Demo,
    /// As fast as possible.
    Quick,
}

/// The simulated Genesys machines and SQL Server instances.
#[derive(Debug)]
pub struct SimulatedGenesys {
    pub fleet: SimulatedMachineFleet,
    pub instances: SqlServerInstances,
    /// A directory that both SQL Server instances can read and write.
    pub share: PathBuf,
}

impl SimulatedGenesys {
    /// Builds all machines and starts only SQL Server, at both sites.
    pub async fn build(
        directory: &Path,
        network: LoopbackAddressRange,
        helper: PathBuf,
        timing: GenesysSimulationSpeed,
    ) -> Result<Self> {
        let mut fleet = SimulatedMachineFleet::build(&directory.join("world"), network, helper)?;
        let share = directory.join("share");
        fs::create_dir_all(&share)?;
        let names = SimulatedDns::create(&directory.join("names"))?;
        names.point(CONFIG_NAME, fleet.network().address(GenesysSite::One.host(2)))?;
        names.point(CONFIG_BACKUP_NAME, fleet.network().address(GenesysSite::One.host(3)))?;
        let instances =
            SqlServerInstances::create(&directory.join("sqlserver"), &plan_sql_servers(fleet.network(), timing))?;
        for site in GenesysSite::BOTH {
            let services = [
                vec![instances.service(&site.instance())],
                conf_machine_services(&fleet, site),
                backup_machine_services(&fleet, site, &names),
                apps_machine_services(&fleet, site, &names),
            ];
            for ((number, machine), services) in (1..).zip(site.machines()).zip(services) {
                let machine = fleet.add(&machine, site.host(number), &services)?;
                fs::create_dir_all(machine.path("/var/backup"))?;
                copy_script(&machine)?;
                names.install(&machine)?;
            }
        }
        let world = Self { fleet, instances, share };
        for site in GenesysSite::BOTH {
            world.fleet.service(&site.node(), sqlserver::SERVICE, "start").await?;
        }
        Ok(world)
    }

    /// Returns the `sa` connection settings for a database at a site.
    pub fn database(&self, site: GenesysSite, database: &str) -> SqlServerEndpoint {
        SqlServerEndpoint {
            address: sqlserver::at(self.fleet.machine(&site.node())),
            database: database.to_owned(),
            user: "sa".to_owned(),
            password: PASSWORD.to_owned(),
        }
    }

    /// Simulates a power failure of a whole site. Returns the number of killed processes.
    pub fn crash(&self, site: GenesysSite) -> Result<usize> {
        site.machines().iter().map(|machine| self.fleet.crash(machine)).sum()
    }

    /// Returns the upstream server that a component reports being connected to.
    pub fn peer(&self, machine: &str, service: &str) -> Option<SocketAddr> {
        self.fleet.process(machine, service)?;
        fs::read_to_string(peer_file(&self.fleet.machine(machine).root, service)).ok()?.parse().ok()
    }

    /// Lists all service starts and stops. Each entry has the machine, the service, and `start` or `stop`.
    pub fn effects(&self) -> Result<Vec<(String, String, String)>> {
        let mut effects: Vec<(String, String, String, String)> = Vec::new();
        for machine in self.fleet.machines() {
            let path = machine.effects();
            if path.exists() {
                let recorded = self.fleet.effects(&machine.name)?;
                effects.extend(
                    recorded.into_iter().map(|entry| (entry.at, machine.name.clone(), entry.subject, entry.verb)),
                );
            }
        }
        effects.sort();
        Ok(effects.into_iter().map(|(_, machine, service, verb)| (machine, service, verb)).collect())
    }

    /// The running services of every machine.
    pub fn running(&self) -> BTreeMap<String, Vec<String>> {
        let services = |machine: &SimulatedMachine| {
            let entries = fs::read_dir(machine.path("/etc/init.d")).into_iter().flatten().flatten();
            let mut names: Vec<String> =
                entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
            names.retain(|name| self.fleet.is_running(&machine.name, name));
            names.sort();
            names
        };
        self.fleet.machines().map(|machine| (machine.name.clone(), services(machine))).collect()
    }

    /// The address at which a site's Configuration Server listens.
    pub fn config(&self, site: GenesysSite) -> SocketAddr {
        self.fleet.machine(&site.conf()).at(CONFIG_PORT)
    }
}

fn plan_sql_servers(network: &LoopbackAddressRange, timing: GenesysSimulationSpeed) -> SqlServerSimulationBuilder {
    let address = |site: GenesysSite| network.at(site.host(1), sqlserver::PORT).to_string();
    let options = match timing {
        GenesysSimulationSpeed::Demo => SimulationTimings { asynchronous_lag_ms: 1500, ..SimulationTimings::default() },
        GenesysSimulationSpeed::Quick => SimulationTimings { asynchronous_lag_ms: 400, ..SimulationTimings::quick() },
    };
    let [first, two] = GenesysSite::BOTH;
    SqlServerSimulationBuilder::new()
        .options(options)
        .instance(&first.instance(), &address(first), PASSWORD)
        .instance(&two.instance(), &address(two), PASSWORD)
        .group(AvailabilityGroupSpec {
            name: GROUP.to_owned(),
            cluster: AvailabilityGroupClusterType::Wsfc,
            databases: DATABASES.map(str::to_owned).to_vec(),
            replicas: vec![
                AvailabilityReplicaSpec::asynchronous(&first.instance()),
                AvailabilityReplicaSpec::asynchronous(&two.instance()),
            ],
            listener: None,
            required_synchronized: 0,
        })
}

fn service(name: &str, component: GenesysComponent) -> SimulatedServiceDefinition {
    let component = GenesysComponent { port: ports::actual(component.port), ..component };
    SimulatedServiceDefinition { name: name.to_owned(), work: SimulatedServiceKind::Genesys(component) }
}

fn socket_address(fleet: &SimulatedMachineFleet, site: GenesysSite, machine: u8, port: u16) -> SocketAddr {
    fleet.network().at(site.host(machine), port)
}

fn databases(fleet: &SimulatedMachineFleet, site: GenesysSite) -> RequiredWritableDatabases {
    RequiredWritableDatabases {
        instance: socket_address(fleet, site, 1, sqlserver::PORT),
        names: vec![DATABASES[0].to_owned()],
        user: "sa".to_owned(),
        password: PASSWORD.to_owned(),
    }
}

fn conf_machine_services(fleet: &SimulatedMachineFleet, site: GenesysSite) -> Vec<SimulatedServiceDefinition> {
    let config_servers = vec![
        UpstreamServerAddress::At(socket_address(fleet, site, 2, CONFIG_PORT)),
        UpstreamServerAddress::At(socket_address(fleet, site, 3, CONFIG_PORT)),
    ];
    vec![
        service(
            CONFIG,
            GenesysComponent {
                port: CONFIG_PORT,
                databases: Some(databases(fleet, site)),
                ..GenesysComponent::default()
            },
        ),
        service(
            SCS,
            GenesysComponent { port: SCS_PORT, follows: config_servers.clone(), ..GenesysComponent::default() },
        ),
        service(
            MESSAGE,
            GenesysComponent { port: MESSAGE_PORT, follows: config_servers, ..GenesysComponent::default() },
        ),
    ]
}

fn backup_machine_services(
    fleet: &SimulatedMachineFleet,
    site: GenesysSite,
    names: &SimulatedDns,
) -> Vec<SimulatedServiceDefinition> {
    let config = GenesysComponent {
        port: CONFIG_PORT,
        databases: Some(databases(fleet, site)),
        backup_of: Some(socket_address(fleet, site, 2, CONFIG_PORT)),
        ..GenesysComponent::default()
    };
    vec![service(CONFIG_BACKUP, config), proxy(names)]
}

fn proxy(names: &SimulatedDns) -> SimulatedServiceDefinition {
    let follows = vec![names.server(CONFIG_NAME, CONFIG_PORT), names.server(CONFIG_BACKUP_NAME, CONFIG_PORT)];
    service(PROXY, GenesysComponent { port: PROXY_PORT, follows, ..GenesysComponent::default() })
}

fn apps_machine_services(
    fleet: &SimulatedMachineFleet,
    site: GenesysSite,
    names: &SimulatedDns,
) -> Vec<SimulatedServiceDefinition> {
    let messages =
        GenesysSite::BOTH.map(|site| UpstreamServerAddress::At(socket_address(fleet, site, 2, MESSAGE_PORT))).to_vec();
    let proxies =
        [4, 3].map(|machine| UpstreamServerAddress::At(socket_address(fleet, site, machine, PROXY_PORT))).to_vec();
    let mut services = vec![
        service(SITE_SCS, GenesysComponent { port: SITE_SCS_PORT, follows: messages, ..GenesysComponent::default() }),
        proxy(names),
    ];
    for (name, port) in COMPONENTS {
        services
            .push(service(name, GenesysComponent { port, follows: proxies.clone(), ..GenesysComponent::default() }));
    }
    services
}

/// Installs the shipped `proxy-connected` script.
fn copy_script(machine: &SimulatedMachine) -> Result<()> {
    use std::os::unix::fs::PermissionsExt as _;
    let path = machine.path("/bin/proxy-connected");
    fs::write(&path, include_str!("../../../../../deploy/products/genesys-framework/proxy-connected"))
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .with_context(|| format!("write {}", path.display()))
}
