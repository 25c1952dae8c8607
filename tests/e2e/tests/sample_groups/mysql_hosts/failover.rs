//! Tests that a failover keeps every commit that a reachable server has, or needs the loss to be accepted.

use anyhow::{Result, ensure};
use baton_lab::mariadb::Flavor;

use super::fixture::{NODES, SEMI_SYNC_TRIO, with_hosts};

#[test]
fn mariadb_failover_fetches_commits_from_the_other_replica() -> Result<()> {
    commits_are_fetched_from_the_other_replica(Flavor::MariaDb)
}

fn commits_are_fetched_from_the_other_replica(flavor: Flavor) -> Result<()> {
    with_hosts(flavor, SEMI_SYNC_TRIO, |hosts| {
        hosts.network.cut(NODES[0], NODES[1])?;
        hosts.wait_for_writer(None)?;
        hosts.servers[0].kill();
        ensure!(!hosts.missing_orders(1)?.is_empty(), "only h3 has the last orders");

        hosts.fail_over("--to h2", 0)?;
        ensure!(hosts.wait_for_writer(None)? == 1);
        hosts.check_no_loss(1)?;
        hosts.wait_until_semi_sync(1)?;
        hosts.check_follows(2, 1)
    })
}

mod long {
    use std::time::Duration;

    use baton_test_kit::poll::poll_until;

    use super::{
        super::fixture::{HostOptions, PAIR},
        *,
    };

    #[test]
    fn commits_of_a_living_primary_are_fetched_or_not_discarded() -> Result<()> {
        let options = HostOptions { overrides: "samples: { replication: { max_lag: 1h } }", ..PAIR };
        with_hosts(Flavor::MariaDb, options, |hosts| {
            hosts.network.cut(NODES[0], NODES[1])?;
            hosts.wait_for_writer(None)?;
            let refusal = hosts.fail_over("", 1)?;
            ensure!(refusal.contains("BTN-0864") && hosts.wait_for_writer(None)? == 0, "{refusal}");

            // The replica's connection stays silent, but it can make a new one.
            hosts.network.heal()?;
            hosts.fail_over("", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            hosts.check_no_loss(1)
        })
    }

    #[test]
    fn errant_transaction_is_named_and_not_fetched() -> Result<()> {
        with_hosts(Flavor::MariaDb, HostOptions { servers: 3, ..PAIR }, |hosts| {
            hosts.sql(2, "CREATE TABLE shop.errant (id INT)")?;
            hosts.wait_for_status("errant transaction 0-3-")?;

            {
                let _paused = hosts.clients.pause();
                poll_until(Duration::from_secs(30), "all orders on h2", || hosts.check_no_loss(1))?;
                hosts.servers[0].kill();
            }
            hosts.fail_over("--to h2", 0)?;
            ensure!(hosts.sql(1, "SHOW TABLES FROM shop")? == "orders");
            Ok(())
        })
    }

    mod release {
        use super::*;

        #[test]
        fn mysql_failover_fetches_commits_from_the_other_replica() -> Result<()> {
            commits_are_fetched_from_the_other_replica(Flavor::MySql("8.4"))
        }
    }
}
