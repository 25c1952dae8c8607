//! The programs, options and statements in which MariaDB and MySQL servers differ.

use std::{path::PathBuf, process::Command};

use baton_test_kit::repository;

/// Restarts `mysqld` when it asks for that after a clone, as systemd does. SIGTERM kills it, as in a crash.
const MYSQL_SUPERVISOR: &str = r#"export MYSQLD_PARENT_PID=$$
trap 'kill -KILL $!; wait; exit' TERM
while "$@" & wait $!; [ $? = 16 ]; do :; done"#;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavor {
    MariaDb,
    /// A release series that `tests/setup` installs, such as `8.4`.
    MySql(&'static str),
}

impl Flavor {
    /// The name of the built-in product, its secret, and the client program.
    pub fn name(self) -> &'static str {
        match self {
            Self::MariaDb => "mariadb",
            Self::MySql(_) => "mysql",
        }
    }

    /// MySQL is not on `PATH`, where its programs would hide MariaDB's of the same names.
    pub fn bin_dir(self) -> PathBuf {
        match self {
            Self::MariaDb => "/usr/bin".into(),
            Self::MySql(series) => repository::path(format!("target/mysql-{series}/bin")),
        }
    }

    /// Translates a statement or a column name about replication from MariaDB's terms.
    pub fn translate(self, text: &str) -> String {
        const MYSQL_TERMS: [(&str, &str); 8] = [
            ("_master", "_source"),
            ("_slave", "_replica"),
            ("CHANGE MASTER", "CHANGE REPLICATION SOURCE"),
            ("MASTER_USE_GTID=slave_pos", "SOURCE_AUTO_POSITION=1, SOURCE_RETRY_COUNT=1000000"),
            ("MASTER_", "SOURCE_"),
            ("Master", "Source"),
            ("SLAVE", "REPLICA"),
            ("Slave", "Replica"),
        ];
        let terms = MYSQL_TERMS.iter().filter(|_| self != Self::MariaDb);
        terms.fold(text.to_owned(), |text, (from, to)| text.replace(from, to))
    }

    pub(super) fn client(self) -> Command {
        let mut client = Command::new(self.bin_dir().join(self.name()));
        client.arg("--no-defaults");
        client
    }

    pub(super) fn installer(self) -> Command {
        let (program, options): (_, &[&str]) = match self {
            Self::MariaDb => ("mariadb-install-db", &["--auth-root-authentication-method=normal", "--skip-test-db"]),
            Self::MySql(_) => ("mysqld", &["--initialize-insecure"]),
        };
        let mut command = Command::new(self.bin_dir().join(program));
        command.arg("--no-defaults").args(options).args(self.small_server_options());
        command
    }

    /// Returns the server with the options that the manual requires.
    pub(super) fn server(self) -> Command {
        let mut command;
        match self {
            Self::MariaDb => {
                command = Command::new("/usr/sbin/mariadbd");
                command.args(["--no-defaults", "--log-bin=binlog", "--log-slave-updates", "--gtid-strict-mode"]);
                command.args(["--read-only", "--slave-parallel-threads=8", "--sync-binlog=1"]);
            }
            Self::MySql(_) => {
                command = Command::new("sh");
                command.args(["-c", MYSQL_SUPERVISOR, "sh"]).arg(self.bin_dir().join("mysqld"));
                command.args(["--no-defaults", "--gtid-mode=ON", "--enforce-gtid-consistency", "--super-read-only"]);
                command.args(["--plugin-load-add=mysql_clone.so", "--mysqlx=OFF"]);
                // A clone keeps the old doublewrite files, and a later crash recovery may restore their stale pages.
                command.arg("--innodb-doublewrite=OFF");
            }
        }
        command.args(self.small_server_options());
        command
    }

    /// Settings that make a server small and quick to start.
    fn small_server_options(self) -> [&'static str; 5] {
        let log_size = match self {
            Self::MariaDb => "--innodb-log-file-size=8M",
            Self::MySql(_) => "--innodb-redo-log-capacity=8M",
        };
        [
            log_size,
            "--innodb-buffer-pool-size=16M",
            "--innodb-use-native-aio=0",
            "--innodb-flush-method=fsync",
            "--skip-name-resolve",
        ]
    }
}
