//! Sets up Slony-I replication between the two appliances of an organisation with slonik, and waits until the
//! subscription is active.
//!
//! This creates the initial state for failover tests, without using Baton.

use std::{fmt::Write as _, path::Path, path::PathBuf, process::Stdio, time::Duration};

use tokio::{io::AsyncWriteExt, process::Command, time::timeout};

use super::{
    CLUSTER, SET_COMMENT, TestEnvironmentError,
    appliance::{ApplianceDatabase, HorizonAppliance},
    postgres::PostgresEndpoint,
};

/// The timing settings of a Slony daemon (slon): how often the origin creates a SYNC event, and how long an idle daemon
/// sleeps. Both limit the number of rows that a crash can lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlonSyncIntervals {
    /// The slon's sync check interval (option `-s`), in milliseconds.
    pub sync_interval_ms: u32,
    /// The slon's sync interval timeout (option `-t`), in milliseconds.
    pub sync_interval_timeout_ms: u32,
}

impl SlonSyncIntervals {
    /// The recommended settings, with under a second of lag.
    pub const TUNED: Self = Self { sync_interval_ms: 200, sync_interval_timeout_ms: 1000 };
    /// Slony's defaults, with several seconds of lag.
    pub const DEFAULT: Self = Self { sync_interval_ms: 2000, sync_interval_timeout_ms: 10000 };

    /// Formats the settings as slon command-line options.
    pub fn options(self) -> String {
        format!("-s {} -t {}", self.sync_interval_ms, self.sync_interval_timeout_ms)
    }
}

/// One database that Slony replicates between two appliances. `origin` is Slony node 1 and `subscriber` is Slony node
/// 2.
#[derive(Debug, Clone)]
pub struct SlonyReplicationPair<'a> {
    /// The writable appliance.
    pub origin: &'a HorizonAppliance,
    /// The read-only appliance.
    pub subscriber: &'a HorizonAppliance,
    pub database: ApplianceDatabase,
}

/// The tables and sequences that Slony replicates. These are all that the system catalogue lists, except Slony's own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicatedRelations {
    /// The schema-qualified names of the replicated tables.
    pub tables: Vec<String>,
    /// The schema-qualified names of the replicated sequences.
    pub sequences: Vec<String>,
}

impl ReplicatedRelations {
    /// Reads the tables and sequences from the catalogue.
    pub async fn read(endpoint: &PostgresEndpoint) -> Result<Self, TestEnvironmentError> {
        let rows = endpoint
            .connect()
            .await?
            .query(
                "select c.relkind = 'r', quote_ident(n.nspname) || '.' || quote_ident(c.relname)
                   from pg_class c join pg_namespace n on n.oid = c.relnamespace
                  where c.relkind in ('r', 'S') and c.relpersistence = 'p'
                    and n.nspname !~ '^(pg_|information_schema$)' and n.nspname <> '_slony' order by 2",
                &[],
            )
            .await
            .map_err(endpoint.sql_error("list the tables and sequences"))?;
        let mut relations = Self::default();
        for row in rows {
            if row.get(0) { &mut relations.tables } else { &mut relations.sequences }.push(row.get(1));
        }
        Ok(relations)
    }
}

/// Runs slonik scripts.
#[derive(Debug, Clone)]
pub struct SlonikRunner {
    /// The path of the `slonik` binary.
    pub program: PathBuf,
    /// The libpq password file. Scripts never contain a password, because Slony would store it in clear text.
    pub pgpass: PathBuf,
}

