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
    use rustix::process::Signal;

    use super::{
        super::{
            fixture::{HostOptions, PAIR},
            flavor_tests,
        },
        *,
    };

    /// The lag does not matter to these tests.
    const PATIENT: HostOptions<'_> = HostOptions { overrides: "samples: { replication: { max_lag: 1h } }", ..PAIR };

    flavor_tests!(
        commits_of_a_living_primary_are_fetched_or_not_discarded,
        restarted_replica_needs_accepted_loss,
        incomplete_transaction_does_not_hold_up_promotion,
        errant_transaction_is_named_and_not_fetched,
    );

    fn commits_of_a_living_primary_are_fetched_or_not_discarded(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, PATIENT, |hosts| {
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

    fn restarted_replica_needs_accepted_loss(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, HostOptions { is_semi_sync: true, ..PATIENT }, |hosts| {
            hosts.servers[0].kill();
            hosts.servers[1].kill();
            hosts.boot(1)?;

            let refusal = hosts.run("failover", 5)?;
            ensure!(refusal.contains("may have dropped its relay log"), "{refusal}");
            hosts.fail_over("", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            Ok(())
        })
    }

    fn incomplete_transaction_does_not_hold_up_promotion(flavor: Flavor) -> Result<()> {
        /// MySQL itself would wait a minute.
        const DEADLINE: Duration = Duration::from_secs(45);

        with_hosts(flavor, PATIENT, |hosts| {
            hosts.sql(0, "CREATE TABLE shop.large (filler TEXT); INSERT INTO shop.large VALUES (REPEAT('x', 1000))")?;
            hosts.wait_for_result(1, "SELECT COUNT(*) FROM shop.large", "1")?;

            // The transaction exceeds what the connection can buffer.
            ensure!(hosts.servers[1].signal(Signal::STOP));
            let doubling = "INSERT INTO shop.large SELECT * FROM shop.large;".repeat(15);
            hosts.sql(0, &format!("SET binlog_format = ROW; BEGIN; {doubling} COMMIT"))?;
            hosts.servers[0].kill();
            ensure!(hosts.servers[1].signal(Signal::CONT));
            poll_until(DEADLINE, "the end of the connection", || {
                ensure!(hosts.servers[1].upstream()?.is_none());
                Ok(())
            })?;

            hosts.fail_over("--detach", 0)?;
            poll_until(DEADLINE, "a writable server", || {
                ensure!(hosts.sql(1, "SELECT @@read_only + 0")? == "0");
                Ok(())
            })?;
            ensure!(hosts.sql(1, "SELECT COUNT(*) FROM shop.large FOR UPDATE")? == "1");
            Ok(())
        })
    }

    fn errant_transaction_is_named_and_not_fetched(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, HostOptions { servers: 3, ..PAIR }, |hosts| {
            let write = "CREATE TABLE shop.errant (id INT)";
            let (statements, origin) = match flavor {
                Flavor::MariaDb => (write.to_owned(), "0-3-".to_owned()),
                Flavor::MySql(_) => (
                    format!("SET GLOBAL super_read_only = 0; {write}; SET GLOBAL super_read_only = 1"),
                    hosts.sql(2, "SELECT @@server_uuid")? + ":1",
                ),
            };
            hosts.sql(2, &statements)?;
            hosts.wait_for_status(&format!("errant transaction {origin}"))?;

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

    #[test]
    fn mariadb_with_several_gtid_domains_is_never_ready() -> Result<()> {
        with_hosts(Flavor::MariaDb, PAIR, |hosts| {
            hosts.sql(0, "SET gtid_domain_id = 7; CREATE TABLE shop.other (id INT)")?;
            hosts.wait_for_status("several GTID domains (0, 7), which Baton does not handle")?;
            hosts.run("switchover", 5).map(drop)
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
