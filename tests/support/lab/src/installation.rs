//! Installs Baton on the simulated Horizon DaaS. Starts an agent on every appliance (a Horizon virtual machine),
//! applies the configuration of the failover groups, and runs test clients that write to the databases.
//!
//! The group files use the built-in product `horizon-daas@1`, as a customer's would.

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
    cluster::{BatonBinaries, TestAgentConfig, TestBatonCluster},
    group_file::LabGroupFile,
    horizon::{
        ApplianceDatabase, HorizonAppliance, HorizonBuildOptions, HorizonOrganization, LoopbackAddressRange,
        PositionInAppliancePair, SimulatedHorizon, appliance::ApplianceService, application,
    },
    ledger::{CommitLedger, LedgerWriter, LedgerWriterConfig, writer},
    packages::DatabaseBinaries,
    shell,
};

/// A script that ships with Baton. It wraps the vendor's `av-setup` script, so that `av-setup` runs only once per
/// failover.
const AV_SETUP_ONCE: &str = include_str!("../../../../deploy/products/horizon-daas/av-setup-once");

const AGENT_CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a switchover, including its prechecks.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(600);
/// How often dtService is polled during a switchover.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A simulated Horizon DaaS environment with Baton installed.
pub struct HorizonInstallation {
    // This field is declared first so that it is dropped first. Processes started by Baton must exit before the
    // simulated Horizon environment is torn down.
    pub cluster: TestBatonCluster,
    pub world: SimulatedHorizon,
    pub ledger: CommitLedger,
    files: PathBuf,
}

/// The size of the simulated Horizon environment: whether it has a tenant, and how much data its databases hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HorizonEnvironmentSize {
    /// Whether there is a tenant besides the provider.
    pub tenant: bool,
    /// Thousands of rows in the large tables.
    pub thousands: u32,
}

impl HorizonInstallation {
    /// Builds the appliances in `directory`, then installs Baton in them, and returns when all agents are connected.
    pub async fn build(
        directory: &Path,
        programs: DatabaseBinaries,
        helper: PathBuf,
        binaries: BatonBinaries,
        size: HorizonEnvironmentSize,
        mut report_progress: impl FnMut(&str),
    ) -> Result<Self> {
        let network = LoopbackAddressRange::claim_any()?;
        let range = network.address(1).octets();
        let program_directory = programs.postgres.clone();
        let options = HorizonBuildOptions {
            tenant: size.tenant,
            thousands: size.thousands,
            ..HorizonBuildOptions::new(directory.join("world"), network, programs, helper)
        };
        report_progress("building the appliances: PostgreSQL, Slony-I, services");
        let world = SimulatedHorizon::build(options).await?;
        report_progress("starting three coordinators");
        let mut cluster =
            TestBatonCluster::start(world.registry(), &directory.join("baton"), [range[1], range[2]], binaries)?;
        cluster.add_to_agent_path(&program_directory);
        report_progress("starting an agent on each appliance");
        let appliances = world.appliances().to_vec();
        for appliance in &appliances {
            init_scripts(appliance)?;
            install_av_setup_once(appliance)?;
            cluster.add_agent(world.registry(), &appliance.name, &agent_config(&world, appliance))?;
        }
        let ledger = CommitLedger::open(&directory.join("ledger.jsonl"))?;
        let installation = Self { cluster, world, ledger, files: directory.join("files") };
        for organization in installation.organizations() {
            installation.group_file(organization).write(&installation.group_text(organization))?;
        }
        for appliance in &appliances {
            installation.set_primary(appliance.organization, PositionInAppliancePair::A)?;
        }
        let names: Vec<&str> = appliances.iter().map(|appliance| appliance.name.as_str()).collect();
        installation.cluster.wait_for_agents(&names, AGENT_CONNECT_TIMEOUT)?;
        report_progress("applying the groups, which use horizon-daas@1");
        for organization in installation.organizations() {
            installation.group_file(organization).apply(&installation.cluster, "initial lab setup")?;
        }
        Ok(installation)
    }

    /// Returns the Horizon organisations in this environment: the service provider and, if present, the tenant.
    pub fn organizations(&self) -> Vec<HorizonOrganization> {
        let mut organizations: Vec<HorizonOrganization> =
            self.world.appliances().iter().map(|appliance| appliance.organization).collect();
        organizations.dedup();
        organizations
    }

    /// Returns the file of an organisation's group.
    pub fn group_file(&self, organization: HorizonOrganization) -> LabGroupFile {
        LabGroupFile::new(self.files.join(format!("{}.yaml", self.group(organization))))
    }

