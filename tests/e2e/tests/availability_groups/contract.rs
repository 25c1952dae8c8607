//! Runs the whole contract for availability groups on Genesys Framework, and a move on Avaya POM.

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    genesys::{
        GenesysInstallation, GenesysSite,
        installation::NAME,
        site::{COMPONENTS, CONFIG, CONFIG_BACKUP, MESSAGE, PROXY, SCS, SITE_SCS},
    },
    pom::{self as pom_lab, AvayaPomLab},
    sqlserver::{SERVICE, SqlServerEndpoint, SqlServerSimulationController, writer},
};
use baton_system_tests::{
    contract::{self, Case, LabService, Loss, ProductLab},
    contract_tests,
    verdict::wait_until_healthy,
};
use baton_test_kit::poll::poll_until;
use tempfile::TempDir;

use crate::{
    faults::ReplicaFault,
    genesys,
    operator::{GroupCliRunner, WAIT_TIMEOUT},
    pom,
};

const GENESYS_DATABASE: &str = "logs1";

mod of_genesys {
    use super::*;

    contract_tests!(check_genesys, except lost_database);
    baton_system_tests::application_tests!(check_genesys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn genesys_is_protected_again_after_lost_database() {
    check_genesys(Case::Failover(Loss::Server)).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn genesys_rejoin_recreates_unjoined_or_suspect_database() {
        let mut site = Genesys::start().await;
        let rejoin = ["run", NAME, "rejoin", "-i", "member=site2", &format!("--accept-data-loss={NAME}")];
        for fault in [ReplicaFault::NotJoined, ReplicaFault::Suspect] {
            genesys::node2(&site.lab, GENESYS_DATABASE).inject(fault);
            genesys::operator(&site.lab).run_to(&rejoin, "succeeded");
            site.check_replicates_from(0).await.expect("site 2 replicates");
            wait_until_healthy(site.cluster(), NAME);
        }
    }

    /// POM has its own runbook for drills.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pom_drill_goes_there_and_back() {
        check_pom(Case::Drill).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn pom_rejoin_recreates_lost_database_through_a_share() {
        let mut site = Pom::start().await;
        pom::db2(&site.lab).inject(ReplicaFault::LostFile);
        let operator = GroupCliRunner { cluster: &site.lab.cluster, group: pom_lab::GROUP };
        let rejoin = ["run", pom_lab::GROUP, "rejoin", "-i", "member=db2", "--accept-data-loss=pom"];
        operator.assert_refused(&rejoin, "Set vars.share");
        let share = format!("vars: {{ databases: [pom], share: {}/ }}", site.directory.path().display());
        site.lab.group_file.apply_overrides(&site.lab.cluster, &share).expect("a share");
        operator.run_to(&rejoin, "succeeded");
        site.check_replicates_from(0).await.expect("db2 replicates");
        wait_until_healthy(site.cluster(), pom_lab::GROUP);
    }

    mod release {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn pom_is_protected_again_after_each_move() {
            check_pom(Case::ThereAndBack).await;
        }
    }
}

async fn check_genesys(case: Case) {
    contract::check(&mut Genesys::start().await, case).await.expect("the contract holds");
}

async fn check_pom(case: Case) {
    contract::check(&mut Pom::start().await, case).await.expect("the contract holds");
}

/// The configuration of every availability group, and the owners of the primary's databases.
pub fn read_settings(control: &SqlServerSimulationController, primary: &str) -> Result<String> {
    let world = control.world()?;
    let groups = world.groups.values().map(|group| &group.replicas[primary].known);
    let mut groups = Vec::from_iter(groups.map(|known| (known.members.clone(), known.required_synchronized)));
    for replica in groups.iter_mut().flat_map(|(members, _)| members.values_mut()) {
        replica.modified = 0;
    }
    let owners = Vec::from_iter(world.servers[primary].databases.values().map(|own| (&own.name, &own.owner)));
    Ok(format!("{groups:?} {owners:?}"))
}

/// Commits the next row, and waits until each instance has all rows.
pub async fn check_commit(
    control: &SqlServerSimulationController,
    [primary, standby]: [SqlServerEndpoint; 2],
    instances: [&str; 2],
    commits: &mut i64,
) -> Result<()> {
    *commits += 1;
    ensure!(!standby.is_writable().await.unwrap_or(false), "the standby accepts writes");
    let insert = format!("INSERT INTO dbo.{} (number, payload) VALUES ({commits}, N'')", writer::TABLE);
    primary.connect().await?.run(&insert).await?;
    poll_until(WAIT_TIMEOUT, "all rows on both instances", || {
        for instance in instances {
            let rows = writer::hardened(control, instance, &primary.database)?;
            ensure!(rows.iter().copied().eq(1..=*commits), "{instance} has {rows:?}");
        }
        Ok(())
    })
}

struct Genesys {
    lab: GenesysInstallation,
    commits: i64,
    _directory: TempDir,
}

impl Genesys {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = genesys::install(directory.path()).await;
        lab.group_file.apply_overrides(&lab.cluster, "samples: { ag: { every: 1s } }").expect("a faster sample");
        writer::prepare(&lab.genesys.database(GenesysSite::One, GENESYS_DATABASE)).await.expect("a table");
        Self { lab, commits: 0, _directory: directory }
    }
}

impl ProductLab for Genesys {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }

