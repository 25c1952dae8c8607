//! A cut-off primary closes before its successor opens, also for clients that do not wait for a standby.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::PostgresServer;
use baton_test_kit::poll::poll_until;
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;

use super::fixture::{HOSTS, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

const WRITE_INTERVAL: Duration = Duration::from_millis(20);
const INSERT: &str = "INSERT INTO notes DEFAULT VALUES";
const LOCAL_COMMIT: &str = "BEGIN; SET LOCAL synchronous_commit = local; INSERT INTO notes DEFAULT VALUES; COMMIT";
const NEVER: Duration = Duration::from_secs(3600);

/// A client of the first primary that reconnects at once, whatever the server's state.
struct ImpatientClient {
    sql: &'static str,
    last_acknowledged: Arc<Mutex<Option<Instant>>>,
}

impl ImpatientClient {
    /// The client cancels its statement after `cancel_after`. PostgreSQL then acknowledges a commit that waits for a standby.
    fn start(group: &HealingGroup, sql: &'static str, cancel_after: Duration) -> Result<Self> {
        group.sql(0, "CREATE TABLE IF NOT EXISTS notes ()")?;
        let last_acknowledged = Arc::new(Mutex::new(None));
        let (server, record) = (group.servers[0].clone(), last_acknowledged.clone());
        group.runtime.spawn(async move {
            loop {
                let acknowledge = || *record.lock().expect("the lock is not poisoned") = Some(Instant::now());
                if write_until_failure(&server, sql, cancel_after, acknowledge).await.is_err() {
                    sleep(WRITE_INTERVAL).await;
                }
            }
        });

        let client = Self { sql, last_acknowledged };
        poll_until(RECOVERY_TIMEOUT, "the client's first commit", || client.last_acknowledged())?;
        Ok(client)
    }

    fn last_acknowledged(&self) -> Result<Instant> {
        self.last_acknowledged.lock().expect("the lock is not poisoned").context("no commit")
    }
}

async fn write_until_failure(
    server: &PostgresServer,
    sql: &str,
    cancel_after: Duration,
    acknowledge: impl Fn(),
) -> Result<()> {
    let client = server.client().await?;
    loop {
        let mut write = Box::pin(client.batch_execute(sql));
        match timeout(cancel_after, &mut write).await {
            Ok(result) => result?,
            Err(_) => {
                client.cancel_token().cancel_query(NoTls).await?;
                write.await?;
            }
        }
        acknowledge();
        sleep(WRITE_INTERVAL).await;
    }
}

/// Has `fault` replace the first primary, and checks that it acknowledged nothing after its successor's first commit.
fn check_order(
    group: &mut HealingGroup,
    clients: &[ImpatientClient],
    fault: impl FnOnce(&mut HealingGroup) -> Result<()>,
) -> Result<()> {
    fault(group)?;
    let opened = poll_until(RECOVERY_TIMEOUT, "a commit of the successor", || {
        let commits = group.clients.acknowledgements();
        commits.into_iter().find(|commit| commit.host != 0).context("there is none")
    })?;
    group.wait_until_stopped(0)?;

    for client in clients {
        let last = client.last_acknowledged()?;
        ensure!(last < opened.acknowledged, "{:?} succeeded {:?} too late", client.sql, last - opened.acknowledged);
        println!("  last acknowledged {:.2?} before the successor's first commit", opened.acknowledged - last);
    }
    group.check_commits(opened.host)
}

fn start_clients(group: &HealingGroup) -> Result<Vec<ImpatientClient>> {
    let kinds = [(LOCAL_COMMIT, NEVER), (INSERT, Duration::from_millis(100)), (INSERT, Duration::from_secs(5))];
    kinds.into_iter().map(|(sql, cancel_after)| ImpatientClient::start(group, sql, cancel_after)).collect()
}

fn check_read_only(group: &HealingGroup) -> Result<()> {
    let setting = group.query(0, "current_setting('transaction_read_only')");
    // The keeper usually ends the session before it can answer.
    let is_ended = |error: &anyhow::Error| format!("{error:#}").contains("administrator command");
    ensure!(setting.as_ref().map_or_else(is_ended, |value| value == "on"), "it is open: {setting:?}");
    Ok(())
}

/// Cuts the primary off until it has closed, and calls `meanwhile`. The same server must commit again afterwards.
pub fn check_reopening(group: &mut HealingGroup, meanwhile: impl FnOnce(&mut HealingGroup)) -> Result<()> {
    let postmaster = group.servers[0].postmaster();
    group.isolate(0)?;
    poll_until(RECOVERY_TIMEOUT, "a closed primary", || check_read_only(group))?;

    meanwhile(group);
    group.end_faults()?;
    ensure!(group.wait_for_writer()? == 0, "the primary has moved");
    ensure!(group.servers[0].postmaster() == postmaster, "the primary was stopped");
    poll_until(RECOVERY_TIMEOUT, "the end of the keeper", || {
        let keepers = group.query(0, "SELECT count(*) FROM pg_stat_activity WHERE application_name ^@ 'baton gate'")?;
        ensure!(keepers == "0", "it is running");
        Ok(())
    })
}

#[test]
fn cut_off_primary_acknowledges_nothing_after_its_successor() {
    with_group(&HealingOptions::pair(), |group| {
        let clients = start_clients(group)?;
        group.wait_for_automatic_failover_forecast()?;
        check_order(group, &clients, |group| group.isolate(0))?;

        group.end_faults()?;
        let primary = group.wait_until_healthy()?;
        ensure!(group.query(0, "current_setting('default_transaction_read_only')")? == "off", "{} is closed", HOSTS[0]);
        group.check_commits(primary)
    });
}

mod long {
    use super::*;

    fn manual(options: HealingOptions) -> HealingOptions {
        HealingOptions { is_automatic: false, ..options }
    }

    #[test]
    fn primary_with_quorum_fencing_closes_before_its_lease_ends() {
        with_group(&HealingOptions::with_fencing("quorum", ""), |group| {
            let clients = start_clients(group)?;
            check_order(group, &clients, |group| group.isolate(0))
        });
    }

    /// Ends a partition while the primary is shutting down. The agent's death keeps it from killing the server.
    fn interrupt_stop(group: &mut HealingGroup) -> Result<()> {
        let pid_file = group.servers[0].data().join("postmaster.pid");
        group.isolate(0)?;
        poll_until(RECOVERY_TIMEOUT, "the shutdown", || {
            ensure!(std::fs::read_to_string(&pid_file)?.contains("stopping"), "the server is running");
            Ok(())
        })?;

        group.cluster.kill_agent(HOSTS[0]);
        group.end_faults()?;
        group.start_agent(0)
    }

    fn start_during_smart_shutdown(group: &mut HealingGroup) -> Result<()> {
        // The shutdown waits for this session.
        let _session = group.runtime.block_on(group.servers[0].client())?;
        let pid = group.query(0, "split_part(pg_read_file('postmaster.pid'), chr(10), 1)")?;
        ensure!(std::process::Command::new("kill").args(["-TERM", &pid]).status()?.success());
        group.run("start", &[])
    }

    /// After a partition, the shutdown waits for the standbys' connections, which TCP's backoff keeps silent.
    #[test]
    fn start_after_unfinished_stop_keeps_unlogged_tables() {
        with_group(&manual(HealingOptions::default()), |group| {
            group.sql(0, "CREATE UNLOGGED TABLE cache AS SELECT 1")?;
            for stop in [start_during_smart_shutdown, interrupt_stop] {
                group.wait_until_healthy()?;
                stop(group)?;

                ensure!(group.wait_for_writer()? == 0, "the primary has moved");
                ensure!(group.query(0, "SELECT count(*) FROM cache")? == "1", "the unlogged table is empty");
            }
            group.check_commits(0)
        });
    }

    /// After a partition, TCP's backoff keeps the standby on its old connection for a while.
    #[test]
    fn restarted_primary_stays_synchronous_while_standby_reconnects() {
        with_group(&manual(HealingOptions::pair()), |group| {
            // The first time that Baton points a standby to its primary, the standby reconnects anyway.
            group.run("rejoin", &["-i", "member=a2"])?;
            let port = group.query(0, "SELECT client_port FROM pg_stat_replication")?;
            group.isolate(0)?;
            group.silence_connection(0, 1, port.parse()?)?;
            group.wait_until_stopped(0)?;
            group.end_faults()?;

            poll_until(RECOVERY_TIMEOUT, "the restart", || group.query(0, "1"))?;
            std::thread::sleep(Duration::from_secs(10));
            group.sql(1, "SELECT pg_terminate_backend(pid) FROM pg_stat_wal_receiver")?;

            ensure!(group.wait_for_writer()? == 0, "the primary has moved");
            ensure!(
                group.query(0, "current_setting('synchronous_standby_names') <> ''")? == "true",
                "it is asynchronous"
            );
            Ok(())
        });
    }

    #[test]
    fn closed_primary_reopens_when_network_returns() {
        with_group(&manual(HealingOptions::default()), |group| check_reopening(group, |_| {}));
    }

    mod release {
        use super::*;

        #[test]
        fn failover_waits_for_primary_that_still_has_its_standbys() {
            with_group(&HealingOptions::default(), |group| {
                let clients = start_clients(group)?;
                check_order(group, &clients, |group| {
                    group.set_baton_links(0, false)?;
                    group.wait_for_output("status", "no coordinator can reach pg1")?;
                    group.run("failover", &["--to", "a2"])
                })
            });
        }

        #[test]
        fn client_that_overrides_read_only_stops_closed_primary() {
            with_group(&HealingOptions::default(), |group| {
                let sql =
                    "BEGIN READ WRITE; SET LOCAL synchronous_commit = off; INSERT INTO notes DEFAULT VALUES; COMMIT";
                let clients = [ImpatientClient::start(group, sql, NEVER)?];
                check_order(group, &clients, |group| group.isolate(0))
            });
        }
    }
}
