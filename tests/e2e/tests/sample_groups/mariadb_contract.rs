//! Tests MariaDB against the contract of all products.

use anyhow::{Result, ensure};
use baton_lab::cluster::TestBatonCluster;
use baton_system_tests::{
    contract::{self, Case, Loss, ProductLab},
    contract_tests,
};

use crate::mariadb_pair::MariaDbPair;

const HOSTS: [&str; 2] = ["h1", "h2"];

contract_tests!(check_contract);

async fn check_contract(case: Case) {
    let mut lab = Lab { db: MariaDbPair::start(), commits: 0 };
    contract::check(&mut lab, case).await.expect("the contract holds");
}

struct Lab {
    db: MariaDbPair,
    commits: usize,
}

impl ProductLab for Lab {
    fn cluster(&self) -> &TestBatonCluster {
        &self.db.group.world.cluster
    }

    fn group(&self) -> &'static str {
        self.db.group.name
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        if loss == Loss::Host {
            self.db.group.world.cluster.kill_agent(HOSTS[member]);
        }
        ensure!(self.db.servers[member].kill());
        Ok(())
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        self.db.restart(member);
        let world = &mut self.db.group.world;
        if loss == Loss::Host { world.cluster.start_agent(&world.registry, HOSTS[member]) } else { Ok(()) }
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        ensure!(self.db.insert_order(primary, "contract") && !self.db.insert_order(1 - primary, "contract"));
        self.commits += 1;
        for member in [0, 1] {
            let count = "SELECT COUNT(*) FROM shop.orders WHERE note = 'contract'";
            self.db.wait_for_result(member, count, &self.commits.to_string());
        }
        Ok(())
    }
}
