//! A move carries what streaming replication does not, or is refused before anything is stopped.

use std::{path::PathBuf, process::Command};

use anyhow::{Context as _, Result, ensure};
use baton_lab::postgresql::{PostgresServerOptions, servers};
use baton_test_kit::poll::poll_until;

use crate::healing::fixture::{HealingGroup, HealingOptions, NO_RESTART, RECOVERY_TIMEOUT, with_group};

const CARTS: &str = "CREATE UNLOGGED TABLE carts AS SELECT 1";

fn wait_for_value(group: &HealingGroup, host: usize, expression: &str, expected: &str) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, expression, || {
        let value = group.query(host, expression)?;
        ensure!(value == expected, "it is {value}");
        Ok(())
    })
}

/// Expects a harmless refusal, and applies the line that it prints for `setting`.
fn declare_as_printed(group: &mut HealingGroup, setting: &str) -> Result<()> {
    let mut refusal = String::new();
    group.expect_no_harm(|group| {
        refusal = group.run("switchover", &[]).err().context("the role has moved")?.to_string();
        Ok(())
    })?;
    ensure!(group.status()?["open_run"].is_null(), "a run has started: {refusal}");

    let line = refusal.split_once(&format!("{setting}: [")).and_then(|(_, rest)| rest.split_once(']'));
    let (entries, _) = line.with_context(|| format!("no line for {setting}: {refusal}"))?;
    group.reconfigure(&format!("vars: {{ {setting}: [{entries}] }}"))
}

/// Makes only the standby verify its upstream. Returns the root certificate.
fn verify_replication(group: &HealingGroup) -> Result<PathBuf> {
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| group.servers[0].home.join(name));
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=db", "-addext"]);
    openssl.arg(format!("subjectAltName=IP:{},IP:{}", group.servers[0].address, group.servers[1].address));
    let created = openssl.arg("-out").arg(&certificate).arg("-keyout").arg(&key).output()?;
    ensure!(created.status.success(), "{created:?}");
    servers::chown_to_postgres(&key)?;

    let (root, key) = (certificate.display(), key.display());
    group.configure_all(&format!("ssl = on\nssl_cert_file = '{root}'\nssl_key_file = '{key}'"))?;
    group.sql(0, "SELECT pg_reload_conf()")?;
    wait_for_value(group, 0, "current_setting('ssl')", "on")?;

    let conninfo = group.query(1, "current_setting('primary_conninfo')")?;
    let conninfo = format!("{conninfo} sslmode=verify-full sslrootcert={root}");
    group.sql(1, &format!("ALTER SYSTEM SET primary_conninfo = $${conninfo}$$"))?;
    group.sql(1, "SELECT pg_reload_conf()")?;
    wait_until_verifying(group, 1)?;
    group.wait_until_healthy()?;
    Ok(certificate)
}

fn wait_until_verifying(group: &HealingGroup, host: usize) -> Result<()> {
    poll_until(RECOVERY_TIMEOUT, "a standby that verifies its upstream", || {
        let conninfo = group.query(host, "SELECT conninfo FROM pg_stat_wal_receiver WHERE status = 'streaming'")?;
        ensure!(conninfo.contains("verify-full"), "{host} connects with {conninfo}");
        Ok(())
    })
}

#[test]
fn switchover_is_refused_until_nothing_is_left_behind() {
    with_group(&HealingOptions { server_settings: "wal_level = logical".into(), ..HealingOptions::pair() }, |group| {
        let root = verify_replication(group)?;
        group.sql(0, CARTS)?;
        group.sql(0, "SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;

        declare_as_printed(group, "disposable_tables")?;
        declare_as_printed(group, "disposable_slots")?;
        ensure!(group.query(0, "SELECT count(*) FROM carts")? == "1");

        // The standby stays connected without the file.
        let moved = root.with_extension("moved");
        std::fs::rename(&root, &moved)?;
        group.expect_no_harm(|group| {
            let refusal = group.run("switchover", &[]).err().context("the role has moved")?;
            ensure!(refusal.to_string().contains("tls.crt"), "{refusal}");
            Ok(())
        })?;
        std::fs::rename(&moved, &root)?;

        group.run("switchover", &[])?;
        ensure!(group.wait_for_writer()? == 1, "a2 is not the primary");
        wait_until_verifying(group, 0)
    });
}

#[test]
fn failover_ignores_unlogged_rows_and_keeps_verification() {
    with_group(&HealingOptions { overrides: NO_RESTART.to_owned(), ..HealingOptions::pair() }, |group| {
        verify_replication(group)?;
        group.sql(0, CARTS)?;
        group.wait_for_automatic_failover_forecast()?;

        group.servers[0].kill()?;
        wait_for_value(group, 1, "pg_is_in_recovery()", "false")?;
        wait_until_verifying(group, 0)
    });
}

mod release {
    use super::*;

    #[test]
    fn subscription_gets_every_row_despite_a_failover() {
        let options =
            HealingOptions { server_settings: "wal_retrieve_retry_interval = 1s".into(), ..HealingOptions::pair() };
        with_group(&options, |group| {
            let root = group.servers[0].home.parent().context("the server has no parent directory")?.to_owned();
            let endpoints = vec![("publisher".to_owned(), "127.0.0.1".to_owned(), 5432)];
            group.registry.add_data(&root.join("publisher/data"))?;
            let setup = PostgresServerOptions { programs: options.bin_dir(), endpoints, fsync: false };
            let publisher = group.runtime.block_on(servers::build(&root, &setup))?.remove(0);
            let publish = |group: &HealingGroup, sql: &str| group.runtime.block_on(publisher.run(sql));

            // All hosts reach its socket, also during the partition.
            publish(group, "ALTER SYSTEM SET wal_level = logical")?;
            publish(group, &format!("ALTER SYSTEM SET unix_socket_directories = '{}'", publisher.home.display()))?;
            ["stop", "start"].iter().try_for_each(|verb| publisher.run_init_script(verb))?;
            publish(group, "CREATE TABLE payments (id int PRIMARY KEY); CREATE PUBLICATION feed FOR TABLE payments")?;
            group.sql(0, "CREATE TABLE payments (id int PRIMARY KEY)")?;
            let source = format!("CONNECTION 'host={}' PUBLICATION feed", publisher.home.display());
            group
                .sql(0, &format!("CREATE SUBSCRIPTION \"Feed\" {source} WITH (copy_data = false, slot_name = feed)"))?;
            wait_for_value(group, 1, "SELECT subsynccommit FROM pg_subscription", "on")?;
            publish(group, "INSERT INTO payments VALUES (1)")?;
            wait_for_value(group, 1, "SELECT count(*) FROM payments", "1")?;
            group.wait_for_automatic_failover_forecast()?;

            group.isolate(0)?;
            publish(group, "INSERT INTO payments VALUES (2)")?;
            wait_for_value(group, 1, "pg_is_in_recovery()", "false")?;
            group.end_faults()?;
            wait_for_value(group, 1, "SELECT count(*) FROM payments", "2")
        });
    }
}
