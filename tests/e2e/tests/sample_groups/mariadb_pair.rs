//! The MariaDB sample group on the lab's two servers.

use std::process::{Child, Stdio};

use baton_lab::{
    cluster::BatonBinaries,
    mariadb::{self, MariaDbServer},
};
use baton_system_tests::eventually;
use baton_test_kit::products;
use tempfile::TempDir;

use crate::sample_group::{ExampleGroupFixture, PASSWORD};

const SLEEPING_SESSIONS: &str = "information_schema.processlist WHERE info = 'DO SLEEP(600)'";

pub struct MariaDbPair {
    // This field is declared first so that the servers stop before their data directory is removed.
    pub servers: [MariaDbServer; 2],
    pub group: ExampleGroupFixture,
    _plain_files: TempDir,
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
        let db = Self { servers: servers.expect("two MariaDB servers"), group, _plain_files: plain };
        db.apply(&[]);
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

    /// Runs statements as root, which can write on a read-only server.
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
        mariadb::insert_order(&self.servers[member].address, note).expect("the client runs")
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
