//! Tests PostgreSQL against the contract of all products, with and without `self_healing`. No repair is automatic.

use std::{
    fs::Permissions,
    os::unix::fs::PermissionsExt as _,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::{BatonBinaries, TestBatonCluster},
    packages,
    postgresql::{NAME, PostgresServersWithBaton, PostgresTestServers},
};
use baton_system_tests::contract::{self, Case, Loss, ProductLab};

const TIMEOUT: Duration = Duration::from_secs(60);

mod newest {
    baton_system_tests::contract_tests!(check_product, except lost_database);

    async fn check_product(case: super::Case) {
        super::check_contract(false, case).await.expect("the contract holds");
    }
}

mod newest_synchronous {
    baton_system_tests::contract_tests!(check_product, move_and_failover);

    async fn check_product(case: super::Case) {
        super::check_contract(true, case).await.expect("the contract holds");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_is_restored_after_losing_the_server() {
    check_contract(false, Case::Failover(Loss::Server)).await.expect("the contract holds");
}

async fn check_contract(self_healing: bool, case: Case) -> Result<()> {
    baton_platform::tls::install_crypto_provider();
    let programs = packages::ensure(&packages::POSTGRESQL, |line| println!("{line}")).await?;
    // The postgres user needs access to the directory.
    let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o755)).tempdir()?;
    let servers = PostgresTestServers::build(directory.path(), &programs).await?;
    servers.servers[0].run("CREATE TABLE commits (number bigint)").await?;
    let pair = PostgresServersWithBaton::take_over(servers, directory.path(), BatonBinaries::locate()?, |_| {})?;
    let settings = format!("{{ vars: {{ self_healing: {self_healing} }}, automatic: {{ mode: off }} }}");
    pair.group_file.apply_overrides(&pair.cluster, &settings)?;
    contract::check(&mut Lab { pair, self_healing, commits: 0 }, case).await
}

struct Lab {
    pair: PostgresServersWithBaton,
    self_healing: bool,
    commits: i64,
}

impl ProductLab for Lab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.pair.cluster
    }

    fn group(&self) -> &'static str {
        NAME
    }

    fn may_lose_data(&self, loss: Loss) -> bool {
        !self.self_healing && loss == Loss::Host
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => self.pair.world.servers[member].kill(),
            Loss::Host => self.pair.crash(member),
        }
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => Ok(()),
            Loss::Host => self.pair.boot(member),
        }
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let [primary, standby] = [primary, 1 - primary].map(|member| &self.pair.world.servers[member]);
        ensure!(!standby.is_writable().await?, "the standby accepts writes");
        self.commits += 1;
        tokio::time::timeout(TIMEOUT, primary.run(&format!("INSERT INTO commits VALUES ({})", self.commits))).await??;
        let (client, deadline) = (standby.client().await?, Instant::now() + TIMEOUT);
        loop {
            let rows: i64 = client.query_one("SELECT count(*) FROM commits", &[]).await?.get(0);
            if rows == self.commits {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the standby has {rows} of {} rows", self.commits);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}
