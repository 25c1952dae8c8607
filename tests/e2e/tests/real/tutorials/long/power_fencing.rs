//! Follows `docs/how-to/power-fencing.md`, with `fence_ipmilan` and OpenIPMI's simulated BMC.

use std::{fs, path::Path};

use anyhow::{Context as _, Result, ensure};
use baton_lab::virtual_host;
use baton_system_tests::code_blocks::read_code_blocks;
use baton_test_kit::poll::poll_until;

use crate::tutorials::{
    postgresql::{allow_remote_writes, follow_sections, group_file, query, wait_until_protected, write_and_replicate},
    site::{DATABASE_HOSTS, PASSWORD, TIMEOUT, TutorialSite, address_of, with_test_addresses},
};

/// The BMC's power switch. `$1` is the host's PID 1.
const CHASSIS: &str = r#"case "$2 $3 $4" in
'get power '*) if [ -e "/proc/$1" ]; then echo power:1; else echo power:0; fi ;;
'set power 0') kill -KILL "$1" ;;
*) exit 1 ;;
esac
"#;
const CONTROLLER: &str = "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02\nmc_enable 0x20\n";

fn init_pid(site: &TutorialSite, host: &str) -> String {
    site.hosts[host].command(&[])[2].clone()
}

fn is_on(site: &TutorialSite, host: &str) -> bool {
    Path::new("/proc").join(init_pid(site, host)).exists()
}

/// Starts a host's BMC on the workstation's node, and returns its address.
fn start_bmc(site: &TutorialSite, host: &str, number: u8) -> Result<String> {
    let [a, b, c, _] = address_of(host).octets();
    let (address, pid) = (format!("{a}.{b}.{c}.{}", 240 + number), init_pid(site, host));
    let settings = format!(
        "name \"{host}\"\nset_working_mc 0x20\nstartlan 1\naddr {address} 623\npriv_limit admin\nallowed_auths_admin md5\n\
         guid a123456789abcdefa123456789abcde{number}\nendlan\nchassis_control \"sh chassis {pid}\"\n\
         user 2 true \"fence\" \"{PASSWORD}\" admin 10 md5\n"
    );
    for (name, text) in [("chassis", CHASSIS), ("controller", CONTROLLER), (&format!("{host}.conf"), &settings)] {
        fs::write(site.path(name), text)?;
    }
    site.run(&format!("ip address add {address}/24 dev eth0"))?;
    site.run(&format!("setsid ipmi_sim -n -p -s . -c {host}.conf -f controller > {host}.log 2>&1 &"))?;
    Ok(address)
}

fn define_group(site: &TutorialSite) -> Result<()> {
    let [secret, keys] = &read_code_blocks("how-to/power-fencing.md")[..] else {
        anyhow::bail!("the page has changed")
    };
    site.follow(secret)?;
    let mut keys = with_test_addresses(&keys.text).replace("--username=fence]", "--username=fence], every: 5s");
    for (number, host) in (1..).zip(DATABASE_HOSTS) {
        keys = keys.replace(&format!("10.9.0.1{number}"), &start_bmc(site, host, number)?);
    }
    let tutorial = group_file();
    let (start, rest) = tutorial.split_once("hosts:\n").context("no hosts")?;
    let variables = rest.split_once("vars:\n").context("no variables")?.1;
    fs::write(site.path("orders.yaml"), start.replace("use: postgresql@3\n", "") + &keys + variables)?;
    site.run("baton policy orders.yaml --to policy")?;
    follow_sections(site, &[4])?;
    site.run("baton apply orders.yaml --reason test").map(drop)
}

/// Writes to one server for as long as the site exists, and logs the start and end of each acknowledged write. The
/// commits are local, so that only fencing can stop them.
fn start_writer(site: &TutorialSite, host: &str) -> Result<()> {
    let server = format!("host={host} port=5433 dbname=postgres user=replicator password={PASSWORD} connect_timeout=2");
    let write =
        format!("timeout 3 psql -Xq '{server}' -c 'SET synchronous_commit = local; INSERT INTO writes DEFAULT VALUES'");
    let script = format!("while :; do begun=$(date +%s%N); {write} && echo $begun $(date +%s%N); sleep 0.1; done");
    fs::write(site.path(&format!("{host}.sh")), script)?;
    site.run(&format!("setsid sh {host}.sh > {host}.writes 2> /dev/null &")).map(drop)
}

