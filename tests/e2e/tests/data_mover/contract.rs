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
        side::{AGENT, SERVER_SERVICES},
    },
};
use baton_system_tests::contract::{self, Case, LabService, Loss, ProductLab};
use tempfile::TempDir;

use crate::driver::{self, DataMoverGroupOptions, drive};

const TIMEOUT: Duration = Duration::from_secs(60);
const SETTINGS: &str = "select concat_ws(' ', current_setting('timezone'),
    (select string_agg(tablename || ':' || tableowner, ' ' order by tablename) from pg_tables where schemaname = 'public'),
    (select string_agg(pubname || ':' || tablename, ' ' order by tablename) from pg_publication_tables),
    (select string_agg(subname || ':' || subenabled, ' ') from pg_subscription))";

mod long {
    use baton_lab::data_mover::DataMoverComponentToKill;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn dropped_table_refuses_switchover_but_not_failover() {
        let mut lab = Lab::start().await;
        let refresh = "alter subscription datamover_sub refresh publication with (copy_data = false)";
        let create = "set role datamover; create table audit (id int primary key); \
                      create table history (month int primary key) partition by list (month); \
                      create table history_1 partition of history for values in (1); \
                      create table history_2 partition of history for values in (2)";
        lab.sql(Secondary, create).await;
        lab.sql(Primary, create).await;
        lab.sql(Primary, "alter publication datamover_pub add table audit, history").await;
        lab.sql(Secondary, refresh).await;
        lab.installation.wait_for_standby("ready", "").expect("a ready standby");

        lab.sql(Primary, "drop table audit").await;
        lab.installation.wait_for_standby("not_ready", "table public.audit").expect("a dropped table");
        lab.assert_switchover_stops_nothing("public.audit");
        // The table is no longer subscribed, so only the run finds it.
        lab.sql(Secondary, refresh).await;
        lab.installation.wait_for_standby("ready", "").expect("a ready standby");
        lab.assert_switchover_stops_nothing("public.audit");
        lab.sql(Secondary, "drop table audit").await;

        // Clients would still see the rows of a partition that is no longer subscribed.
        lab.sql(Primary, "drop table history_1").await;
        lab.sql(Secondary, refresh).await;
        lab.installation.wait_for_standby("not_ready", "partition of table public.history").expect("a partition");
        lab.sql(Secondary, "drop table history_1").await;
        lab.installation.wait_for_standby("ready", "").expect("a ready standby");

        lab.sql(Primary, "drop table history_2").await;
        lab.installation.wait_for_standby("not_ready", "table public.history_2").expect("a dropped partition");
        lab.installation.data_mover.inject_fault(Primary, DataMoverComponentToKill::Rest).expect("killed");
        drive(&mut lab.installation, &["failover", NAME, "--accept-data-loss=dm"], async |_, _| {}).await;
        lab.client.wait_for_accepted_jobs("dm2", 5, TIMEOUT).await.expect("dm2 serves");
    }

    impl Lab {
        #[track_caller]
        fn assert_switchover_stops_nothing(&self, table: &str) {
            let count_stops = || {
                let effects = self.installation.data_mover.effects().expect("the journals");
                effects.iter().filter(|(.., verb)| verb == "stop").count()
            };
            let before = count_stops();
            let output =
                self.cluster().baton(&["switchover", NAME, "--yes", "--reason", "test"]).expect("baton starts");

            let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            assert!(!output.status.success() && text.contains(table), "{text}");
            assert_eq!(count_stops(), before, "{text}");
        }
    }

    baton_system_tests::contract_tests!(check_contract, except lost_database);
    baton_system_tests::application_tests!(check_contract);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_is_restored_after_losing_the_repository() {
    check_contract(Case::Failover(Loss::Server)).await;
}

async fn check_contract(case: Case) {
    let mut lab = Lab::start().await;
    for (side, zone) in [(Secondary, "America/Los_Angeles"), (Primary, "America/New_York")] {
        lab.sql(side, &format!("alter system set timezone = '{zone}'")).await;
        lab.sql(side, "select pg_reload_conf(); alter table event add at timestamptz").await;
    }
    lab.sql(Primary, "insert into event (note, at) values ('a time', now())").await;

    contract::check(&mut lab, case).await.expect("the contract holds");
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

    async fn sql(&self, side: DataMoverSite, statements: &str) {
        let done = self.installation.data_mover.administrator(side).run("the test's statements", statements).await;
        done.expect("the statements succeed");
    }

    async fn wait_for_events(&self, side: DataMoverSite) -> Result<()> {
        let session = self.installation.data_mover.administrator(side).connect().await?;
        let query = "select coalesce(array_agg(id order by id), '{}') from event where note = 'contract'";
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        loop {
            let found: Vec<i32> = session.query_one(query, &[]).await?.get(0);
            if found == self.events {
                // A subscription commits asynchronously, so a crash could still lose these rows.
                return Ok(session.batch_execute("checkpoint").await?);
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

    fn apply_overrides(&self, overrides: &str) -> Result<()> {
        self.installation.apply_overrides(overrides)
    }

    fn services(&self) -> Vec<LabService> {
        let on = |machine, name| LabService::on(self.installation.data_mover.fleet.machine(machine), name);
        // The lab shares no agents, so nothing runs on the secondary side.
        let on_server = SERVER_SERVICES.map(|name| on(Primary.server(), name));
        [on(Primary.agents()[0], AGENT)].into_iter().chain(on_server).map(LabService::primary_only).collect()
    }

    async fn settings(&self) -> Result<String> {
        let mut settings = String::new();
        for side in DataMoverSite::BOTH {
            let properties = self.installation.data_mover.properties(side)?;
            settings.extend(properties.split_inclusive('\n').filter(|line| !line.starts_with("cluster.epoch")));
            let session = self.installation.data_mover.administrator(side).connect().await?;
            settings += session.query_one(SETTINGS, &[]).await?.get(0);
        }
        Ok(settings)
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