    fn group_text(&self, organization: HorizonOrganization) -> String {
        let pair = |organization| {
            [PositionInAppliancePair::A, PositionInAppliancePair::B]
                .map(|side| self.world.appliance(organization, side))
        };
        let [a, b] = pair(organization);
        let mut hosts = host_entry(a) + &host_entry(b);
        // Configure the two groups differently, to test both ways of calling the vendor's `av-setup` script. The
        // service provider's group uses the wrapper `av-setup-once`, which lets a runbook resume automatically after a
        // crash. The tenant's group calls `av-setup` directly, like most installations.
        //
        // The service provider's group also has a health check whose URL responds with a redirect.
        let (roles, own_vars) = match organization {
            HorizonOrganization::Provider => (
                String::new(),
                format!(
                    "kind: provider
  av_setup: /usr/local/lib/baton/av-setup-once
  av_setup_done: /var/lib/baton/av-setup.done
  pages: {{ dtService: {{ scheme: http, port: {}, path: /console, status: 302 }} }}",
                    ApplianceService::DtService.port()
                ),
            ),
            HorizonOrganization::Tenant => {
                let provider = pair(HorizonOrganization::Provider);
                hosts.extend(provider.map(|host| format!("\n  {}: {{ address: {} }}", host.name, host.address)));
                (format!("\nroles: {{ provider: {:?} }}", provider.map(|host| &host.name)), "kind: tenant".to_owned())
            }
        };
        let ports = ApplianceService::ALL.map(|service| format!("{}: {}", service.name(), service.port()));
        format!(
            "group: {group}
description: appliances of the lab
use: horizon-daas@1
primary: a
members:
  a: {{ site: dc1, hosts: {{ appliance: {a} }} }}
  b: {{ site: dc1, hosts: {{ appliance: {b} }} }}{roles}
hosts:{hosts}
vars:
  {own_vars}
  port: {port}
  watchdogs: [slon_watchdog]
  ports: {{ {ports} }}
samples: {{ replication: {{ every: 2s }} }}
",
            group = self.group(organization),
            a = a.name,
            b = b.name,
            port = a.database_port,
            ports = ports.join(", "),
        )
    }

    /// Returns the name of the Baton group that manages an organisation's appliances.
    pub fn group(&self, organization: HorizonOrganization) -> &'static str {
        match organization {
            HorizonOrganization::Provider => "desktone-provider",
            HorizonOrganization::Tenant => "desktone-org1001",
        }
    }

    /// Starts a client for each replicated database. Each writes to the appliance selected with `set_primary`.
    pub fn start_writers(&self) -> BTreeMap<String, LedgerWriter> {
        let mut writers = BTreeMap::new();
        for pair in self.world.pairs() {
            let place = ledger_database_name(pair.origin.organization, pair.database);
            let endpoint = self.world.application(pair.origin, pair.database);
            let target = LedgerWriterConfig {
                writer: place.replace('/', "-"),
                place: place.clone(),
                primary: writer::in_file(&self.primary_file(pair.origin.organization), endpoint),
                pause: Duration::from_millis(20),
            };
            writers.insert(place, LedgerWriter::start(&self.ledger, target));
        }
        writers
    }

    fn primary_file(&self, organization: HorizonOrganization) -> PathBuf {
        self.files.join(format!("primary-{}", self.group(organization)))
    }

    /// Points the clients to an appliance, like a load balancer.
    pub fn set_primary(&self, organization: HorizonOrganization, side: PositionInAppliancePair) -> Result<()> {
        let address = self.world.appliance(organization, side).server().to_string();
        fs::write(self.primary_file(organization), address)
            .context("cannot write the primary's address for the clients")
    }

    /// Pauses the clients while there is no primary.
    pub fn clear_primary(&self, organization: HorizonOrganization) -> Result<()> {
        fs::write(self.primary_file(organization), "").context("cannot clear the primary's address for the clients")
    }

    /// Spawns a task that moves the test clients to the new primary, `side`, during a switchover. The task pauses the
    /// clients when Horizon's main service, `dtService`, stops on the old primary. It resumes them when `dtService`
    /// responds on the new primary.
    pub fn follow_services(
        &self,
        organization: HorizonOrganization,
        side: PositionInAppliancePair,
    ) -> JoinHandle<Result<()>> {
        let other =
            if side == PositionInAppliancePair::A { PositionInAppliancePair::B } else { PositionInAppliancePair::A };
        let (old, new) = (self.world.appliance(organization, other), self.world.appliance(organization, side));
        let pid_file = old.path(&format!("/run/{}.pid", ApplianceService::DtService.name()));
        let (health_address, server) = (new.health(ApplianceService::DtService), new.server().to_string());
        let primary_file = self.primary_file(organization);
        tokio::spawn(async move {
            let followed = async {
                while pid_file.exists() {
                    sleep(POLL_INTERVAL).await;
                }
                fs::write(&primary_file, "").context("cannot clear the primary's address for the clients")?;
                // Wait until the health response names the new primary's database server. Before the switchover, it
                // still names the old one.
                while !matches!(application::get_health(health_address).await, Ok((200, body)) if body.contains(&server))
                {
                    sleep(POLL_INTERVAL).await;
                }
                fs::write(&primary_file, &server).context("cannot write the primary's address for the clients")
            };
            timeout(SWITCHOVER_TIMEOUT, followed)
                .await
                .context("timed out waiting for dtService to move to the new primary")?
        })
    }

    /// Reads the current contents of the files that the runbooks edit.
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

