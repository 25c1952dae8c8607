//! A MariaDB or MySQL group on the lab's two servers.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use baton_lab::{
    cluster::BatonBinaries,
    mariadb::{self, Flavor, MariaDbServer},
};
use baton_system_tests::eventually;
use baton_test_kit::{products, repository};
use tempfile::TempDir;

use crate::sample_group::{ExampleGroupFixture, PASSWORD};

pub const PORT: u16 = 3307;
const SLEEPING_SESSIONS: &str = "information_schema.processlist WHERE info = 'DO SLEEP(600)'";

pub struct MariaDbPair {
    // This field is declared first so that the servers stop before their data directory is removed.
    pub servers: [MariaDbServer; 2],
    pub group: ExampleGroupFixture,
    /// The group's files. With [`Self::start_product`], also the data that a rejoin saves.
    pub files: TempDir,
}

impl MariaDbPair {
    /// Starts both servers and applies the sample group. Server 0 is the primary and has the table `shop.orders`.
    pub fn start() -> Self {
        let plain = tempfile::tempdir().expect("a directory");
        products::generate_plain_files(&BatonBinaries::locate().expect("the programs are built").baton, plain.path());
        let group =
            ExampleGroupFixture::start(plain.path().join("samples/mariadb"), "shopdb", ["db1", "db2"], ["h1", "h2"]);
        let addresses = [0, 1].map(|member| group.address(member));
        let servers = mariadb::build_pair(&group.world.registry, &group.world.path(""), addresses, PASSWORD);
        let db = Self { servers: servers.expect("two MariaDB servers"), group, files: plain };
        db.apply(&[]);
        db.group.wait_until_healthy();
        db
    }

    pub fn start_with_automatic_failover(lease: &str) -> Self {
        let db = Self::start();
        let automatic = "automatic: { mode: on, any: [writes], for: 1s, grace: 1s, cooldown: 1s, runbook: failover, max_data_loss: 1m }";
        db.apply(&[("runbooks:", &format!("lease: {lease}\n{automatic}\nrunbooks:"))]);
        db.group.wait_until_healthy();
        db
    }

    /// Like [`Self::start`], but uses the built-in product and another port, and Baton's user must use TLS.
    pub fn start_product(flavor: Flavor) -> Self {
        let (files, product) = (tempfile::tempdir().expect("a directory"), flavor.name());
        let bin_dir = match flavor {
            Flavor::MariaDb => flavor.bin_dir(),
            Flavor::MySql(_) => wrap_clients(&flavor.bin_dir(), files.path()),
        };
        let [directory, bin_dir] = [files.path(), &bin_dir].map(|path| path.display().to_string());
        let vars = match flavor {
            Flavor::MariaDb => format!("dump: {directory}/rejoin.sql"),
            Flavor::MySql(_) => format!("save_dir: {directory}, bin_dir: {bin_dir}"),
        };
        let example = repository::read(format!("deploy/products/{product}/1/example.yaml"));
        let (example, _) = example.split_once("vars:").expect("the example ends with its settings");
        // MariaDB's client loads the system's CA certificates, so a sample takes half a second of CPU time.
        let every = if flavor == Flavor::MariaDb { "3s" } else { "1s" };
        let samples = format!("samples: {{ replication: {{ every: {every} }} }}");
        let group = format!("{example}vars: {{ {vars}, port: {PORT} }}\n{samples}\n");
        fs::write(files.path().join("group.yaml"), group).expect("a new file");
        let group = ExampleGroupFixture::start(files.path().to_owned(), "shopdb", ["db1", "db2"], ["h1", "h2"]);
        let [certificate, key] = create_certificate(&group, "server.pem");
        let mut servers = [0, 1].map(|member| {
            let mut server = MariaDbServer::new(flavor, &group.world.path(""), member + 1, group.address(member), PORT);
            server.options = vec![
                format!("--ssl-cert={certificate}"),
                format!("--ssl-key={key}"),
                "--event-scheduler=ON".to_owned(),
            ];
            server
        });
        let options = format!(", MASTER_SSL=1, MASTER_SSL_CA='{certificate}', MASTER_SSL_VERIFY_SERVER_CERT=1");
        mariadb::install_group(&group.world.registry, &mut servers, PASSWORD, &options).expect("two servers");
        let db = Self { servers, group, files };
        db.sql(0, "ALTER USER baton@'127.%' REQUIRE SSL");
        db.group.apply(&[], &[]);
        db.group.wait_until_healthy();
        db
    }

