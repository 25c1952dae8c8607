//! The endpoint for read routing answers 200 only for a standby that shows recent commits.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use anyhow::{Result, ensure};
use baton_lab::postgresql::NAME;
use baton_test_kit::poll::poll_until;

use super::fixture::{HTTP_PORT, HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group};

fn wait_for_response(group: &HealingGroup, host: usize, status: u16, text: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, text, || {
        let mut stream = TcpStream::connect((group.servers[host].address.as_str(), HTTP_PORT))?;
        write!(stream, "GET /groups/{NAME}/readable?max_lag=2s HTTP/1.1\r\nHost: db\r\nConnection: close\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        ensure!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text), "{response}");
        Ok(())
    })
}

mod long {
    use super::*;

    /// A changed collation is readable only if the primary has it too.
    fn check_changed_collation(group: &mut HealingGroup) -> Result<()> {
        group.sql(0, "CREATE COLLATION old (provider = icu, locale = 'en', version = '1')")?;
        group.sql(0, "CREATE TABLE words (word text COLLATE old PRIMARY KEY)")?;
        // A new agent checks the databases at once.
        group.stop_agent(1);
        group.start_agent(1)?;
        group.wait_for_output("status", "on pg2, database postgres was sorted by version 1")?;
        wait_for_response(group, 1, 200, "a2")?;

        // Both hosts have the same library here, so the primary is kept from confirming that.
        let rules = group.servers[0].data().join("pg_hba.conf");
        let rejection = format!("host all all {}/32 reject\n", group.servers[1].address);
        std::fs::write(&rules, rejection + &std::fs::read_to_string(&rules)?)?;
        group.sql(0, "SELECT pg_reload_conf()")?;
        wait_for_response(group, 1, 503, "collation")
    }

    fn check_lag(group: &mut HealingGroup) -> Result<()> {
        wait_for_response(group, 0, 503, "the host is primary")?;
        wait_for_response(group, 2, 200, "a3")?;
        let change = |sql: &str| [sql, "SELECT pg_reload_conf()"].iter().try_for_each(|sql| group.sql(2, sql));
        change("ALTER SYSTEM SET recovery_min_apply_delay = '1h'")?;
        wait_for_response(group, 2, 503, "lag exceeds 2s")?;
        change("ALTER SYSTEM RESET recovery_min_apply_delay")?;
        change("SELECT pg_wal_replay_pause()")?;
        wait_for_response(group, 2, 503, "paused")?;
        change("SELECT pg_wal_replay_resume()")?;

        // The clients' inserts now fail, so the primary is idle.
        group.sql(0, "ALTER TABLE commits RENAME TO idle")?;
        poll_until(RECOVERY_TIMEOUT, "silence", || {
            let age = "SELECT now() - last_msg_receipt_time > '3 s' FROM pg_stat_wal_receiver";
            ensure!(group.query(2, age)? == "true");
            Ok(())
        })?;
        wait_for_response(group, 2, 200, "a3")?;
        group.cut(0, 2)?;
        wait_for_response(group, 2, 503, "why_not")?;
        ensure!(group.query(2, "SELECT status FROM pg_stat_wal_receiver")? == "streaming");
        group.end_faults()
    }

    #[test]
    fn only_a_standby_that_shows_recent_commits_correctly_is_readable() {
        let options = HealingOptions { is_automatic: false, requires_password: true, ..HealingOptions::default() };
        with_group(&options, |group| {
            check_lag(group)?;
            check_changed_collation(group)?;

            group.servers[1].stop_immediately()?;
            wait_for_response(group, 1, 503, "not running")
        });
    }
}
