//! Tests that semi-synchronous replication moves with the role, and what a switchover leaves on the old primary.

use anyhow::{Result, ensure};
use baton_lab::mariadb::Flavor;

use super::fixture::{HostOptions, PAIR, with_hosts};

#[test]
fn mysql_switchover_moves_semi_sync_and_keeps_other_channels() -> Result<()> {
    switchover_moves_semi_sync(Flavor::MySql("8.4"))
}

/// Each server has only its own side, as in MySQL's manual.
fn switchover_moves_semi_sync(flavor: Flavor) -> Result<()> {
    with_hosts(flavor, PAIR, |hosts| {
        let (add_channel, count_channels) = match flavor {
            Flavor::MariaDb => ("CHANGE MASTER 'feed' TO MASTER_HOST = '192.0.2.1'", "SHOW ALL SLAVES STATUS"),
            Flavor::MySql(_) => {
                hosts.sql(0, "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")?;
                let install = "INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'";
                hosts.sql(1, &format!("SET GLOBAL super_read_only = 0; {install}; SET GLOBAL super_read_only = 1"))?;
                ("CHANGE MASTER TO MASTER_HOST = '192.0.2.1' FOR CHANNEL 'feed'", "SHOW SLAVE STATUS")
            }
        };
        hosts.sql(1, "SET GLOBAL rpl_semi_sync_slave_enabled = 1; STOP SLAVE IO_THREAD; START SLAVE")?;
        hosts.set_semi_sync(0, true)?;
        hosts.sql(0, add_channel)?;
        hosts.wait_until_ready()?;
        let mut idle = hosts.servers[0].order_client().command("DO SLEEP(600)").spawn()?;
        let sleeping = "SELECT COUNT(*) FROM information_schema.processlist WHERE info = 'DO SLEEP(600)'";
        hosts.wait_for_result(0, sleeping, "1")?;

        for (old, new) in [(0, 1), (1, 0)] {
            hosts.run("switchover", 0)?;
            ensure!(hosts.wait_for_writer(None)? == new);
            hosts.wait_until_semi_sync(new)?;
            hosts.wait_for_result(old, "SELECT @@rpl_semi_sync_master_enabled + 0", "0")?;
            ensure!(hosts.sql(0, count_channels)?.contains("192.0.2.1"), "the other channel is gone");
            hosts.wait_until_ready()?;
            hosts.check_no_loss(new)?;
        }
        ensure!(hosts.sql(0, sleeping)? == "0", "a client has kept its session");
        Ok(idle.wait().map(drop)?)
    })
}

mod long {
    use super::{super::fixture::MySqlHosts, *};

    const SEMI_SYNC_PAIR: HostOptions<'_> = HostOptions { is_semi_sync: true, ..PAIR };

    #[test]
    fn mariadb_switchover_moves_semi_sync_and_keeps_other_channels() -> Result<()> {
        switchover_moves_semi_sync(Flavor::MariaDb)
    }

    #[test]
    fn mariadb_pair_commits_after_failover_and_becomes_semi_sync_again() -> Result<()> {
        pair_commits_after_failover_and_becomes_semi_sync_again(Flavor::MariaDb)
    }

    #[test]
    fn mysql_pair_commits_after_failover_and_becomes_semi_sync_again() -> Result<()> {
        pair_commits_after_failover_and_becomes_semi_sync_again(Flavor::MySql("8.4"))
    }

    fn pair_commits_after_failover_and_becomes_semi_sync_again(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, SEMI_SYNC_PAIR, |hosts| {
            check_rejoin_does_not_block_commits(hosts)?;

            hosts.servers[1].kill();
            hosts.wait_for_status("commits on h1 are blocked")?;
            let alerts = hosts.status()?["matters"].take();
            ensure!(alerts.as_array().into_iter().flatten().any(|alert| alert["grade"] == "critical"), "{alerts}");
            hosts.boot(1)?;
            hosts.wait_for_writer(None)?;
            hosts.wait_until_ready()?;

            hosts.servers[0].kill();
            hosts.fail_over("", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            hosts.check_no_loss(1)?;
            hosts.wait_for_status("h2 has fallen back to asynchronous replication")?;
            hosts.boot(0)?;
            hosts.rejoin(0)?;
            hosts.wait_until_semi_sync(1)?;

            // The server's own configuration does not enable the source side.
            hosts.servers[1].kill();
            hosts.boot(1)?;
            hosts.run("run start", 0)?;
            hosts.wait_until_semi_sync(1)?;
            hosts.check_follows(0, 1)?;

            check_emergency_start_releases_commits(hosts)
        })
    }

    fn check_rejoin_does_not_block_commits(hosts: &MySqlHosts) -> Result<()> {
        let timeouts = "SHOW STATUS LIKE 'rpl_semi_sync_master_no_times'";
        let before = hosts.sql(0, timeouts)?;

        hosts.rejoin(1)?;
        ensure!(hosts.sql(0, timeouts)? != before, "the primary has waited for the replica throughout");
        hosts.wait_until_semi_sync(0)?;
        hosts.check_follows(1, 0)
    }

    fn check_emergency_start_releases_commits(hosts: &mut MySqlHosts) -> Result<()> {
        hosts.servers[0].kill();
        hosts.wait_for_status("commits on h2 are blocked")?;
        hosts.run("run start -i emergency=true", 0)?;
        hosts.wait_for_writer(None).map(drop)
    }
}
