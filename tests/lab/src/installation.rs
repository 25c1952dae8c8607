//! Baton, installed on the simulated Horizon DaaS: an agent on every appliance, its groups applied, and clients that
//! write.
//!
//! The shipped sample files are used as a customer would use them: only names and addresses are filled in.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use crate::{
    cluster::{AgentSetting, Binaries, Cluster},
    horizon::{Appliance, Database, Network, Options, Organization, Side, World, appliance::Service, application},
    ledger::{Ledger, Target, Writer, writer},
    packages::Programs,
};

/// The shipped runbooks and sample groups.
const SHIPPED: &[(&str, &str)] = &[
    ("enable-writes.yaml", include_str!("../../../deploy/runbooks/horizon-daas/enable-writes.yaml")),
    ("promote-provider.yaml", include_str!("../../../deploy/runbooks/horizon-daas/promote-provider.yaml")),
    ("promote-tenant.yaml", include_str!("../../../deploy/runbooks/horizon-daas/promote-tenant.yaml")),
    ("rejoin.yaml", include_str!("../../../deploy/runbooks/horizon-daas/rejoin.yaml")),
    ("switchover.yaml", include_str!("../../../deploy/runbooks/horizon-daas/switchover.yaml")),
];

/// The shipped provider group. The lab's groups take their samples and components from it.
const SHIPPED_GROUP: &str = include_str!("../../../deploy/runbooks/horizon-daas/group-provider.yaml");

/// The shipped program that runs `av-setup` once for each failover.
const AV_SETUP_ONCE: &str = include_str!("../../../deploy/runbooks/horizon-daas/av-setup-once");

/// How long the agents may take to connect.
const AGENTS_WITHIN: Duration = Duration::from_secs(60);
/// How long a planned move may take, with the checks before it.
const MOVED_WITHIN: Duration = Duration::from_secs(600);
/// The pause between two looks at dtService during a planned move.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The simulated product with Baton installed.
pub struct Installation {
    // This is dropped first, so that the programs that Baton started end before the product.
    pub cluster: Cluster,
    pub world: World,
    pub ledger: Ledger,
    files: PathBuf,
}

/// The appliances to build, which determine the groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Size {
    /// Whether there is a tenant besides the provider.
    pub tenant: bool,
    /// Thousands of rows in the large tables.
    pub thousands: u32,
}

impl Installation {
    /// Builds the appliances in `directory`, then installs Baton in them, and returns when all agents are connected.
    pub async fn build(
        directory: &Path,
        programs: Programs,
        helper: PathBuf,
        binaries: Binaries,
        size: Size,
        mut say: impl FnMut(&str),
    ) -> Result<Self> {
        let network = Network::claim_any()?;
        let range = network.address(1).octets();
        let options = Options {
            tenant: size.tenant,
            thousands: size.thousands,
            ..Options::new(directory.join("world"), network, programs, helper)
        };
        say("building the appliances: PostgreSQL, Slony-I, services");
        let world = World::build(options).await?;
        say("starting three coordinators");
        let mut cluster = Cluster::start(world.registry(), &directory.join("baton"), [range[1], range[2]], binaries)?;
        say("starting an agent on each appliance");
        let appliances = world.appliances().to_vec();
        for appliance in &appliances {
            init_scripts(appliance)?;
            install_av_setup_once(appliance)?;
            cluster.add_agent(world.registry(), &appliance.name, &setting(&world, appliance))?;
        }
        let ledger = Ledger::open(&directory.join("ledger.jsonl"))?;
        let installation = Self { cluster, world, ledger, files: directory.join("files") };
        installation.write_files()?;
        for appliance in &appliances {
            installation.set_primary(appliance.organization, Side::A)?;
        }
        let names: Vec<&str> = appliances.iter().map(|appliance| appliance.name.as_str()).collect();
        installation.cluster.wait_for_agents(&names, AGENTS_WITHIN)?;
        say("applying the groups");
        for organization in installation.organizations() {
            let path = installation.group_file(organization);
            installation.cluster.json(&["apply", &path.display().to_string(), "--reason", "the lab's first day"])?;
        }
        Ok(installation)
    }

    /// The organisations of this lab.
    pub fn organizations(&self) -> Vec<Organization> {
        let mut organizations: Vec<Organization> =
            self.world.appliances().iter().map(|appliance| appliance.organization).collect();
        organizations.dedup();
        organizations
    }

    /// The applied group file. Its runbooks are in the same directory.
    pub fn group_file(&self, organization: Organization) -> PathBuf {
        self.files.join(match organization {
            Organization::Provider => "group-provider.yaml",
            Organization::Tenant => "group-tenant.yaml",
        })
    }