fn writes(site: &TutorialSite, host: &str) -> Result<Vec<(u64, u64)>> {
    let parse =
        |line: &str| line.split_once(' ').and_then(|(begun, end)| Some((begun.parse().ok()?, end.parse().ok()?)));
    Ok(fs::read_to_string(site.path(&format!("{host}.writes")))?.lines().filter_map(parse).collect())
}

fn wait_for_writes(site: &TutorialSite, host: &str, count: usize) -> Result<()> {
    poll_until(TIMEOUT, &format!("{count} writes on {host}"), || {
        ensure!(writes(site, host)?.len() >= count, "{}", site.try_run("baton status orders")?.stdout);
        Ok(())
    })
}

#[test]
#[ignore = "needs fence-agents and openipmi: tests/long fleet"]
fn only_an_unreachable_primary_is_powered_off() {
    if !virtual_host::is_supported() {
        return;
    }
    TutorialSite::run_scenario(|site| {
        follow_sections(site, &[1, 2])?;
        define_group(site)?;
        wait_until_protected(site, "db1", 1)?;
        allow_remote_writes(site)?;
        write_and_replicate(site, "db1", "db2", 1)?;

        site.run_on("db2", "echo wrong > /etc/baton/secrets/power_fence")?;
        site.wait_for_output("baton status orders", "sample power-fence of db2")?;
        site.wait_for_output("baton status orders", "the power device does not respond")?;
        site.run_on("db2", "cat > /etc/baton/secrets/power_fence")?;
        wait_until_protected(site, "db1", 1)?;

        site.run_on("db1", "systemctl kill --signal=KILL postgresql@15-orders")?;
        wait_until_protected(site, "db2", 1)?;
        ensure!(is_on(site, "db1") && query(site, "db1", "SELECT pg_is_in_recovery()")? == "t");

        DATABASE_HOSTS.iter().try_for_each(|host| start_writer(site, host))?;
        wait_for_writes(site, "db2", 1)?;
        let routes = ["db1", "witness"].map(|other| format!("ip route add blackhole {}\n", address_of(other))).concat();
        site.run_on("db2", &format!("kill -STOP $(systemctl show -p MainPID --value baton-agent)\n{routes}"))?;
        let before_freeze = writes(site, "db2")?.len();
        wait_for_writes(site, "db1", 10)?;
        ensure!(!is_on(site, "db2"), "the old primary is still running");
        let (old, new) = (writes(site, "db2")?, writes(site, "db1")?);
        ensure!(old.len() > before_freeze, "the frozen host did not keep accepting writes, so the test shows nothing");
        ensure!(old[old.len() - 1].1 < new[0].0, "the writes overlap: {old:?} and {new:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs fence-agents and openipmi: tests/long fleet"]
fn failover_needs_an_operator_if_the_device_fails() {
    if !virtual_host::is_supported() {
        return;
    }
    TutorialSite::run_scenario(|site| {
        follow_sections(site, &[1, 2])?;
        define_group(site)?;
        wait_until_protected(site, "db1", 1)?;
        site.run_on("db2", "echo wrong > /etc/baton/secrets/power_fence")?;
        site.run_on("db1", "kill -STOP $(systemctl show -p MainPID --value baton-agent)")?;
        // A silent agent alone starts no failover.
        site.run_on("db1", "systemctl kill --signal=KILL postgresql@15-orders")?;
        site.wait_for_output("baton runs orders", "aborted")?;
        ensure!(is_on(site, "db1") && query(site, "db2", "SELECT pg_is_in_recovery()")? == "t");
        site.wait_for_output("baton status orders", "skips the power-off")?;

        site.run(&format!("kill -KILL {}", init_pid(site, "db1")))?;
        let run = site.run("baton failover orders --yes --detach")?;
        site.run(&format!("baton watch {} # halts", run.trim()))?;
        site.run(&format!("baton skip {} --reason 'db1 is off' --watch", run.trim()))?;
        poll_until(TIMEOUT, "a commit on db2", || query(site, "db2", "CREATE TABLE written ()").map(drop))
    });
}