/// Returns an appliance's entry under `hosts`. The appliances share a machine, so each has its own root directory.
fn host_entry(appliance: &HorizonAppliance) -> String {
    let script = |database: &ApplianceDatabase| format!("{}: {:?}", database.name(), appliance.slon_script(*database));
    format!(
        r#"
  {name}:
    address: {address}
    vars:
      root: "{root}"
      only: "{root}/"
      slon_scripts: {{ {scripts} }}
      watchdog_scripts: {{ slon_watchdog: {watchdog:?} }}"#,
        name = appliance.name,
        address = appliance.address,
        root = appliance.root.display(),
        scripts = appliance.databases().iter().map(script).collect::<Vec<_>>().join(", "),
        watchdog = appliance.watchdog_script(),
    )
}

/// Returns the name under which the test clients record their commits to a database, such as `sp/fdb`.
pub fn ledger_database_name(organization: HorizonOrganization, database: ApplianceDatabase) -> String {
    let group = match organization {
        HorizonOrganization::Provider => "sp",
        HorizonOrganization::Tenant => "ta",
    };
    format!("{group}/{}", database.name())
}

/// Writes the scripts in the appliance's `/etc/init.d`, which `service NAME VERB` runs.
fn init_scripts(appliance: &HorizonAppliance) -> Result<()> {
    let directory = appliance.path("/etc/init.d");
    fs::create_dir_all(&directory)?;
    for service in ApplianceService::ALL {
        let path = directory.join(service.name());
        let command = appliance.service_command();
        fs::write(&path, format!("#!/bin/sh\nexec '{}' {} \"$@\"\n", command.display(), service.name()))?;
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Installs the `av-setup-once` script as Baton's Horizon DaaS documentation describes, with the appliance's own paths.
fn install_av_setup_once(appliance: &HorizonAppliance) -> Result<()> {
    let path = appliance.path("/usr/local/lib/baton/av-setup-once");
    let text = AV_SETUP_ONCE.replace("=/", &format!("={}/", shell::quote(&appliance.root)));
    fs::create_dir_all(path.parent().context("the script path has no parent directory")?)?;
    fs::write(&path, text)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755))?;
    Ok(())
}

/// Builds an appliance's agent configuration, whose policy allows its own files, services, scripts and databases.
fn agent_config(world: &SimulatedHorizon, appliance: &HorizonAppliance) -> TestAgentConfig {
    let root = appliance.root.display();
    let policy = format!(
        "services = [\"dtService\", \"av-manager\", \"diagnose\"]\n\
         paths = [\"{root}/**\"]\n\
         programs = [\"{root}/usr/local/desktone/scripts/*\", \"{root}/usr/local/desktone/scripts/slon_watchdog\", \"{root}/usr/local/lib/baton/av-setup-once\", \"{root}/etc/init.d/*\", \"/bin/grep\", \"/usr/bin/grep\", \"/**/slon\", \"/**/slonik\"]\n\
         databases = [\"fdb\", \"edb\", \"avdb\"]\n\
         secrets = [\"slony\", \"database\"]\n"
    );
    TestAgentConfig {
        policy,
        secrets: BTreeMap::from([
            ("slony".to_owned(), world.slony_password().to_owned()),
            ("database".to_owned(), world.database_password().to_owned()),
        ]),
        machine: Some(appliance.name.clone()),
        init_scripts: Some(appliance.path("/etc/init.d")),
        extra_tables: String::new(),
    }
}