    fn write_files(&self) -> Result<()> {
        fs::create_dir_all(&self.files)?;
        for (name, text) in SHIPPED {
            fs::write(self.files.join(name), text)?;
        }
        for organization in self.organizations() {
            fs::write(self.group_file(organization), self.group_text(organization))?;
        }
        Ok(())
    }

    /// The sample group with this lab's names and addresses.
    fn group_text(&self, organization: Organization) -> String {
        let (group, databases, av, promote) = match organization {
            Organization::Provider => ("desktone-provider", "[fdb]", "fdb", "promote-provider.yaml"),
            Organization::Tenant => ("desktone-org1001", "[fdb, edb, avdb]", "avdb", "promote-tenant.yaml"),
        };
        // The provider's group goes on by itself after a crash. The tenant's has only the vendor's program, like most
        // installations. The provider's also checks a console's page, which redirects.
        let own_vars = match organization {
            Organization::Provider => {
                "  av_setup: /usr/local/lib/baton/av-setup-once\n  av_setup_done: /var/lib/baton/av-setup.done\n  \
                 pages: { dtService: { scheme: http, port: 8080, path: /console, status: 302 } }\n"
            }
            Organization::Tenant => "  provider_hosts: [sp-a, sp-b]\n",
        };
        let of = |side| self.world.appliance(organization, side);
        let (a, b) = (of(Side::A), of(Side::B));
        let mut hosts = String::new();
        for appliance in [a, b] {
            hosts += &format!(
                "  {}:\n    address: {}\n    vars:\n      root: {:?}\n      only: {:?}\n      slon_scripts:\n",
                appliance.name,
                appliance.address,
                appliance.root,
                appliance.root.display().to_string() + "/",
            );
            for database in appliance.databases() {
                hosts += &format!("        {}: {:?}\n", database.name(), appliance.slon_script(*database));
            }
            hosts += &format!("      watchdog_scripts: {{ slon_watchdog: {:?} }}\n", appliance.watchdog_script());
        }
        let mut roles = String::new();
        if organization == Organization::Tenant {
            let provider = |side| self.world.appliance(Organization::Provider, side);
            let (one, two) = (provider(Side::A), provider(Side::B));
            roles = format!("roles:\n  provider: [{}, {}]\n", one.name, two.name);
            for appliance in [one, two] {
                hosts += &format!("  {}: {{ address: {} }}\n", appliance.name, appliance.address);
            }
        }
        let port = a.database_port;
        let ports: Vec<String> =
            Service::ALL.iter().map(|service| format!("{}: {}", service.name(), service.port())).collect();
        let connection = format!(
            "{{ host: \"${{host.address}}\", port: {port}, database: fdb, user: slony, password: \"${{secret('slony')}}\" }}"
        );
        let monitoring = monitoring();
        format!(
            "group: {group}\ndescription: appliances of the lab\nproduct: horizon-daas\nprimary: a\nmembers:\n  \
             a: {{ site: dc1, hosts: {{ appliance: {} }} }}\n  b: {{ site: dc1, hosts: {{ appliance: {} }} }}\n{roles}hosts:\n{hosts}vars:\n  \
             databases: {databases}\n  av_database: {av}\n  port: {port}\n  watchdogs: [slon_watchdog]\n{own_vars}  \
             ports: {{ {} }}\nconnections:\n  fdb: {connection}\n  provider: {connection}\n{monitoring}\
             runbooks:\n  failover: enable-writes.yaml\n  promote: {promote}\n  rejoin: rejoin.yaml\n  switchover: switchover.yaml\n\
             automatic: {{ manual_only: \"the vendor's procedure is a person's decision\" }}\n",
            a.name,
            b.name,
            ports.join(", ")
        )
    }

