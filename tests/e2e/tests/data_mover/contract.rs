//! Tests Data Mover against the contract of all products.

use std::time::Duration;

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    data_mover::{
        DataMoverInstallation, DataMoverJobClient,
        DataMoverSite::{self, Primary, Secondary},
        checker,
        installation::NAME,
    },
};
use baton_system_tests::contract::{self, Case, Loss, ProductLab};
use tempfile::TempDir;

use crate::driver::{self, DataMoverGroupOptions, drive};

const TIMEOUT: Duration = Duration::from_secs(60);

mod long {
    use super::check_contract;

    baton_system_tests::contract_tests!(check_contract, except lost_database);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_is_restored_after_losing_the_repository() {
    check_contract(Case::Failover(Loss::Server)).await;
}

async fn check_contract(case: Case) {
    contract::check(&mut Lab::start().await, case).await.expect("the contract holds");
}

/// A configured Data Mover, with a client that submits jobs to both sides.
pub struct Lab {
    pub client: DataMoverJobClient,
    pub installation: DataMoverInstallation,
    /// The keys of the events that the checks have inserted.
    events: Vec<i32>,
    /// The epochs that ended in a failover, which may lose their last jobs.
    lossy_epochs: Vec<i64>,
    _directory: TempDir,
}

impl Lab {
    pub async fn start() -> Self {
        let directory = driver::temp_dir();
        let options = DataMoverGroupOptions { automatic: "off", probe_interval: "1s", ..Default::default() };
        let mut installation = driver::build(directory.path(), &options).await;
        drive(&mut installation, &["run", NAME, "configure"], async |_, _| {}).await;
        let client = installation.start_client().expect("a client");
        Self { client, installation, events: Vec::new(), lossy_epochs: Vec::new(), _directory: directory }
    }

    async fn wait_for_events(&self, side: DataMoverSite) -> Result<()> {
        let session = self.installation.data_mover.administrator(side).connect().await?;
        let query = "select coalesce(array_agg(id order by id), '{}') from event where note = 'contract'";
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let found: Vec<i32> = session.query_one(query, &[]).await?.get(0);
            if found == self.events {
                return Ok(());
            }
            ensure!(tokio::time::Instant::now() < deadline, "{side:?} has {found:?} instead of {:?}", self.events);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

impl ProductLab for Lab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.installation.cluster
    }

    fn group(&self) -> &'static str {
        NAME
    }

    fn planned_runbook(&self, to: usize) -> &'static str {
        ["switchback", "switchover"][to]
    }

    fn can_replicate_from(&self, member: usize) -> bool {
        DataMoverSite::BOTH[member] == Primary
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        let side = DataMoverSite::BOTH[member];
        if !self.installation.data_mover.running_on(side).is_empty() {
            self.lossy_epochs.push(self.client.wait_for_accepted_jobs(side.server(), 1, TIMEOUT).await?.epoch);
        }
        match loss {
            Loss::Server => self.installation.data_mover.kill_repository(side).map(drop),
            Loss::Host => self.installation.crash(side).map(drop),
        }
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => self.installation.data_mover.start_repository(DataMoverSite::BOTH[member]).await,
            Loss::Host => self.installation.boot(DataMoverSite::BOTH[member]).await,
        }
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let (side, data_mover) = (DataMoverSite::BOTH[primary], &self.installation.data_mover);
        self.client.wait_for_accepted_jobs(side.server(), 5, TIMEOUT).await?;
        let idle = data_mover.running_on(DataMoverSite::BOTH[1 - primary]);
        ensure!(idle.is_empty(), "the idle side runs {idle:?}");
        let acknowledged = self.client.record().acknowledged;
        let verdict = checker::check_single_active_side(&acknowledged);
        ensure!(verdict.violations.is_empty(), "{}", verdict.summary());
        self.events.push(data_mover.repository(side).add_event("contract").await?);
        for holder in if side == Primary { &[Primary, Secondary][..] } else { &[Secondary] } {
            self.wait_for_events(*holder).await?;
            let durable = acknowledged.iter().filter(|job| !self.lossy_epochs.contains(&job.epoch));
            let kept = checker::check_durability(durable, &data_mover.repository(*holder).jobs().await?);
            ensure!(kept.missing.is_empty() && kept.altered.is_empty(), "{holder:?}: {kept:?}");
        }
        Ok(())
    }
}
