//! Tests that an old primary is fenced although it cannot be made read-only.

mod long {
    use std::{
        fs,
        io::{BufRead as _, BufReader},
        process::Stdio,
    };

    use anyhow::{Context as _, Result, ensure};
    use baton_lab::{mariadb::Flavor, namespaces::network};
    use baton_test_kit::poll::poll_until;
    use rustix::process::Signal;

    use super::super::fixture::{AUTOMATIC, HostOptions, NODES, PAIR, TIMEOUT, with_hosts};

    #[test]
    fn hung_primary_is_killed_by_failover() -> Result<()> {
        with_hosts(Flavor::MySql("8.4"), PAIR, |hosts| {
            ensure!(hosts.servers[0].signal(Signal::STOP));
            hosts.fail_over("", 0)?;
            ensure!(hosts.wait_for_writer(Some(0))? == 1 && hosts.servers[0].has_exited());

            hosts.boot(0)?;
            hosts.rejoin(0)?;
            hosts.check_follows(0, 1)
        })
    }

    #[test]
    fn old_policy_keeps_working_and_status_asks_for_the_new() -> Result<()> {
        with_hosts(Flavor::MariaDb, HostOptions { has_old_policy: true, ..PAIR }, |hosts| {
            hosts.wait_for_status("so a server that hangs cannot be fenced")?;
            hosts.run("switchover", 0)?;
            hosts.wait_until_ready()?;

            ensure!(hosts.servers[1].signal(Signal::STOP));
            let halted = hosts.fail_over("", 3)?;
            ensure!(halted.contains("BTN-0863") && hosts.servers[1].signal(Signal::CONT), "{halted}");
            Ok(())
        })
    }

    #[test]
    fn clone_of_primary_neither_fences_it_nor_hides_its_loss() -> Result<()> {
        with_hosts(Flavor::MariaDb, HostOptions { overrides: AUTOMATIC, ..PAIR }, |hosts| {
            let session = "SELECT 'connected'; DO SLEEP(600)";
            let mut job = hosts.servers[0].order_client().command(session).stdout(Stdio::piped()).spawn()?;
            BufReader::new(job.stdout.take().context("no output")?).lines().next().context("no session")??;

            hosts.cluster.clone_agent(&hosts.registry, "h1", "h3")?;
            let log = hosts.cluster.agent_directory("h3").join("log");
            let attempted = poll_until(TIMEOUT, "the clone's attempt to fence", || {
                ensure!(job.try_wait()?.is_some() || fs::read_to_string(&log)?.contains("no longer has that address"));
                Ok(())
            });
            let has_ended = job.try_wait()?.is_some();
            job.kill().and_then(|()| job.wait())?;
            attempted?;
            ensure!(!has_ended && hosts.sql(0, "SELECT @@read_only + 0")? == "0", "the clone has fenced the primary");

            hosts.wait_for_status(&network::address(NODES[2]).to_string())?;
            hosts.isolate(0)?;
            ensure!(hosts.wait_for_writer(Some(0))? == 1);
            ensure!(hosts.sql(0, "SELECT @@read_only + 0")? == "1", "the real host has not fenced itself");
            Ok(())
        })
    }

    #[test]
    fn mariadb_failover_stops_an_administrators_events() -> Result<()> {
        with_hosts(Flavor::MariaDb, HostOptions { is_semi_sync: true, ..PAIR }, |hosts| {
            let event =
                "CREATE EVENT shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO shop.orders (note) VALUES ('tick')";
            hosts.sql(0, &format!("SET GLOBAL event_scheduler = ON; {event}"))?;
            // The plan includes the sampled events, and must not change before its start.
            hosts.wait_for_new_sample(0)?;
            hosts.fail_over("", 0)?;
            ensure!(hosts.sql(0, "SELECT status FROM information_schema.events")? == "SLAVESIDE_DISABLED");
            hosts.rejoin(0)?;
            hosts.check_follows(0, 1)
        })
    }

    #[test]
    fn isolated_mysql_primary_ends_a_batch_job() -> Result<()> {
        with_hosts(Flavor::MySql("8.4"), HostOptions { overrides: AUTOMATIC, ..PAIR }, |hosts| {
            let batch = "CREATE TABLE shop.batch (id INT); LOCK TABLES shop.batch WRITE; SELECT 'locked';
                    DO SLEEP(600); INSERT INTO shop.batch VALUES (1)";
            let mut job = hosts.servers[0].order_client().command(batch).stdout(Stdio::piped()).spawn()?;
            BufReader::new(job.stdout.take().context("no output")?).lines().next().context("no lock")??;

            hosts.isolate(0)?;
            hosts.wait_for_writer(Some(0))?;
            let has_ended = job.try_wait()?.is_some();
            job.kill().and_then(|()| job.wait())?;
            ensure!(has_ended, "the batch job still has its session on the old primary");
            ensure!(hosts.sql(0, "SELECT @@read_only + 0")? == "1", "ending the session was enough");
            Ok(())
        })
    }

    mod release {
        use super::*;

        #[test]
        fn hung_primary_is_killed_under_a_lease() -> Result<()> {
            with_hosts(Flavor::MariaDb, HostOptions { overrides: AUTOMATIC, ..PAIR }, |hosts| {
                ensure!(hosts.servers[1].signal(Signal::STOP));
                hosts.wait_for_status("standby h2 is in an unknown state")?;
                hosts.wait_for_status("stopping it as a precaution")?;
                hosts.wait_for_status("BTN-0863")?;
                ensure!(hosts.servers[1].signal(Signal::CONT), "a replica that hangs was killed");
                hosts.wait_until_ready()?;

                ensure!(hosts.servers[0].signal(Signal::STOP));
                hosts.cut_from_coordinators(0)?;
                ensure!(hosts.wait_for_writer(Some(0))? == 1);
                ensure!(hosts.servers[0].has_exited(), "the old primary would commit when it continues");
                Ok(())
            })
        }
    }
}
