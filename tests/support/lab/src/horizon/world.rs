//! The simulated Horizon DaaS environment: builds the appliances, owns their processes, and tears them down.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use baton_test_kit::postgresql::PostgresOsUser;
use futures::future::try_join_all;
use rand::RngExt;

use super::{
    ApplianceDatabase, HorizonAppliance, HorizonOrganization, LoopbackAddressRange, PositionInAppliancePair,
    PostgresEndpoint, TestEnvironmentError,
    appliance::{ApplianceService, ServiceEventLogEntry, read_effects},
    application,
    layout::{self, ApplianceTemplateValues},
    postgres::TestPostgresServer,
    power::ApplianceBootOptions,
    replication::{self, ReplicatedRelations, SlonSyncIntervals, SlonikRunner, SlonyReplicationPair},
    schema, verification,
};
use crate::{
    packages::DatabaseBinaries,
    processes::{CleanupProcess, ProcessInfo, TestProcessRegistry},
};

/// Options for building the Horizon appliances.
#[derive(Debug)]
pub struct HorizonBuildOptions {
    /// The root directory. If the lab runs as root, the servers' OS user must be able to enter it.
    pub directory: PathBuf,
    pub network: LoopbackAddressRange,
    /// The PostgreSQL and Slony binaries.
    pub programs: DatabaseBinaries,
    /// The path of the `baton-lab` binary. Its hidden subcommands implement the simulated services, and the cleanup
    /// process that kills leftover processes if the test dies.
    pub helper: PathBuf,
    /// Whether there is a tenant besides the service provider.
    pub tenant: bool,
    /// The processes to start on each appliance, in addition to its PostgreSQL server and Slony daemons.
    pub boot: ApplianceBootOptions,
    pub tuning: SlonSyncIntervals,
    /// The size of each database's large tables, in thousands of rows. Ten gives about 5 MB per database.
    pub thousands: u32,
}

impl HorizonBuildOptions {
    /// Creates default options that resemble a real installation. It has a tenant, running services, and Slony daemons
    /// with watchdogs and the recommended sync intervals.
    pub fn new(directory: PathBuf, network: LoopbackAddressRange, programs: DatabaseBinaries, helper: PathBuf) -> Self {
        let (tenant, boot, tuning) = (true, ApplianceBootOptions::EVERYTHING, SlonSyncIntervals::TUNED);
        Self { directory, network, programs, helper, tenant, boot, tuning, thousands: 10 }
    }
}

/// The duration of each build phase.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuildPhaseTimings(pub Vec<(&'static str, Duration)>);

/// Two or four replicating Horizon appliances. Dropping this kills their processes.
#[derive(Debug)]
pub struct SimulatedHorizon {
    options: HorizonBuildOptions,
    appliances: Vec<HorizonAppliance>,
    user: PostgresOsUser,
    slonik: SlonikRunner,
    passwords: DatabasePasswords,
    timings: BuildPhaseTimings,
    // Dropping this registry kills all processes of the test environment. It is declared before `_keeper`, the fallback
    // cleanup process, so that `_keeper` finds nothing left to kill.
    registry: TestProcessRegistry,
    _keeper: CleanupProcess,
}

#[derive(Clone)]
struct DatabasePasswords {
    superuser: String,
    slony: String,
    desktone: String,
}

impl std::fmt::Debug for DatabasePasswords {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Passwords")
    }
}

fn random_password() -> String {
    (0..4).map(|_| format!("{:08x}", rand::rng().random::<u32>())).collect()
}

