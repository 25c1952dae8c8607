//! Benchmark driver for Patroni with etcd. It puts an existing primary and its standbys under Patroni's control, as
//! Patroni's manual describes.
//!
//! Tuned, the timings are the shortest that the manual allows (docs/dynamic_configuration.rst): `ttl` 20, `loop_wait` 1 and
//! `retry_timeout` 3. `primary_start_timeout` is 0, so Patroni fails over immediately instead of restarting a killed
//! server. etcd runs as a single node, because that responds faster than three. `synchronous_mode` is `quorum`, which
//! needs Patroni 4.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Result, ensure};
use baton_lab::{
    packages::DatabaseBinaries,
    postgresql::{PostgresServer, PostgresTestServers, servers},
};
use serde_json::{Value, json};

use super::{
    compared_tool::{AUXILIARY_HOST, FailoverTool, OutageEvent, describe_times},
    external_process::{HaToolCommand, HaToolDaemonProcess},
    until, with_logs,
};
use crate::installed;

const INSTALL_HINT: &str = "pip install 'patroni[etcd3]' psycopg2-binary; apt-get install etcd-server";
pub const ETCD_CLIENT_PORT: u16 = 2379;
pub const ETCD_PEER_PORT: u16 = 2380;
/// The port of Patroni's REST API.
const API_PORT: u16 = 8008;
const TUNED: [(&str, u32); 4] = [("ttl", 20), ("loop_wait", 1), ("retry_timeout", 3), ("primary_start_timeout", 0)];
/// Time allowed for Patroni to start the server as a standby, acquire the leader lock, and promote it.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(90);

pub struct PatroniBenchmarkDriver {
    // Fields are dropped in declaration order, so Patroni is killed before etcd and the PostgreSQL servers.
    agents: Vec<HaToolDaemonProcess>,
    etcd: HaToolDaemonProcess,
    world: PostgresTestServers,
    patronictl: PathBuf,
    configuration: PathBuf,
    description: String,
}

impl PatroniBenchmarkDriver {
    pub async fn start(
        world: PostgresTestServers,
        directory: &Path,
        programs: &DatabaseBinaries,
        is_tuned: bool,
    ) -> Result<Self> {
        let ([program, control, etcd], version) = find_programs()?;
        // Stop the servers, because Patroni starts them from now on.
        world.servers.iter().try_for_each(|server| server.run_init_script("stop"))?;
        let etcd_address = world.network.address(AUXILIARY_HOST).to_string();
        let mut etcd =
            HaToolDaemonProcess::new("etcd", "etcd", etcd_command(directory, &etcd, &etcd_address)?, directory);
        etcd.start(&world.registry)?;
        let mut agents = Vec::new();
        for server in &world.servers {
            let file = directory.join(format!("{}.yml", server.name));
            fs::write(
                &file,
                configuration(server, json!({ "host": format!("{etcd_address}:{ETCD_CLIENT_PORT}") }), programs),
            )?;
            let call = HaToolCommand::new(&program, &[&file.display().to_string()]);
            agents.push(HaToolDaemonProcess::new("patroni", &server.name, call, directory));
        }
        let times: &[(&str, u32)] = if is_tuned { &TUNED } else { &[] };
        write_dynamic_configuration(&world.servers[0], times, 50)?;
        let configuration = directory.join(format!("{}.yml", world.servers[0].name));
        let description = format!("{version}; {}; synchronous_mode quorum; one etcd", describe_times(times));
        let mut patroni = Self { agents, etcd, world, patronictl: control, configuration, description };
        let started = patroni.start_all().await;
        with_logs(started, || patroni.log_tail())?;
        Ok(patroni)
    }

    /// Starts Patroni on all hosts. The others join as replicas once the first holds the leader lock.
    async fn start_all(&mut self) -> Result<()> {
        self.agents[0].start(&self.world.registry)?;
        until(STARTUP_TIMEOUT, "primary", async || self.world.servers[0].is_writable().await).await?;
        self.agents[1..].iter_mut().try_for_each(|agent| agent.start(&self.world.registry))?;
        until(STARTUP_TIMEOUT, "standby", async || self.is_ready(0)).await
    }
}

/// Returns the paths of `patroni`, `patronictl` and `etcd`, and Patroni's version.
pub fn find_programs() -> Result<([PathBuf; 3], String)> {
    let found = ["patroni", "patronictl", "etcd"].map(installed::program);
    let [Some(program), Some(control), Some(etcd)] = found else {
        anyhow::bail!("not installed: {INSTALL_HINT}");
    };
    let version = HaToolCommand::new(&program, &["--version"]).output()?.trim().to_owned();
    let major = version.split([' ', '.']).find_map(|part| part.parse::<u32>().ok());
    ensure!(major >= Some(4), "{version} has no quorum commit: {INSTALL_HINT}");
    Ok(([program, control, etcd], version))
}

