//! Tests moves that a third server cannot follow, and a primary that returns behind its replicas.

mod long {
    use std::{
        fs::OpenOptions,
        process::{Command, Stdio},
    };

    use anyhow::{Context as _, Result, ensure};
    use baton_lab::mariadb::Flavor;
    use baton_test_kit::poll::poll_until;

    use super::super::{
        fixture::{AUTOMATIC, HostOptions, MySqlHosts, NODES, SEMI_SYNC_TRIO, TIMEOUT, with_hosts},
        flavor_tests,
    };

    flavor_tests!(delayed_replica_does_not_block_failover_and_keeps_its_commits);

    #[test]
    fn locked_replica_lets_a_move_finish_and_rejoins_without_copy() -> Result<()> {
        with_hosts(Flavor::MariaDb, SEMI_SYNC_TRIO, |hosts| {
            hosts.mark_data(2)?;
            let mut backup = hosts.servers[2].root_client();
            let backup = backup.args(["-e", "FLUSH TABLES WITH READ LOCK; DO SLEEP(600)"]);
            let mut backup = backup.stderr(Stdio::null()).spawn()?;
            let session = "FROM information_schema.processlist WHERE info = 'DO SLEEP(600)'";
            hosts.wait_for_result(2, &format!("SELECT COUNT(*) {session}"), "1")?;

            hosts.run("switchover --to h2", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            hosts.sql(2, &format!("KILL {}", hosts.sql(2, &format!("SELECT id {session}"))?))?;
            backup.wait()?;

            hosts.wait_for_status("which is not the primary; run the rejoin runbook")?;
            hosts.rejoin(2)?;
            ensure!(hosts.has_mark(2)?, "the intact replica was copied");
            hosts.check_follows(2, 1)
        })
    }

    fn delayed_replica_does_not_block_failover_and_keeps_its_commits(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, SEMI_SYNC_TRIO, |hosts| {
            hosts.sql(2, "STOP SLAVE; CHANGE MASTER TO MASTER_DELAY = 3600; START SLAVE")?;
            hosts.wait_for_status("is delayed, so a failover cannot fetch")?;
            hosts.network.cut(NODES[0], NODES[1])?;
            hosts.wait_for_writer(None)?;
            hosts.servers[0].kill();

            hosts.fail_over("--to h2", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            hosts.wait_for_status("its relay log has")?;
            let lost = hosts.missing_orders(1)?.pop_first().context("only h3 has the last orders")?;
            let files = format!("{}*relay-bin.0*", hosts.sql(2, "SELECT @@datadir")?);
            let search = Command::new("sh").args(["-c", "grep -qF -- \"$0\" $1", &lost, &files]).status()?;
            ensure!(search.success(), "{lost} is not in {files}");

            hosts.run("run rejoin -i member=h3", 0)?;
            ensure!(hosts.servers[2].upstream()? == Some(hosts.servers[1].address.clone()), "wrong source");
            Ok(())
        })
    }

    /// First the primary has purged the binary logs. Then it has never had them, because it is a later copy.
    #[test]
    fn mariadb_replica_is_copied_if_the_primary_lacks_its_binary_logs() -> Result<()> {
        with_hosts(Flavor::MariaDb, SEMI_SYNC_TRIO, |hosts| {
            let leave_behind = |hosts: &mut MySqlHosts| -> Result<()> {
                hosts.cluster.kill_agent("h3");
                hosts.sql(2, "STOP SLAVE IO_THREAD")?;
                hosts.wait_for_writer(None).map(drop)
            };
            let bring_back = |hosts: &mut MySqlHosts, primary: usize| -> Result<()> {
                hosts.cluster.start_agent(&hosts.registry, "h3")?;
                hosts.cluster.wait_for_agents(&["h3"], TIMEOUT)?;
                hosts.wait_for_status("which is not the primary")?;
                hosts.rejoin(2)?;
                hosts.check_follows(2, primary)
            };

            leave_behind(hosts)?;
            hosts.run("switchover --to h2", 0)?;
            hosts.sql(1, "FLUSH LOCAL BINARY LOGS")?;
            poll_until(TIMEOUT, "the purge of the first binary log", || {
                let logs = hosts.sql(1, "PURGE BINARY LOGS TO 'binlog.000002'; SHOW BINARY LOGS")?;
                ensure!(!logs.contains("binlog.000001"), "{logs}");
                Ok(())
            })?;
            bring_back(hosts, 1)?;

            leave_behind(hosts)?;
            hosts.run("run rejoin -i member=h1", 0)?;
            hosts.check_follows(0, 1)?;
            poll_until(TIMEOUT, "a switchover to h1", || hosts.run("switchover --to h1", 0))?;
            bring_back(hosts, 0)
        })
    }

    /// Restarts the primary without the end of its binary log, as after a power failure without `sync_binlog`.
    fn lose_end_of_binary_log(hosts: &mut MySqlHosts) -> Result<()> {
        let status = {
            let _paused = hosts.clients.pause();
            hosts.sql(0, "SHOW MASTER STATUS")?
        };
        let mut fields = status.split('\t');
        let file = hosts.sql(0, "SELECT @@datadir")? + fields.next().context("no file")?;
        let length = fields.next().context("no position")?.parse()?;

        hosts.wait_for_writer(None)?;
        hosts.servers[0].kill();
        OpenOptions::new().write(true).open(file)?.set_len(length)?;
        hosts.boot(0)
    }

    #[test]
    fn mariadb_primary_behind_its_replicas_is_not_started() -> Result<()> {
        with_hosts(Flavor::MariaDb, SEMI_SYNC_TRIO, |hosts| {
            lose_end_of_binary_log(hosts)?;
            let refusal = hosts.run("run start", 5)?;
            ensure!(refusal.contains("lacks its own") && hosts.sql(0, "SELECT @@read_only + 0")? == "1", "{refusal}");

            for replica in [1, 2] {
                hosts.wait_for_status("1236")?;
                hosts.wait_for_result(replica, "SHOW STATUS LIKE 'slave_running'", "OFF")?;
            }
            hosts.fail_over("--to h2", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            hosts.check_no_loss(1)?;
            hosts.rejoin(0)?;
            hosts.check_follows(0, 1)
        })
    }

    #[test]
    fn mariadb_primary_behind_its_replicas_is_replaced_automatically() -> Result<()> {
        let overrides = AUTOMATIC.replace("for: 1s", "for: 15s");
        with_hosts(Flavor::MariaDb, HostOptions { overrides: &overrides, ..SEMI_SYNC_TRIO }, |hosts| {
            lose_end_of_binary_log(hosts)?;
            hosts.check_no_loss(hosts.wait_for_writer(Some(0))?)
        })
    }

    #[test]
    fn mariadb_failover_refuses_to_ignore_a_replica_that_it_cannot_read() -> Result<()> {
        with_hosts(Flavor::MariaDb, SEMI_SYNC_TRIO, |hosts| {
            hosts.network.cut(NODES[0], NODES[1])?;
            hosts.wait_for_writer(None)?;
            hosts.servers[0].kill();
            let user = hosts.sql(2, "SELECT CONCAT('baton@', QUOTE(host)) FROM mysql.user WHERE user = 'baton'")?;
            hosts.sql(2, &format!("SET sql_log_bin = 0; REVOKE ALL ON *.* FROM {user}"))?;

            let refusal = hosts.fail_over("--to h2", 1)?;
            ensure!(refusal.contains("BTN-0864") && hosts.sql(1, "SELECT @@read_only + 0")? == "1", "{refusal}");

            hosts.sql(2, &format!("SET sql_log_bin = 0; GRANT ALL ON *.* TO {user}"))?;
            hosts.fail_over("--to h2", 0)?;
            hosts.check_no_loss(1)
        })
    }

    #[test]
    fn mariadb_primary_at_max_connections_is_switched_over() -> Result<()> {
        with_hosts(Flavor::MariaDb, SEMI_SYNC_TRIO, |hosts| {
            let hold = |_| hosts.servers[0].order_client().command("DO SLEEP(600)").stderr(Stdio::null()).spawn();
            let sessions = (0..7).map(hold).collect::<Result<Vec<_>, _>>()?;
            let sleepers = "SELECT COUNT(*) FROM information_schema.processlist WHERE info = 'DO SLEEP(600)'";
            hosts.wait_for_result(0, sleepers, "7")?;
            // With those of the replicas and the writer, they take all slots but the administrator's.
            hosts.sql(0, "SET GLOBAL max_connections = 10")?;
            hosts.wait_for_status("max_connections is reached")?;

            hosts.run("switchover --to h2", 0)?;
            ensure!(hosts.wait_for_writer(None)? == 1);
            for mut session in sessions {
                session.kill().and_then(|()| session.wait())?;
            }
            hosts.check_no_loss(1)
        })
    }

    #[test]
    fn mysql_failover_fetches_the_commits_of_an_earlier_primary() -> Result<()> {
        with_hosts(Flavor::MySql("8.4"), SEMI_SYNC_TRIO, |hosts| {
            hosts.cluster.kill_agent("h3");
            hosts.sql(2, "STOP SLAVE IO_THREAD")?;
            hosts.wait_for_writer(None)?;
            hosts.run("switchover --to h2", 0)?;
            hosts.cluster.start_agent(&hosts.registry, "h3")?;
            hosts.wait_for_status("which is not the primary")?;

            hosts.servers[1].kill();
            hosts.fail_over("--to h3", 0)?;
            hosts.check_no_loss(2)
        })
    }
}