    /// The group's name.
    pub fn group(&self, organization: Organization) -> &'static str {
        match organization {
            Organization::Provider => "desktone-provider",
            Organization::Tenant => "desktone-org1001",
        }
    }

    /// Starts a client for each replicated database. It writes to the appliance that it was told is primary.
    pub fn start_writers(&self) -> BTreeMap<String, Writer> {
        let mut writers = BTreeMap::new();
        for pair in self.world.pairs() {
            let place = place(pair.origin.organization, pair.database);
            let endpoint = self.world.application(pair.origin, pair.database);
            let target = Target {
                writer: place.replace('/', "-"),
                place: place.clone(),
                primary: writer::in_file(&self.primary_file(pair.origin.organization), endpoint),
                pause: Duration::from_millis(20),
            };
            writers.insert(place, Writer::start(&self.ledger, target));
        }
        writers
    }

    fn primary_file(&self, organization: Organization) -> PathBuf {
        self.files.join(format!("primary-{}", self.group(organization)))
    }

    /// Tells the clients where to write, like a load balancer.
    pub fn set_primary(&self, organization: Organization, side: Side) -> Result<()> {
        let address = self.world.appliance(organization, side).server().to_string();
        fs::write(self.primary_file(organization), address).context("tell the clients where the primary is")
    }

    /// Tells the clients that there is no primary at the moment.
    pub fn no_primary(&self, organization: Organization) -> Result<()> {
        fs::write(self.primary_file(organization), "").context("tell the clients that there is no primary")
    }

    /// Sends the clients where dtService is, during a planned move to `side`: they write until it has stopped on the old
    /// primary, and again as soon as it answers on the new one.
    pub fn follow_services(&self, organization: Organization, side: Side) -> JoinHandle<Result<()>> {
        let other = if side == Side::A { Side::B } else { Side::A };
        let (old, new) = (self.world.appliance(organization, other), self.world.appliance(organization, side));
        let runs = old.path(&format!("/run/{}.pid", Service::DtService.name()));
        let (page, server) = (new.health(Service::DtService), new.server().to_string());
        let told = self.primary_file(organization);
        tokio::spawn(async move {
            let followed = async {
                while runs.exists() {
                    sleep(LOOK_EVERY).await;
                }
                fs::write(&told, "").context("tell the clients that there is no primary")?;
                // Before the move it writes to the old primary's server, and its page says so.
                while !matches!(application::ask(page).await, Ok((200, body)) if body.contains(&server)) {
                    sleep(LOOK_EVERY).await;
                }
                fs::write(&told, &server).context("tell the clients where the primary is")
            };
            timeout(MOVED_WITHIN, followed).await.context("dtService did not move")?
        })
    }

    /// The present content of the files that the procedures edit.
    pub fn properties(&self) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
        let mut files = BTreeMap::new();
        for appliance in self.world.appliances() {
            let paths = appliance.databases().iter().map(|database| appliance.properties(*database));
            for path in paths.chain([appliance.application_properties()]) {
                files.insert(path.clone(), fs::read(&path)?);
            }
        }
        Ok(files)
    }
}

/// The samples and components of the shipped groups, with a shorter sample interval.
fn monitoring() -> String {
    let position = |key| SHIPPED_GROUP.find(key).expect("the shipped group has this key") + 1;
    SHIPPED_GROUP[position("\nsamples:")..position("\nrunbooks:")].replacen("every: 10s", "every: 2s", 1)
}

/// The name of a replicated database in the ledger.
pub fn place(organization: Organization, database: Database) -> String {
    let group = match organization {
        Organization::Provider => "sp",
        Organization::Tenant => "ta",
    };
    format!("{group}/{}", database.name())
}

/// Writes the scripts in the appliance's `/etc/init.d`, which `service NAME VERB` runs.
fn init_scripts(appliance: &Appliance) -> Result<()> {
    let folder = appliance.path("/etc/init.d");
    fs::create_dir_all(&folder)?;
    for service in Service::ALL {
        let path = folder.join(service.name());
        let command = appliance.service_command();
        fs::write(&path, format!("#!/bin/sh\nexec '{}' {} \"$@\"\n", command.display(), service.name()))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Installs the program as the product's page describes it, with the appliance's own paths.
fn install_av_setup_once(appliance: &Appliance) -> Result<()> {
    let path = appliance.path("/usr/local/lib/baton/av-setup-once");
    let text = AV_SETUP_ONCE.replace("=/", &format!("={}/", appliance.root.display()));
    fs::create_dir_all(path.parent().context("a folder")?)?;
    fs::write(&path, text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(())
}

/// What an appliance's administrator allows: its own files, services, scripts and databases.
fn setting(world: &World, appliance: &Appliance) -> AgentSetting {
    let root = appliance.root.display();
    let policy = format!(
        "services = [\"dtService\", \"av-manager\", \"diagnose\"]\n\
         paths = [\"{root}/**\"]\n\
         programs = [\"{root}/usr/local/desktone/scripts/*\", \"{root}/usr/local/desktone/scripts/slon_watchdog\", \"{root}/usr/local/lib/baton/av-setup-once\", \"{root}/etc/init.d/*\", \"/bin/grep\", \"/usr/bin/grep\", \"/usr/bin/slon\", \"/usr/bin/slonik\"]\n\
         databases = [\"fdb\", \"edb\", \"avdb\"]\n\
         secrets = [\"slony\", \"database\"]\n"
    );
    AgentSetting {
        policy,
        secrets: BTreeMap::from([
            ("slony".to_owned(), world.slony_password().to_owned()),
            ("database".to_owned(), world.database_password().to_owned()),
        ]),
        machine: Some(appliance.name.clone()),
        init_scripts: Some(appliance.path("/etc/init.d")),
        tables: String::new(),
    }
}