impl SimulatedHorizon {
    /// Builds the simulated Horizon environment, and returns once replication of every database is verified. First
    /// kills any processes that a crashed earlier test left running in the same directory.
    pub async fn build(options: HorizonBuildOptions) -> Result<Self, TestEnvironmentError> {
        let mut clock = BuildPhaseStopwatch::start();
        layout::create_directory(&options.directory)?;
        let user = PostgresOsUser::detect().map_err(TestEnvironmentError::Postgres)?;
        let (registry, swept) = TestProcessRegistry::create(&options.directory)?;
        if swept > 0 {
            tracing::warn!(swept, directory = %options.directory.display(), "killed processes left by a crashed lab");
        }
        let keeper = CleanupProcess::start(&options.helper, &registry)?;
        let appliances = appliances(&options);
        let passwords =
            DatabasePasswords { superuser: random_password(), slony: random_password(), desktone: random_password() };
        let slonik = SlonikRunner { program: options.programs.slonik.clone(), pgpass: appliances[0].pgpass() };
        let timings = BuildPhaseTimings::default();
        let mut world = Self { options, appliances, user, slonik, passwords, timings, registry, _keeper: keeper };
        world.write_roots()?;
        clock.lap("files");
        let servers: Vec<TestPostgresServer> =
            world.appliances.iter().map(|appliance| world.server(appliance)).collect();
        TestPostgresServer::initialize(&servers, &world.passwords.superuser).map_err(TestEnvironmentError::Postgres)?;
        for appliance in &world.appliances {
            world.registry.add_data(&appliance.data())?;
        }
        try_join_all(servers.iter().map(TestPostgresServer::start)).await?;
        clock.lap("servers");
        try_join_all(world.appliances.iter().map(|appliance| world.fill(appliance))).await?;
        clock.lap("databases");
        let pairs = world.pairs();
        try_join_all(pairs.iter().map(|pair| world.initialize_replication(pair))).await?;
        clock.lap("slony cluster");
        try_join_all(world.appliances.iter().map(|appliance| world.start_slons(appliance))).await?;
        try_join_all(pairs.iter().map(|pair| world.subscribe(pair))).await?;
        clock.lap("subscriptions");
        try_join_all(world.appliances.iter().map(|appliance| world.start_watchdog_and_services(appliance))).await?;
        clock.lap("services");
        try_join_all(pairs.iter().map(|pair| world.verify(pair.origin, pair.subscriber, pair.database))).await?;
        clock.lap("verification");
        world.timings = clock.laps;
        Ok(world)
    }

    /// Returns the duration of each build phase.
    pub fn timings(&self) -> &BuildPhaseTimings {
        &self.timings
    }

    /// Returns all appliances: the service provider's (`sp-a`, `sp-b`), then the tenant's (`ta-a`, `ta-b`).
    pub fn appliances(&self) -> &[HorizonAppliance] {
        &self.appliances
    }

    /// Returns one of an organisation's two appliances. Panics if a tenant appliance is requested and there is no
    /// tenant.
    pub fn appliance(&self, organization: HorizonOrganization, side: PositionInAppliancePair) -> &HorizonAppliance {
        let wanted = |appliance: &&HorizonAppliance| appliance.organization == organization && appliance.side == side;
        self.appliances.iter().find(wanted).expect("the environment has this organisation")
    }

    /// Returns the registry of the test environment's processes. To include another process in it, start that process
    /// with the environment variables [`crate::processes::WORLD_VARIABLE`] and
    /// [`crate::processes::APPLIANCE_VARIABLE`].
    pub fn registry(&self) -> &TestProcessRegistry {
        &self.registry
    }

    /// Returns the environment's root directory.
    pub fn directory(&self) -> &Path {
        &self.options.directory
    }

    /// Returns the password of the application's database role `desktone`. The vendor's procedure calls it
    /// `DB_PASSWORD`.
    pub fn database_password(&self) -> &str {
        &self.passwords.desktone
    }

    /// The password of the superuser `slony`, with which slonik and slon connect.
    pub fn slony_password(&self) -> &str {
        &self.passwords.slony
    }

    /// Returns the connection parameters of the superuser `postgres`, which tests use to inspect a database.
    pub fn superuser(&self, appliance: &HorizonAppliance, database: ApplianceDatabase) -> PostgresEndpoint {
        self.endpoint(appliance, database.name(), "postgres", &self.passwords.superuser)
    }

    /// Returns the connection parameters of the application role `desktone`, which test clients use to write.
    pub fn application(&self, appliance: &HorizonAppliance, database: ApplianceDatabase) -> PostgresEndpoint {
        self.endpoint(appliance, database.name(), "desktone", &self.passwords.desktone)
    }

    fn endpoint(&self, appliance: &HorizonAppliance, database: &str, user: &str, password: &str) -> PostgresEndpoint {
        PostgresEndpoint {
            address: appliance.server(),
            database: database.to_owned(),
            user: user.to_owned(),
            password: password.to_owned(),
        }
    }

    /// The database server of an appliance.
    pub fn server(&self, appliance: &HorizonAppliance) -> TestPostgresServer {
        TestPostgresServer::new(appliance, &self.options.programs, &self.user)
    }