impl SlonyReplicationPair<'_> {
    fn conninfo(&self, appliance: &HorizonAppliance) -> String {
        let (address, port, database) = (appliance.address, appliance.database_port, self.database);
        format!("host={address} port={port} dbname={database} user=slony connect_timeout=5")
    }

    /// Returns the preamble of every slonik script: the cluster name and the conninfo of both nodes.
    pub fn preamble(&self) -> String {
        let (one, two) = (self.conninfo(self.origin), self.conninfo(self.subscriber));
        format!("cluster name = {CLUSTER};\nnode 1 admin conninfo = '{one}';\nnode 2 admin conninfo = '{two}';\n")
    }

    /// Returns the slonik script that creates the Slony nodes, the connection paths between them, and the replication
    /// set. Run it before starting the Slony daemons, because a daemon that finds no connection path sleeps for ten
    /// seconds.
    pub fn initialization(&self, relations: &ReplicatedRelations) -> String {
        let (one, two) = (self.conninfo(self.origin), self.conninfo(self.subscriber));
        let (a, b) = (&self.origin.name, &self.subscriber.name);
        let mut script = self.preamble();
        script += &format!(
            "init cluster (id = 1, comment = '{a}');\nstore node (id = 2, comment = '{b}', event node = 1);\n\
             store path (server = 1, client = 2, conninfo = '{one}');\nstore path (server = 2, client = 1, conninfo = '{two}');\n\
             create set (id = 1, origin = 1, comment = '{SET_COMMENT}');\n"
        );
        for (number, table) in relations.tables.iter().enumerate() {
            let number = number + 1;
            let _ = writeln!(
                script,
                "set add table (set id = 1, origin = 1, id = {number}, fully qualified name = '{table}');"
            );
        }
        for (number, sequence) in relations.sequences.iter().enumerate() {
            let number = number + 1;
            let _ = writeln!(
                script,
                "set add sequence (set id = 1, origin = 1, id = {number}, fully qualified name = '{sequence}');"
            );
        }
        script
    }

    /// Returns the slonik script that subscribes node 2 to the replication set, then waits for the initial copy and one
    /// more SYNC event.
    pub fn subscription(&self) -> String {
        let wait = "wait for event (origin = 1, confirmed = 2, wait on = 1, timeout = 60);\n";
        let subscribe = "subscribe set (id = 1, provider = 1, receiver = 2, forward = yes);\n";
        format!("{}{subscribe}{wait}sync (id = 1);\n{wait}", self.preamble())
    }

    /// Returns the script that creates a SYNC on the origin and waits for the subscriber to confirm it. While the
    /// origin is up, this proves that the subscriber has caught up.
    pub fn catch_up(&self) -> String {
        let wait = "sync (id = 1);\nwait for event (origin = 1, confirmed = 2, wait on = 1, timeout = 60);\n";
        format!("{}{wait}", self.preamble())
    }
}

impl SlonikRunner {
    /// Runs a script to completion. The timeout is needed because some of slonik's waits have none.
    pub async fn run(&self, what: &str, script: &str, within: Duration) -> Result<(), TestEnvironmentError> {
        let mut child = Command::new(&self.program)
            .env("PGPASSFILE", &self.pgpass)
            .env("PGOPTIONS", "-c client_min_messages=warning")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|source| TestEnvironmentError::Start { what: what.to_owned(), source })?;
        if let Some(mut input) = child.stdin.take() {
            // Ignore write errors. If slonik exits before it has read the whole script, its exit code and output show
            // why.
            drop(input.write_all(script.as_bytes()).await);
        }
        let Ok(result) = timeout(within, child.wait_with_output()).await else {
            return Err(TestEnvironmentError::ProgramTimeout {
                what: what.to_owned(),
                seconds: within.as_secs(),
                output: "slonik was killed".into(),
            });
        };
        let output = result.map_err(|source| TestEnvironmentError::Start { what: what.to_owned(), source })?;
        if output.status.success() {
            return Ok(());
        }
        let combined_output =
            format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        Err(TestEnvironmentError::Program {
            what: what.to_owned(),
            status: output.status.to_string(),
            output: combined_output.trim().to_owned(),
        })
    }
}

/// Runs one of an appliance's scripts.
pub(super) async fn run_script(path: &Path, arguments: &[&str]) -> Result<String, TestEnvironmentError> {
    let mut command = Command::new(path);
    command.args(arguments).current_dir("/");
    super::postgres::run_to_completion(&path.display().to_string(), command, Duration::from_secs(60)).await
}
