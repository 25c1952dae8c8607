//! Tests Horizon DaaS against the contract of all products.

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    horizon::{ApplianceDatabase, appliance::ApplianceService},
};
use baton_system_tests::contract::{self, Case, Loss, ProductLab};

use crate::lab::{HorizonTestEnvironment, PROVIDER};

const APPLIANCES: [&str; 2] = ["sp-a", "sp-b"];

mod long {
    use super::*;

    baton_system_tests::contract_tests!(check_contract);

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn start_brings_up_standby_but_not_former_primary() {
        let mut lab = Lab::start().await;
        lab.stop_services().await;
        for name in APPLIANCES {
            lab.horizon.installation.world.stop_slons(&lab.horizon.appliance(name)).expect("stopped");
        }
        lab.horizon.run(&["run", PROVIDER, "start"]);
        lab.check_replicates_from(0).await.expect("the pair works");
        assert!(lab.runs_dtservice("sp-b").await);

        lab.horizon.run(&["failover", PROVIDER, &format!("--accept-data-loss={PROVIDER}")]);
        lab.stop_services().await;
        lab.horizon.run(&["run", PROVIDER, "start"]);
        lab.horizon.assert_serves("sp-b").await;
        assert!(!lab.runs_dtservice("sp-a").await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protection_is_restored_after_losing_the_database() {
    check_contract(Case::Failover(Loss::Server)).await;
}

async fn check_contract(case: Case) {
    contract::check(&mut Lab::start().await, case).await.expect("the contract holds");
}

struct Lab {
    horizon: HorizonTestEnvironment,
    commits: i64,
}

impl Lab {
    async fn start() -> Self {
        Self { horizon: HorizonTestEnvironment::build(false).await, commits: 0 }
    }

    async fn stop_services(&self) {
        let world = &self.horizon.installation.world;
        for (name, service) in APPLIANCES.iter().flat_map(|name| ApplianceService::ALL.map(|service| (name, service))) {
            world.service(&self.horizon.appliance(name), service, "stop").await.expect("stopped");
        }
    }

    async fn runs_dtservice(&self, name: &str) -> bool {
        let world = &self.horizon.installation.world;
        world.service(&self.horizon.appliance(name), ApplianceService::DtService, "status").await.is_ok()
    }
}

impl ProductLab for Lab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.horizon.installation.cluster
    }

    fn group(&self) -> &'static str {
        PROVIDER
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => {
                self.horizon.installation.world.server(&self.horizon.appliance(APPLIANCES[member])).stop().await?
            }
            Loss::Host => self.horizon.crash(APPLIANCES[member]),
        }
        Ok(())
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        match loss {
            Loss::Server => {
                self.horizon.installation.world.server(&self.horizon.appliance(APPLIANCES[member])).start().await?
            }
            Loss::Host => self.horizon.boot(APPLIANCES[member]).await,
        }
        Ok(())
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let (horizon, [origin, subscriber]) = (&self.horizon, [APPLIANCES[primary], APPLIANCES[1 - primary]]);
        horizon.assert_serves(origin).await;
        self.commits += 1;
        let insert = format!("insert into canary values ('contract {}')", self.commits);
        ensure!(horizon.connect(subscriber).await.batch_execute(&insert).await.is_err(), "{subscriber} accepts writes");
        horizon.sql(origin, &insert).await;
        // Its test row is committed later, so it also arrives later.
        let world = &horizon.installation.world;
        world.verify(&horizon.appliance(origin), &horizon.appliance(subscriber), ApplianceDatabase::Fdb).await?;
        for name in APPLIANCES {
            ensure!(
                horizon.count(name, "canary where id like 'contract %'").await == self.commits,
                "{name} lacks rows"
            );
        }
        Ok(())
    }
}