    fn group(&self) -> &'static str {
        NAME
    }

    fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.lab.group_file.apply_overrides(&self.lab.cluster, overrides)
    }

    fn services(&self) -> Vec<LabService> {
        let on = |machine: String, name| LabService::on(self.lab.genesys.fleet.machine(&machine), name);
        let one = GenesysSite::One;
        let masters = [(one.conf(), MESSAGE), (one.conf(), SCS), (one.backup(), CONFIG_BACKUP), (one.conf(), CONFIG)];
        let of_sites = GenesysSite::BOTH.into_iter().flat_map(|site| {
            [(site.apps(), COMPONENTS[0].0), (site.apps(), SITE_SCS), (site.backup(), PROXY), (site.node(), SERVICE)]
        });
        let masters = masters.map(|(machine, name)| on(machine, name).primary_only());
        of_sites.map(|(machine, name)| on(machine, name)).chain(masters).collect()
    }

    async fn settings(&self) -> Result<String> {
        read_settings(self.lab.genesys.instances.control(), "NODE1")
    }

    fn planned_runbook(&self, _: usize) -> &'static str {
        "switchback"
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        let site = GenesysSite::BOTH[member];
        match loss {
            Loss::Server => self.lab.genesys.fleet.kill(&site.node(), SERVICE).map(drop),
            Loss::Host => self.lab.crash(site).map(drop),
        }
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        let site = GenesysSite::BOTH[member];
        if loss == Loss::Host {
            self.lab.boot(site)?;
            // These are not exclusive, so they start with their hosts. A failover waits for them.
            for (machine, service) in [(site.apps(), SITE_SCS), (site.apps(), PROXY), (site.backup(), PROXY)]
                .into_iter()
                .chain(COMPONENTS.map(|(name, _)| (site.apps(), name)))
            {
                self.lab.genesys.fleet.service(&machine, service, "start").await?;
            }
        }
        self.lab.genesys.fleet.service(&site.node(), SERVICE, "start").await.map(drop)
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let (world, sites) = (&self.lab.genesys, [primary, 1 - primary].map(|member| GenesysSite::BOTH[member]));
        genesys::assert_serving(&self.lab, sites[0]);
        let endpoints = sites.map(|site| world.database(site, GENESYS_DATABASE));
        check_commit(world.instances.control(), endpoints, ["NODE1", "NODE2"], &mut self.commits).await
    }
}

struct Pom {
    lab: AvayaPomLab,
    commits: i64,
    directory: TempDir,
}

impl Pom {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let lab = pom::install(directory.path()).await;
        lab.open_window().expect("an open window");
        lab.group_file.apply_overrides(&lab.cluster, "components: { pom: { every: 1s } }").expect("a faster probe");
        Self { lab, commits: 0, directory }
    }
}

impl ProductLab for Pom {
    fn cluster(&self) -> &TestBatonCluster {
        &self.lab.cluster
    }

    fn group(&self) -> &'static str {
        pom_lab::GROUP
    }

    fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.lab.group_file.apply_overrides(&self.lab.cluster, overrides)
    }

    async fn settings(&self) -> Result<String> {
        read_settings(self.lab.instances.control(), "POMDB1")
    }

    async fn lose(&mut self, _: usize, _: Loss) -> Result<()> {
        anyhow::bail!("POM has no failover")
    }

    async fn restart(&mut self, _: usize, _: Loss) -> Result<()> {
        anyhow::bail!("POM has no failover")
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let instances = [primary, 1 - primary].map(|member| pom_lab::SERVERS[member].1);
        pom::assert_serving(&self.lab, instances[0]).await;
        let endpoints = [primary, 1 - primary].map(|member| self.lab.database(member));
        check_commit(self.lab.instances.control(), endpoints, instances, &mut self.commits).await
    }
}
