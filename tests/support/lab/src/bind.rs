//! A real BIND server with one zone that accepts signed updates. It contacts no other server.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddrV4, TcpListener},
    process::Command,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use baton_test_kit::poll::poll_until;

use crate::processes::{TestChildProcess, TestProcessRegistry};

pub const ADDRESS: Ipv4Addr = Ipv4Addr::LOCALHOST;
pub const ZONE: &str = "example.test";
/// The TSIG key that may update the zone.
pub const KEY_NAME: &str = "baton";
/// A TSIG key that the server knows, but that may update nothing.
pub const READ_ONLY_KEY_NAME: &str = "reader";
/// The secret of both keys.
pub const KEY_SECRET: &str = "YSBrZXkgZm9yIHRoZSB0ZXN0cyBvZiBkbnMucmVjb3Jk";

/// A `named` process. It is killed on drop.
pub struct BindTestServer {
    pub port: u16,
    address: Ipv4Addr,
    process: Option<TestChildProcess>,
    registry: TestProcessRegistry,
    directory: tempfile::TempDir,
}

impl BindTestServer {
    /// Starts the server on loopback. `records` are additional lines of the zone file, such as `db 60 A 192.0.2.1`.
    pub fn start(records: &[&str]) -> Result<Self> {
        let port = TcpListener::bind((ADDRESS, 0))?.local_addr()?.port();
        Self::start_at(SocketAddrV4::new(ADDRESS, port), records)
    }

    /// Like [`Self::start`], at an address of this thread's network namespace.
    pub fn start_at(socket: SocketAddrV4, records: &[&str]) -> Result<Self> {
        let (address, port) = (*socket.ip(), socket.port());
        let directory = tempfile::tempdir()?;
        let home = directory.path().canonicalize()?;
        let zone = format!("$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A {address}\n{}\n", records.join("\n"));
        fs::write(home.join("zone"), zone)?;
        let configuration = format!(
            "options {{
    directory {home:?}; pid-file none; session-keyfile none;
    listen-on port {port} {{ {address}; }}; listen-on-v6 {{ none; }};
    recursion no; notify no; dnssec-validation no;
}};
controls {{ }};
key {KEY_NAME} {{ algorithm hmac-sha256; secret \"{KEY_SECRET}\"; }};
key {READ_ONLY_KEY_NAME} {{ algorithm hmac-sha256; secret \"{KEY_SECRET}\"; }};
zone {ZONE} {{ type primary; file \"zone\"; update-policy {{ grant {KEY_NAME} zonesub ANY; }}; }};
"
        );
        fs::write(home.join("named.conf"), configuration)?;
        let (registry, _) = TestProcessRegistry::create_with_cleanup(&home)?;
        let mut server = Self { port, address, process: None, registry, directory };
        server.ensure_running()?;
        Ok(server)
    }

    /// Starts a stopped server in this thread's network namespace. The zone keeps its updates.
    pub fn ensure_running(&mut self) -> Result<()> {
        if self.process.is_some() {
            return Ok(());
        }
        let (home, mut command) = (self.directory.path(), Command::new("/usr/sbin/named"));
        command.args(["-g", "-4", "-n", "1", "-c"]).arg(home.join("named.conf")).current_dir(home);
        let process = TestChildProcess::start(&self.registry, "named", None, command, &home.join("log"))
            .context("install the packages bind9 and bind9-dnsutils; tests/run does so")?;
        self.process = Some(process);
        poll_until(Duration::from_secs(60), "answer from named", || self.serial()).with_context(|| self.log()).map(drop)
    }

    /// Kills the server.
    pub fn stop(&mut self) -> Result<()> {
        self.process.take().context("named is already stopped")?.kill();
        Ok(())
    }

    /// Queries the server with `dig`. Returns each record of the answer as `TTL TYPE VALUE`, sorted.
    pub fn dig(&self, name: &str, record_type: &str) -> Result<Vec<String>> {
        let mut command = Command::new("dig");
        command.args([
            "-r",
            &format!("@{}", self.address),
            "-p",
            &self.port.to_string(),
            "-q",
            name,
            "-t",
            record_type,
        ]);
        let output =
            command.args(["+tcp", "+norecurse", "+tries=1", "+noall", "+answer"]).output().context("run dig")?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.success(), "dig {name} {record_type}: {text}");
        // A line has the fields NAME TTL CLASS TYPE VALUE.
        let shorten =
            |line: &str| line.split_whitespace().skip(1).filter(|field| *field != "IN").collect::<Vec<_>>().join(" ");
        let mut records: Vec<String> = text.lines().map(shorten).collect();
        records.sort();
        Ok(records)
    }

    /// The zone's serial number. It starts at 1, and every update that changes the zone adds 1.
    pub fn serial(&self) -> Result<usize> {
        let answer = self.dig(ZONE, "SOA")?;
        Ok(answer.first().and_then(|soa| soa.split(' ').nth(4)).context("the zone is not loaded")?.parse()?)
    }

    /// Changes the zone with `nsupdate`, as another administrator would. `command` is one of its `update` commands.
    pub fn update(&self, command: &str) -> Result<()> {
        let script = self.directory.path().join("update");
        let (address, port, key) = (self.address, self.port, format!("key hmac-sha256:{KEY_NAME} {KEY_SECRET}"));
        fs::write(&script, format!("server {address} {port}\n{key}\nzone {ZONE}\nupdate {command}\nsend\n"))?;
        let output = Command::new("nsupdate").arg("-v").arg(script).output().context("run nsupdate")?;
        ensure!(output.status.success(), "nsupdate: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_else(|error| format!("no log: {error}"))
    }
}