    pub fn apply(&self, replacements: &[(&str, &str)]) {
        let dump = self.group.world.path("rejoin.sql").display().to_string();
        let usual = [("/var/lib/mariadb-copy/rejoin.sql", dump.as_str()), ("max_lag: 10s", "max_lag: 3s")];
        self.group.apply(&["switchover", "failover", "rejoin", "start"], &[&usual, replacements].concat());
    }

    /// Starts a server that was killed.
    pub fn restart(&mut self, member: usize) {
        self.servers[member].start(&self.group.world.registry).expect("the server starts");
    }

    /// Runs statements as root, which can write on a read-only MariaDB server.
    #[track_caller]
    pub fn sql(&self, member: usize, sql: &str) -> String {
        self.servers[member].sql(sql).expect("the statements succeed")
    }

    pub fn wait_for_result(&self, member: usize, sql: &str, expected: &str) {
        eventually(sql, || {
            let actual = self.servers[member].sql(sql).map_err(|error| format!("{error:#}"))?;
            if actual == expected { Ok(()) } else { Err(actual) }
        });
    }

    /// Inserts an order as an application would. Returns whether the server accepted it.
    pub fn insert_order(&self, member: usize, note: &str) -> bool {
        self.servers[member].order_client().insert(note).expect("the client runs")
    }

    pub fn count(&self, member: usize, note: &str) -> String {
        self.sql(member, &format!("SELECT COUNT(*) FROM shop.orders WHERE note = '{note}'"))
    }

    /// Takes a lock in a session that lasts until [`Self::unlock`].
    pub fn lock(&self, member: usize, statement: &str) -> Child {
        let mut client = self.servers[member].root_client();
        client.args(["-e", &format!("{statement}; DO SLEEP(600)")]).stderr(Stdio::null());
        let session = client.spawn().expect("the client runs");
        self.wait_for_result(member, &format!("SELECT COUNT(*) FROM {SLEEPING_SESSIONS}"), "1");
        session
    }

    pub fn unlock(&self, member: usize, mut session: Child) {
        let id = self.sql(member, &format!("SELECT id FROM {SLEEPING_SESSIONS}"));
        self.sql(member, &format!("KILL {id}"));
        session.wait().expect("the client ends");
    }
}

/// Returns a directory of MySQL's clients that read `my.cnf` in `home`, because the host's own file is shared.
fn wrap_clients(bin_dir: &Path, home: &Path) -> PathBuf {
    let wrappers = home.join("bin");
    fs::create_dir(&wrappers).expect("a new directory");
    for name in ["mysql", "mysqldump", "mysqlbinlog"] {
        // Parsing the system's CA certificates would take most of a client's CPU time.
        let environment = format!("MYSQL_HOME={} SSL_CERT_FILE=/dev/null", home.display());
        let script = format!("#!/bin/sh\n{environment} exec {}/{name} \"$@\"\n", bin_dir.display());
        fs::write(wrappers.join(name), script).expect("a new file");
        fs::set_permissions(wrappers.join(name), fs::Permissions::from_mode(0o755)).expect("made executable");
    }
    wrappers
}

/// Returns the paths of a new self-signed certificate for both servers, and of its key.
pub fn create_certificate(group: &ExampleGroupFixture, name: &str) -> [String; 2] {
    let [certificate, key] = [name, "server.key"].map(|name| group.world.path(name).display().to_string());
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=shopdb", "-addext"]);
    openssl.arg(format!("subjectAltName=IP:{},IP:{}", group.address(0), group.address(1)));
    let created = openssl.args(["-out", &certificate, "-keyout", &key]).output().expect("openssl is installed");
    assert!(created.status.success(), "{created:?}");
    [certificate, key]
}