    /// Returns the replicated databases in their initial configuration, with appliance A as the Slony origin.
    pub fn pairs(&self) -> Vec<SlonyReplicationPair<'_>> {
        let origins = self.appliances.iter().filter(|appliance| appliance.side == PositionInAppliancePair::A);
        origins
            .flat_map(|origin| {
                let subscriber = self.appliance(origin.organization, PositionInAppliancePair::B);
                origin.databases().iter().map(move |database| SlonyReplicationPair {
                    origin,
                    subscriber,
                    database: *database,
                })
            })
            .collect()
    }

    /// Creates a SYNC on the initial origin, and waits until the subscriber has applied it.
    pub async fn catch_up(&self, pair: &SlonyReplicationPair<'_>) -> Result<(), TestEnvironmentError> {
        self.slonik.run("catch up", &pair.catch_up(), Duration::from_secs(60)).await
    }

    /// Checks whether `origin` replicates a database to `subscriber` (see [`verification`]). Returns how long a test
    /// row took to arrive.
    pub async fn verify(
        &self,
        origin: &HorizonAppliance,
        subscriber: &HorizonAppliance,
        database: ApplianceDatabase,
    ) -> Result<Duration, TestEnvironmentError> {
        let (origin, subscriber) = (self.superuser(origin, database), self.superuser(subscriber, database));
        verification::verify_replication(&origin, &subscriber, Duration::from_secs(30)).await
    }

    /// Runs `service NAME VERB` on an appliance. The error includes the exit code and output.
    pub async fn service(
        &self,
        appliance: &HorizonAppliance,
        service: ApplianceService,
        verb: &str,
    ) -> Result<String, TestEnvironmentError> {
        replication::run_script(&appliance.service_command(), &[service.name(), verb]).await
    }

    /// Waits until a service's health endpoint returns HTTP 200. Returns the response body, which lists the databases
    /// that the service writes to.
    pub async fn wait_until_ready(
        &self,
        appliance: &HorizonAppliance,
        service: ApplianceService,
        within: Duration,
    ) -> Result<String, TestEnvironmentError> {
        let start = Instant::now();
        loop {
            let seen = match application::get_health(appliance.health(service)).await {
                Ok((200, body)) => return Ok(body),
                Ok((status, body)) => format!("{status} {body}"),
                Err(error) => error.to_string(),
            };
            if start.elapsed() > within {
                let what = format!("{} of {} is ready", service.name(), appliance.name);
                return Err(TestEnvironmentError::WaitTimeout { what, seconds: within.as_secs(), last_observed: seen });
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Starts an appliance's Slony daemons by running the appliance's start scripts.
    pub async fn start_slons(&self, appliance: &HorizonAppliance) -> Result<(), TestEnvironmentError> {
        let scripts = appliance.databases().iter().map(|database| appliance.slon_script(*database));
        try_join_all(scripts.map(|path| async move { replication::run_script(&path, &[]).await })).await.map(drop)
    }

    /// Returns the starts and stops of an appliance's services and Slony daemons, as logged on the appliance itself.
    pub fn effects(&self, appliance: &HorizonAppliance) -> Result<Vec<ServiceEventLogEntry>, TestEnvironmentError> {
        let path = appliance.effects();
        read_effects(&path).map_err(|source| TestEnvironmentError::File { verb: "read", path, source })
    }

    /// Runs a slonik script with the test environment's password file. Start the script with
    /// [`SlonyReplicationPair::preamble`].
    pub async fn slonik(&self, what: &str, script: &str, within: Duration) -> Result<(), TestEnvironmentError> {
        self.slonik.run(what, script, within).await
    }

    /// Lists all running processes of this test environment.
    pub fn running(&self) -> Result<Vec<ProcessInfo>, TestEnvironmentError> {
        Ok(self.registry.members()?)
    }

    /// Kills all processes and returns their number. Keeps the files.
    pub fn tear_down(self) -> Result<usize, TestEnvironmentError> {
        Ok(self.registry.sweep()?)
    }

    fn write_roots(&self) -> Result<(), TestEnvironmentError> {
        let options = self.options.tuning.options();
        let psql = self.options.programs.postgres_binary("psql");
        for appliance in &self.appliances {
            let setting = ApplianceTemplateValues {
                helper: &self.options.helper,
                slon: &self.options.programs.slon,
                psql: &psql,
                registry: self.registry.path(),
                mark: self.registry.mark(),
                slon_options: &options,
                database_password: &self.passwords.desktone,
                slony_password: &self.passwords.slony,
            };
            // Remove files left by an earlier run.
            match std::fs::remove_dir_all(&appliance.root) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(TestEnvironmentError::File {
                        verb: "remove",
                        path: appliance.root.clone(),
                        source: error,
                    });
                }
                _ => layout::write(appliance, &setting)?,
            }
        }
        Ok(())
    }

    async fn fill(&self, appliance: &HorizonAppliance) -> Result<(), TestEnvironmentError> {
        let superuser = self.endpoint(appliance, "postgres", "postgres", &self.passwords.superuser);
        let DatabasePasswords { slony, desktone, .. } = &self.passwords;
        let roles = format!(
            "create role slony login superuser password '{slony}'; create role desktone login password '{desktone}'"
        );
        superuser.run("create the roles", &roles).await?;
        let known = schema::appliances_in_fdb(appliance.organization, &self.appliances);
        for database in appliance.databases() {
            superuser.run("create the database", &format!("create database {database} owner desktone")).await?;
            // Make the application role `desktone` the owner of the `public` schema, so that it can create tables
            // there. PostgreSQL 15 no longer lets every role do so.
            let mut sql = "alter schema public owner to desktone;".to_owned() + &schema::tables(*database);
            if appliance.side == PositionInAppliancePair::A {
                sql += &schema::rows(*database, &known, self.options.thousands);
            }
            self.superuser(appliance, *database).run("fill the database", &sql).await?;
        }
        Ok(())
    }

    async fn initialize_replication(&self, pair: &SlonyReplicationPair<'_>) -> Result<(), TestEnvironmentError> {
        let relations = ReplicatedRelations::read(&self.superuser(pair.origin, pair.database)).await?;
        let what = format!("initialise slony on {}", pair.database);
        self.slonik.run(&what, &pair.initialization(&relations), Duration::from_secs(60)).await
    }

    async fn subscribe(&self, pair: &SlonyReplicationPair<'_>) -> Result<(), TestEnvironmentError> {
        let what = format!("subscribe {}", pair.database);
        self.slonik.run(&what, &pair.subscription(), Duration::from_secs(120)).await
    }

    async fn start_watchdog_and_services(&self, appliance: &HorizonAppliance) -> Result<(), TestEnvironmentError> {
        if self.options.boot.watchdog {
            replication::run_script(&appliance.watchdog_script(), &[]).await?;
        }
        if self.options.boot.services {
            for service in ApplianceService::ALL {
                self.service(appliance, service, "start").await?;
            }
            for service in ApplianceService::ALL {
                self.wait_until_ready(appliance, service, Duration::from_secs(60)).await?;
            }
        }
        Ok(())
    }
}

