//! Tests three servers with semi-synchronous replication against the contract of all products. No commit may be lost.

use anyhow::{Result, ensure};
use baton_lab::{cluster::TestBatonCluster, mariadb::Flavor};
use baton_system_tests::{
    contract::{self, Case, Loss, ProductLab},
    table_tests,
};

use super::fixture::{GROUP, MySqlHosts, SEMI_SYNC_TRIO};

table_tests! {
    mod lost_host => check_lost_host;
    mariadb: Flavor::MariaDb,
    mysql_8: Flavor::MySql("8.4"),
}

/// This case ends with a planned move.
async fn check_lost_host(flavor: Flavor) {
    let Some(mut hosts) = MySqlHosts::start(flavor, SEMI_SYNC_TRIO).expect("a healthy group") else { return };
    let result = contract::check(&mut hosts, Case::Failover(Loss::Host)).await;
    result.inspect_err(|_| hosts.print_diagnostics()).expect("the contract holds");
}

impl ProductLab for MySqlHosts {
    fn cluster(&self) -> &TestBatonCluster {
        &self.cluster
    }

    fn group(&self) -> &'static str {
        GROUP
    }

    async fn lose(&mut self, member: usize, loss: Loss) -> Result<()> {
        if loss == Loss::Host {
            return self.power_off(member);
        }
        ensure!(self.servers[member].kill());
        Ok(())
    }

    async fn restart(&mut self, member: usize, _: Loss) -> Result<()> {
        self.boot(member)
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        ensure!(self.wait_for_writer(None)? == primary);
        self.wait_until_semi_sync(primary)?;
        self.check_no_loss(primary)?;
        (0..self.servers.len()).filter(|host| *host != primary).try_for_each(|host| self.check_follows(host, primary))
    }
}
