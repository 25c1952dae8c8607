//! Runs the HAProxy backends of `docs/how-to/route-clients.md`.

use std::{fs, process::Command, time::Instant};

use anyhow::{Result, ensure};
use baton_lab::{postgresql::NAME, processes::TestChildProcess};
use baton_system_tests::code_blocks::read_page;
use baton_test_kit::poll::poll_until;
use tokio::time::timeout;
use tokio_postgres::NoTls;

use crate::healing::{
    fixture::{HealingGroup, HealingOptions, RECOVERY_TIMEOUT, with_group},
    routing::EstablishedClient,
};

/// The timeouts are too long to help a client.
const FRONTENDS: &str = "defaults\n mode tcp\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n\
    frontend writes\n bind 127.0.0.1:5000\n default_backend orders\n\
    frontend reads\n bind 127.0.0.1:5001\n default_backend orders-read\n";

const NO_ENDPOINT: &str = "has no [http] table";
const NO_CHECKS: &str = "no health checks reach";

/// Starts HAProxy without the lines that name a server in `omitted`.
fn start_haproxy(group: &HealingGroup, omitted: &[&str]) -> Result<TestChildProcess> {
    let page = read_page("how-to/route-clients.md");
    let backends: String = page
        .split("```")
        .filter_map(|block| block.strip_prefix("text\n   backend"))
        .map(|rest| format!("backend{rest}\n"))
        .collect();
    let listed = backends.split_inclusive('\n').filter(|line| !omitted.iter().any(|server| line.contains(*server)));
    let backends = String::from_iter(listed)
        .replace("10.0.0.11", &group.servers[0].address)
        .replace("10.0.0.12", &group.servers[1].address)
        .replace("/groups/orders/", &format!("/groups/{NAME}/"));

    let file = group.cluster.directory().join("haproxy.cfg");
    fs::write(&file, format!("{FRONTENDS}{backends}"))?;
    let mut command = Command::new("/usr/sbin/haproxy");
    command.arg("-f").arg(&file);
    Ok(TestChildProcess::start(&group.registry, "haproxy", None, command, &file.with_extension("log"))?)
}

/// Waits until several readers in a row reach this server.
fn wait_for_readers(group: &HealingGroup, host: usize) -> Result<()> {
    let read = || async {
        let (client, connection) = tokio_postgres::connect("host=127.0.0.1 port=5001 user=postgres", NoTls).await?;
        tokio::spawn(connection);
        anyhow::Ok(client.query_one("SELECT host(inet_server_addr())", &[]).await?.get::<_, String>(0))
    };
    poll_until(RECOVERY_TIMEOUT, "readers", || {
        (0..4).try_for_each(|_| {
            let address = group.runtime.block_on(async { timeout(RECOVERY_TIMEOUT / 10, read()).await })??;
            ensure!(address == group.servers[host].address, "a reader has reached {address}");
            Ok(())
        })
    })
}

/// Waits until status and the switchover's plan do or do not show the warning. An endpoint is unpolled after 70 seconds.
fn wait_for_warning(group: &HealingGroup, warning: &str, is_expected: bool) -> Result<()> {
    for arguments in [&["status", NAME, "--output=json"][..], &["plan", NAME, "switchover", "--output=json"][..]] {
        poll_until(RECOVERY_TIMEOUT * 2, warning, || {
            let output = String::from_utf8(group.cluster.baton(arguments)?.stdout)?;
            ensure!(!output.is_empty() && output.contains(warning) == is_expected, "{output}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Restarts the standby's agent without `[http]`, as on a replaced host, and then with it.
fn check_missing_endpoint_warning(group: &mut HealingGroup) -> Result<()> {
    let file = group.cluster.agent_directory(&group.servers[1].name).join("agent.toml");
    let original = fs::read_to_string(&file)?;
    let lines = original.lines().filter(|line| *line != "[http]" && !line.starts_with("listen = "));
    let without_endpoint = Vec::from_iter(lines).join("\n");

    for (configuration, is_missing) in [(&without_endpoint, true), (&original, false)] {
        group.stop_agent(1);
        fs::write(&file, configuration)?;
        group.start_agent(1)?;
        wait_for_warning(group, NO_ENDPOINT, is_missing)?;
    }
    Ok(())
}

/// Returns an HAProxy that lists both servers, after one that lists only the primary has raised the warning.
fn check_unlisted_server_warning(group: &HealingGroup) -> Result<TestChildProcess> {
    let incomplete = start_haproxy(group, &["pg2"])?;
    wait_for_readers(group, 0)?;
    wait_for_warning(group, NO_CHECKS, true)?;

    drop(incomplete);
    let haproxy = start_haproxy(group, &[])?;
    wait_for_readers(group, 1)?;
    wait_for_warning(group, NO_CHECKS, false)?;
    Ok(haproxy)
}

#[test]
fn haproxy_moves_writers_and_readers_off_a_lost_host() {
    let options = HealingOptions::pair();
    with_group(&options, |group| {
        let _haproxy = check_unlisted_server_warning(group)?;
        check_missing_endpoint_warning(group)?;
        group.wait_until_healthy()?;
        group.wait_for_automatic_failover_forecast()?;

        let locate = || async { Ok("host=127.0.0.1 port=5000".to_owned()) };
        let writer = EstablishedClient::start(&group.runtime, "HAProxy", &options.bin_dir(), locate);
        let wait_for_writer = || {
            let since = Instant::now();
            poll_until(RECOVERY_TIMEOUT, "a commit", || writer.check(since))
        };
        wait_for_readers(group, 1)?;
        wait_for_writer()?;

        group.power_off(0)?;
        wait_for_writer()?;
        wait_for_readers(group, 1)?;

        group.end_faults()?;
        wait_for_readers(group, 0)
    });
}
