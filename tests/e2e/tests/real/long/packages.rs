//! Failover tests with MariaDB, Redis, nginx and webfs from Debian packages. Each host has its own installation and its
//! own data.

use std::{fs::OpenOptions, io::Write as _};

use anyhow::{Context as _, Result};
use baton_lab::{
    namespaces::network::HOSTS,
    packages::{self, DebianPackage},
    virtual_host::{self, VirtualHost},
};

use crate::{
    host::AGENT,
    moves::RoleChangeScenario,
    service::{ClientWriteProtocol, PackagedService},
    world::VirtualHostTestEnvironment,
};

const HTTP_REQUEST: &str = "GET / HTTP/1.0\r\n\r\n";
const HTTP_OK: &str = "HTTP/1.1 200";

const SERVICES: [PackagedService; 4] = [
    PackagedService { name: "mariadb", unit: "mariadb", protocol: ClientWriteProtocol::MariaDb },
    PackagedService {
        name: "redis",
        unit: "redis-server",
        protocol: ClientWriteProtocol::Text { port: 6379, request: "INCR written\r\n", success_prefix: ":" },
    },
    PackagedService {
        name: "nginx",
        unit: "nginx",
        protocol: ClientWriteProtocol::Text { port: 80, request: HTTP_REQUEST, success_prefix: HTTP_OK },
    },
    // This service has an init script but no systemd unit.
    PackagedService {
        name: "webfs",
        unit: "webfs",
        protocol: ClientWriteProtocol::Text { port: 8000, request: HTTP_REQUEST, success_prefix: HTTP_OK },
    },
];

const SERVERS: [DebianPackage; 4] = [
    DebianPackage { name: "mariadb-server", purpose: "server for failover tests, only on virtual hosts" },
    DebianPackage { name: "redis-server", purpose: "server for failover tests" },
    DebianPackage { name: "nginx", purpose: "server for failover tests" },
    DebianPackage { name: "webfs", purpose: "server for failover tests, with a SysV init script" },
];

const MARIADB: &str = "[mysqld]
bind-address = 0.0.0.0
skip-name-resolve
innodb-buffer-pool-size = 16M
innodb-log-file-size = 8M
innodb-flush-log-at-trx-commit = 0
innodb-flush-method = fsync
innodb-use-native-aio = 0
";
const MARIADB_TABLE: &str = "create database trial; create table trial.written (at bigint); \
                             create user trial@'%' identified by ''; grant all on trial.* to trial@'%'";
const REDIS: &str = "\nbind 0.0.0.0\nprotected-mode no\nsave \"\"\n";

/// Downloads the server packages, which only the virtual hosts install.
fn fetch() -> Result<()> {
    tokio::runtime::Runtime::new()?.block_on(packages::fetch(&SERVERS, |line| println!("{line}")))
}

fn prepare(host: &VirtualHost) -> Result<()> {
    host.write("/var/www/html/index.html", "here\n")?;
    host.write("/etc/mysql/mariadb.conf.d/99-trial.cnf", MARIADB)?;
    let install = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "--no-install-recommends"];
    let names = SERVERS.map(|package| package.name);
    host.run(900, &[&install[..], &["--no-download"][..], &names[..]].concat())?;
    // Debian's script cannot stop webfs: without --exec, start-stop-daemon rejects a PID file that root does not own.
    host.run(60, &["sed", "-i", "s/--stop /--stop --exec $DAEMON /", "/etc/init.d/webfs"])?;
    let configuration = host.path("/etc/redis/redis.conf");
    let mut configuration = OpenOptions::new().append(true).open(configuration).context("open Redis' configuration")?;
    configuration.write_all(REDIS.as_bytes())?;
    host.run(120, &["systemctl", "restart", "redis-server"])?;
    host.run(120, &["systemctl", "start", "mariadb"])?;
    host.run(120, &["mariadb", "--execute", MARIADB_TABLE])?;
    let units = SERVICES.map(|service| format!("{}.service", service.unit));
    let enabled: Vec<&str> = std::iter::once(AGENT).chain(units.iter().map(String::as_str)).collect();
    host.enable(&enabled)?;
    host.run(60, &["systemctl", "daemon-reload"]).map(drop)
}

#[test]
fn packaged_services_fail_over_without_split_brain() {
    if !virtual_host::is_supported() {
        return;
    }
    // Fetch the packages before creating the virtual hosts. Their file systems are overlays on the real machine's file
    // system, which must not change while they exist.
    fetch().expect("packages of Debian");
    let Some(world) = VirtualHostTestEnvironment::build(&SERVICES.map(|service| service.unit)) else { return };
    world.run_scenario(|world| {
        HOSTS.iter().try_for_each(|host| prepare(&world.hosts[host]))?;
        for service in &SERVICES {
            world.take_over(service).with_context(|| format!("take over {}", service.name))?;
        }
        for service in &SERVICES {
            world.move_service(RoleChangeScenario::Planned, service, service.unit)?;
            world.wait_until_healthy(service)?;
        }
        // All services are on one host, so they fail over together.
        let host = world.current_host(&SERVICES[0]);
        world.cut_power(host)?;
        SERVICES.iter().try_for_each(|service| world.wait_until_moved(service))?;
        world.restore_power(host)?;
        SERVICES.iter().try_for_each(|service| world.wait_until_healthy(service))
    });
}
