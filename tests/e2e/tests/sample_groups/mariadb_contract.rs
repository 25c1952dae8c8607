//! Tests MariaDB and MySQL against the contract of all products, with TLS, scheduled events and a writing client.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use baton_lab::{
    cluster::TestBatonCluster,
    mariadb::{Flavor, MariaDbWriteClients},
};
use baton_system_tests::{
    contract::{self, Case, Loss, ProductLab},
    contract_tests, table_tests,
};

use crate::{mariadb_pair::MariaDbPair, mysql};

const HOSTS: [&str; 2] = ["h1", "h2"];
const TLS_OPTIONS: [&str; 3] = ["Master_SSL_Allowed", "Master_SSL_CA_File", "Master_SSL_Verify_Server_Cert"];

macro_rules! flavor_tests {
    ($($module:ident: $flavor:expr => [$($cases:tt)+],)*) => {$(
        mod $module {
            use super::*;

            contract_tests!(check_flavor, $($cases)+);

            async fn check_flavor(case: Case) {
                check_contract($flavor, case).await;
            }
        }
    )*};
}

flavor_tests! {
    mariadb: Flavor::MariaDb => [release lost_host],
    mysql_8: Flavor::MySql("8.4") => [except lost_database],
}

table_tests! {
    mod lost_host => check_lost_host;
    mysql_9: Flavor::MySql("9"),
}

/// This case ends with a planned move.
async fn check_lost_host(flavor: Flavor) {
    check_contract(flavor, Case::Failover(Loss::Host)).await;
}

async fn check_contract(flavor: Flavor, case: Case) {
    if !mysql::is_installed(flavor) {
        return;
    }
    let db = MariaDbPair::start_product(flavor);
    db.sql(
        0,
        "CREATE TABLE shop.ticks (id SERIAL, server INT);
         CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.ticks (server) VALUES (@@server_id)",
    );
    let tls = db.servers[1].replica_status(TLS_OPTIONS).expect("a replica");
    let clients = MariaDbWriteClients::start(&db.servers);
    let mut lab = Lab { clients, db, tls, commits: 0, at_risk: BTreeSet::new(), is_down: [false; 2] };
    contract::check(&mut lab, case).await.expect("the contract holds");
}

struct Lab {
    clients: MariaDbWriteClients,
    db: MariaDbPair,
    tls: [String; 3],
    commits: usize,
    /// The acknowledged orders that the replica lacked when the primary was lost.
    at_risk: BTreeSet<String>,
    is_down: [bool; 2],
}

impl Lab {
    fn missing_orders(&self, member: usize) -> Result<BTreeSet<String>> {
        let acknowledged = self.clients.acknowledged();
        let notes = self.db.servers[member].sql("SELECT note FROM shop.orders")?;
        let notes = BTreeSet::from_iter(notes.lines());
        Ok(acknowledged.into_iter().map(|(_, note)| note).filter(|note| !notes.contains(note.as_str())).collect())
    }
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
        let _paused = self.clients.pause();
        self.is_down[member] = true;
        if !self.is_down[1 - member] {
            self.at_risk.extend(self.missing_orders(1 - member)?);
        }
        Ok(())
    }

    async fn restart(&mut self, member: usize, loss: Loss) -> Result<()> {
        self.is_down[member] = false;
        if self.is_down[1 - member] {
            self.db.restart(member);
            self.at_risk.extend(self.missing_orders(member)?);
        } else {
            // The manual leaves this to the operator after a failover, and the alert names the statement.
            if self.db.servers[1 - member].sql("SELECT status FROM information_schema.events")?.contains("DISABLED") {
                self.db.group.wait_for_alert("serving/events");
                self.db.sql(1 - member, "ALTER EVENT shop.tick ENABLE");
            }
            self.db.restart(member);
        }

        let world = &mut self.db.group.world;
        if loss == Loss::Host { world.cluster.start_agent(&world.registry, HOSTS[member]) } else { Ok(()) }
    }

    async fn check_replicates_from(&mut self, primary: usize) -> Result<()> {
        let (db, replica) = (&self.db, 1 - primary);
        let _paused = self.clients.pause();
        ensure!(db.insert_order(primary, "contract") && !db.insert_order(replica, "contract"));
        self.commits += 1;
        for member in [0, 1] {
            let count = "SELECT COUNT(*) FROM shop.orders WHERE note = 'contract'";
            db.wait_for_result(member, count, &self.commits.to_string());
            let lost = &self.missing_orders(member)? - &self.at_risk;
            ensure!(lost.is_empty(), "server {member} lacks acknowledged orders: {lost:?}");
        }
        let tls = db.servers[replica].replica_status(TLS_OPTIONS)?;
        ensure!(tls == self.tls, "the replica has the TLS options {tls:?} instead of {:?}", self.tls);

        let last = db.sql(primary, "SELECT IFNULL(MAX(id), 0) FROM shop.ticks");
        let writers = format!("SELECT DISTINCT server FROM shop.ticks WHERE id > {last}");
        db.wait_for_result(replica, &writers, &(primary + 1).to_string());
        let status = db.sql(replica, "SELECT status FROM information_schema.events");
        ensure!(status.ends_with("SIDE_DISABLED"), "the event is {status} on the replica");
        Ok(())
    }
}