impl Drop for SimulatedHorizon {
    fn drop(&mut self) {
        // Kill the remaining processes now. The fallback cleanup process would kill them too, but only after the test
        // process has exited.
        if let Err(error) = self.registry.sweep() {
            tracing::error!(%error, "cannot kill the lab's processes");
        }
    }
}

fn appliances(options: &HorizonBuildOptions) -> Vec<HorizonAppliance> {
    let provider = [(1, 2, "sp", HorizonOrganization::Provider)];
    let tenant = [(3, 4, "ta", HorizonOrganization::Tenant)];
    let organizations = provider.into_iter().chain(tenant.into_iter().filter(|_| options.tenant));
    let both = |(a, b, short, organization): (u8, u8, &str, HorizonOrganization)| {
        let one = |name: &str, side, own, peer| HorizonAppliance {
            name: format!("{short}-{name}"),
            organization,
            side,
            address: options.network.address(own),
            database_port: options.network.database_port(),
            peer: options.network.address(peer),
            root: options.directory.join(format!("{short}-{name}")),
        };
        [one("a", PositionInAppliancePair::A, a, b), one("b", PositionInAppliancePair::B, b, a)]
    };
    organizations.flat_map(both).collect()
}

/// Measures the duration of each build phase.
struct BuildPhaseStopwatch {
    last: Instant,
    laps: BuildPhaseTimings,
}

impl BuildPhaseStopwatch {
    fn start() -> Self {
        Self { last: Instant::now(), laps: BuildPhaseTimings::default() }
    }

    fn lap(&mut self, name: &'static str) {
        let now = Instant::now();
        let took = now - self.last;
        self.last = now;
        tracing::info!(part = name, ms = took.as_millis() as u64, "built");
        self.laps.0.push((name, took));
    }
}