/// Builds the command for a single etcd node without TLS.
fn etcd_command(directory: &Path, program: &Path, address: &str) -> Result<HaToolCommand> {
    let data = directory.join("etcd");
    fs::create_dir_all(&data)?;
    servers::chown_to_postgres(&data)?;
    let url = |port: u16| format!("http://{address}:{port}");
    let options = [
        ("--name", "etcd".to_owned()),
        ("--data-dir", data.join("data").display().to_string()),
        ("--listen-client-urls", url(ETCD_CLIENT_PORT)),
        ("--advertise-client-urls", url(ETCD_CLIENT_PORT)),
        ("--listen-peer-urls", url(ETCD_PEER_PORT)),
        ("--initial-advertise-peer-urls", url(ETCD_PEER_PORT)),
        ("--initial-cluster", format!("etcd={}", url(ETCD_PEER_PORT))),
    ];
    let args: Vec<&str> = options.iter().flat_map(|(option, value)| [*option, value.as_str()]).collect();
    Ok(HaToolCommand::new(program, &args))
}

/// Writes the cluster-wide settings for the first Patroni agent. Afterwards they are stored only in etcd.
pub fn write_dynamic_configuration(
    primary: &PostgresServer,
    times: &[(&str, u32)],
    max_connections: u32,
) -> Result<()> {
    let mut settings = json!({
        "maximum_lag_on_failover": 1 << 20, "synchronous_mode": "quorum", "synchronous_node_count": 1,
        "postgresql": { "use_pg_rewind": true, "parameters": { "max_connections": max_connections } },
    });
    for (name, value) in times {
        settings[name] = json!(value);
    }

    let file = primary.data().join("patroni.dynamic.json");
    fs::write(&file, settings.to_string())?;
    // Give the file to the postgres user, because `pg_rewind` replaces it and fails without permission to do so.
    servers::chown_to_postgres(&file)
}

/// Builds the Patroni configuration for one server. The result is JSON, which Patroni accepts because it is valid YAML.
pub fn configuration(server: &PostgresServer, etcd: Value, programs: &DatabaseBinaries) -> String {
    let PostgresServer { name, address, port, home, .. } = server;
    let (api, own) = (format!("{address}:{API_PORT}"), format!("{address}:{port}"));
    let postgres = json!({ "username": "postgres" });
    json!({
        "scope": super::BENCHMARK,
        "name": name,
        "restapi": { "listen": api, "connect_address": api },
        "etcd3": etcd,
        "watchdog": { "mode": "off" },
        "postgresql": {
            "listen": own,
            "connect_address": own,
            "use_unix_socket": true,
            "data_dir": server.data(),
            "bin_dir": programs.postgres,
            "pgpass": home.join("pgpass"),
            "authentication": { "superuser": postgres, "replication": postgres, "rewind": postgres },
            "parameters": { "unix_socket_directories": home },
            // If `pg_rewind` fails, Patroni takes a new base backup, so the next round is not blocked.
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
        },
    })
    .to_string()
}

/// Whether Patroni's load balancer health check at `/{endpoint}` returns 200.
fn health_check_passes(server: &PostgresServer, endpoint: &str) -> Result<bool> {
    let Ok(mut stream) = TcpStream::connect((server.address.as_str(), API_PORT)) else { return Ok(false) };
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET /{endpoint} HTTP/1.0\r\n\r\n")?;
    let mut response = Vec::new();
    // Ignore read errors: only the HTTP status line is needed, and the connection may break after it.
    let _ = stream.read_to_end(&mut response);
    let first = String::from_utf8_lossy(&response).lines().next().unwrap_or_default().to_owned();
    Ok(first.contains(" 200 "))
}

pub fn all_health_checks_pass(servers: &[PostgresServer], primary: usize) -> Result<bool> {
    for (host, server) in servers.iter().enumerate() {
        if !health_check_passes(server, if host == primary { "primary" } else { "quorum" })? {
            return Ok(false);
        }
    }
    Ok(true)
}

impl FailoverTool for PatroniBenchmarkDriver {
    fn description(&self) -> String {
        self.description.clone()
    }

    fn world(&self) -> &PostgresTestServers {
        &self.world
    }

    fn switch_over(&mut self, _old: usize, new: usize) -> Result<()> {
        let (file, to) = (self.configuration.display().to_string(), &self.world.servers[new].name);
        let args = ["-c", &file, "switchover", super::BENCHMARK, "--candidate", to, "--force"];
        // `patronictl` exits with 0 even if the switchover was refused.
        let output = HaToolCommand::new(&self.patronictl, &args).output()?;
        ensure!(output.contains("Successfully"), "patronictl switchover: {}", output.trim());
        Ok(())
    }

    fn freeze_agent(&mut self, host: usize) {
        self.agents[host].freeze();
    }

    fn kill_agent(&mut self, host: usize) {
        self.agents[host].kill();
    }

    fn recover_host(&mut self, _event: OutageEvent, host: usize, _primary: usize) -> Result<()> {
        // Patroni starts or rewinds its server automatically.
        self.agents[host].start(&self.world.registry)
    }

    fn is_ready(&self, primary: usize) -> Result<bool> {
        all_health_checks_pass(&self.world.servers, primary)
    }

    fn log_tail(&self) -> String {
        let agents: Vec<String> = self.agents.iter().map(HaToolDaemonProcess::log_tail).collect();
        format!("{}\n{}\n{}", agents.join("\n"), self.etcd.log_tail(), self.world.log_tails())
    }
}
