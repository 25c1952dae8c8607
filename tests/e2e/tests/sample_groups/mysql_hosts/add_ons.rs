//! Tests the add-ons for routes and power fencing, and the agents' endpoints.

mod long {
    use std::{
        fs,
        net::SocketAddrV4,
        os::unix::fs::PermissionsExt as _,
        process::{Command, Stdio},
    };

    use anyhow::{Result, ensure};
    use baton_lab::{
        bind::{BindTestServer, ZONE},
        mariadb::{Flavor, MariaDbServer},
        namespaces::network::{self, OUTSIDE},
    };
    use baton_test_kit::poll::poll_until;
    use rustix::process::Signal;

    use super::super::{
        fixture::{GROUP, HOSTS, HTTP_PORT, HostOptions, MySqlHosts, PAIR, TIMEOUT, with_hosts},
        flavor_tests,
    };

    const VIRTUAL_IP: &str = "10.77.0.100";
    /// Like a real one, it reads its options from standard input. The state of a host is a file.
    const FENCE_AGENT: &str = r#"#!/bin/sh
options=$(cat)
off=$(dirname "$0")/$(echo "$options" | sed -n 's/^plug=//p').off
case $options in
*action=off) touch "$off" ;;
*) [ ! -e "$off" ] || exit 2 ;;
esac
"#;

    flavor_tests!(routes_and_endpoints_follow_the_primary, password_change_needs_no_outage_and_no_copy);

    fn get(address: &str, path: &str) -> Result<String> {
        let url = format!("http://{address}:{HTTP_PORT}/groups/{GROUP}/{path}");
        let output =
            Command::new("curl").args(["-s", "--noproxy", "*", "-m", "5", "-w", " %{http_code}", &url]).output()?;
        Ok(String::from_utf8(output.stdout)?)
    }

    fn wait_for_code(server: &MariaDbServer, path: &str, code: &str) -> Result<()> {
        poll_until(TIMEOUT, path, || {
            let response = get(&server.address, path)?;
            ensure!(response.ends_with(code), "{}: {response}", server.address);
            Ok(())
        })
    }

    fn check_routes(hosts: &MySqlHosts, dns: &BindTestServer, primary: usize) -> Result<()> {
        let address = &hosts.servers[primary].address;
        ensure!(dns.dig(&format!("shop.{ZONE}"), "A")? == [format!("5 A {address}")]);
        poll_until(TIMEOUT, "the virtual IP", || {
            let response = get(VIRTUAL_IP, "writable")?;
            let client = MariaDbServer::new(hosts.flavor, hosts.cluster.directory(), 0, VIRTUAL_IP.to_owned(), 3306);
            ensure!(client.order_client().insert("through the virtual IP")?, "no commit through the virtual IP");
            ensure!(response.ends_with("200") && response.contains(&format!("\"h{}\"", primary + 1)), "{response}");
            Ok(())
        })
    }

    /// The servers begin with their own addresses only.
    fn open_servers_to_virtual_ip(hosts: &mut MySqlHosts) -> Result<()> {
        let restart = |hosts: &mut MySqlHosts, host: usize| {
            hosts.servers[host].options.push("--bind-address=*".to_owned());
            hosts.servers[host].kill();
            hosts.servers[host].start(&hosts.registry)
        };
        hosts.wait_for_status("on h1, the server does not listen on the virtual IP")?;

        restart(hosts, 0)?;
        hosts.run("run start", 0)?;
        hosts.wait_for_status("\"reason\":\"the server does not listen on the virtual IP")?;
        ensure!(hosts.run("switchover", 5)?.contains("bind-address"));

        restart(hosts, 1)?;
        hosts.wait_until_ready()
    }

    fn check_readable_while_primary_is_locked(hosts: &MySqlHosts, replica: usize, primary: usize) -> Result<()> {
        let mut backup = hosts.servers[primary].root_client();
        let backup = backup.args(["-e", "FLUSH TABLES WITH READ LOCK; DO SLEEP(600)"]);
        let mut backup = backup.stderr(Stdio::null()).spawn()?;
        let session = "FROM information_schema.processlist WHERE info = 'DO SLEEP(600)'";
        hosts.wait_for_result(primary, &format!("SELECT COUNT(*) {session}"), "1")?;

        wait_for_code(&hosts.servers[replica], "readable", "200")?;
        hosts.sql(primary, &format!("KILL {}", hosts.sql(primary, &format!("SELECT id {session}"))?))?;
        Ok(backup.wait().map(drop)?)
    }

    /// h2 gets the new password as the manual says. h3 is forgotten, and loses its connection.
    fn password_change_needs_no_outage_and_no_copy(flavor: Flavor) -> Result<()> {
        with_hosts(flavor, HostOptions { servers: 3, ..PAIR }, |hosts| {
            let old_connections = "SELECT COUNT(*) FROM information_schema.processlist
                WHERE command LIKE 'Binlog Dump%' AND time > 3";
            hosts.wait_for_result(0, old_connections, "2")?;
            hosts.mark_data(2)?;
            let user = hosts.sql(0, "SELECT CONCAT('baton@', QUOTE(host)) FROM mysql.user WHERE user = 'baton'")?;

            hosts.sql(0, &format!("ALTER USER {user} IDENTIFIED BY 'new-password'"))?;
            wait_for_code(&hosts.servers[0], "writable", "200")?;
            for host in HOSTS {
                fs::write(hosts.cluster.directory().join(host).join("secrets").join(flavor.name()), "new-password")?;
            }
            hosts.wait_for_status(&format!("the replica at {} connected before", hosts.servers[1].address))?;

            hosts.sql(1, "STOP SLAVE; CHANGE MASTER TO MASTER_PASSWORD = 'new-password'; START SLAVE")?;
            hosts.sql(2, "STOP SLAVE IO_THREAD; START SLAVE")?;
            hosts.wait_for_status("the rejoin runbook sets the current password")?;
            hosts.rejoin(2)?;
            ensure!(hosts.has_mark(2)?, "the intact replica was copied");
            ensure!(!hosts.status()?.to_string().contains("connected before"), "the warning remains");
            hosts.check_follows(1, 0)?;
            hosts.check_follows(2, 0)
        })
    }

    fn routes_and_endpoints_follow_the_primary(flavor: Flavor) -> Result<()> {
        let devices = tempfile::tempdir()?;
        let agent = devices.path().join("fence_file");
        fs::write(&agent, FENCE_AGENT)?;
        fs::set_permissions(&agent, fs::Permissions::from_mode(0o755))?;
        let name_server = network::address(OUTSIDE);
        let overrides = format!(
            "hosts: {{ h1: {{ vars: {{ power_device: [--plug=h1] }} }}, h2: {{ vars: {{ power_device: [--plug=h2] }} }} }}
vars:
  virtual_ip: {VIRTUAL_IP}/24
  dns: {{ name: shop.{ZONE}, zone: {ZONE}, server: {name_server} }}
  power_fence: {{ command: [{}] }}",
            agent.display()
        );
        let options =
            HostOptions { add_ons: &["virtual-ip@1", "dns@1", "power-fence@1"], overrides: &overrides, ..PAIR };

        with_hosts(flavor, options, |hosts| {
            let dns = BindTestServer::start_at(SocketAddrV4::new(name_server, 53), &[])?;
            open_servers_to_virtual_ip(hosts)?;
            check_routes(hosts, &dns, 0)?;
            hosts.run("switchover", 0)?;
            check_routes(hosts, &dns, 1)?;
            wait_for_code(&hosts.servers[0], "writable", "503")?;
            wait_for_code(&hosts.servers[0], "readable", "200")?;
            check_readable_while_primary_is_locked(hosts, 0, 1)?;

            hosts.sql(0, "STOP SLAVE SQL_THREAD")?;
            wait_for_code(&hosts.servers[0], "readable", "503")?;
            hosts.sql(0, "START SLAVE")?;
            ensure!(hosts.servers[1].signal(Signal::STOP));
            wait_for_code(&hosts.servers[1], "writable", "503")?;
            ensure!(hosts.servers[1].signal(Signal::CONT));
            hosts.wait_until_ready()?;

            hosts.power_off(1)?;
            hosts.network.unplug(network::HOSTS[1])?;
            hosts.fail_over("", 0)?;
            ensure!(devices.path().join("h2.off").exists(), "the old primary's host was not powered off");
            check_routes(hosts, &dns, 0)
        })
    }
}
