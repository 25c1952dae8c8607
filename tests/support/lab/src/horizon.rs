//! Simulates VMware Horizon DaaS before 9.0.0 for the `horizon-daas` test environment. Horizon DaaS runs on virtual
//! machines called appliances. Each simulated appliance has services, scripts and files like the vendor's, and a real
//! PostgreSQL server that replicates with real Slony-I.
//!
//! The simulation does not use Baton, so tests can use it to verify Baton's behaviour. It logs service starts and stops
//! itself, queries the servers directly, and kills processes on request. It is based on the vendor's page "Database
//! Failover" and on measurements with Slony-I 2.2.11.
//!
//! **Taken from the vendor's page**: the names and the order of the services, databases, files and scripts; the
//! variables `DB_HOST` and `DB_PASSWORD`; the `capabilities` bits that mark a primary; the result of the query that
//! verifies replication; the two lines of `application.properties`.
//!
//! **Not simulated, but real**: PostgreSQL, and Slony-I with its triggers and its replication daemons (slons).
//!
//! **Assumed**: the key `db.hosts` and the other contents of the properties files; the ports and the HTTP health
//! checks; what the `av-setup` script does, and that it leaves no record; the watchdog for the slons and its start
//! script; the other columns of the table `appliance`. Users can override each assumption in the group's configuration
//! file. The runbooks check the assumptions before they stop the service.
//!
//! The layout of the test environment's directory, `WORLD`:
//!
//! ```text
//! WORLD/processes                  the processes of this environment (see [`crate::processes`])
//! WORLD/sp-a/                      one appliance: its "root directory"
//!   usr/local/desktone/…           the files and scripts of the vendor's procedure
//!   usr/local/xmpms/diagnose/…
//!   bin/service NAME VERB          its service manager
//!   etc/  run/  var/log/           the lab's own settings, pid files, logs
//!   var/effects.log                every start and stop of a service or slon, logged independently of Baton
//!   pgdata/                        its database server
//! ```

pub mod appliance;
pub mod network;
pub mod properties;

mod layout;
mod schema;

pub mod postgres;
pub mod replication;
pub mod verification;

pub mod application;
pub mod power;
pub mod world;

pub use appliance::{ApplianceDatabase, HorizonAppliance, HorizonOrganization, PositionInAppliancePair};
pub use network::LoopbackAddressRange;
pub use postgres::PostgresEndpoint;
pub use world::{HorizonBuildOptions, SimulatedHorizon};

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

/// The Slony cluster name, which determines the schema `_slony`.
pub const CLUSTER: &str = "slony";
/// The comment on the only Slony replication set. The vendor's query for verifying replication prints it.
pub const SET_COMMENT: &str = "All tables and Sequences";

/// An error in building or checking a lab environment.
#[derive(Debug, thiserror::Error)]
pub enum TestEnvironmentError {
    /// Creating a PostgreSQL server failed.
    #[error("{0:#}")]
    Postgres(anyhow::Error),
    /// Listing, registering or killing processes failed.
    #[error(transparent)]
    Processes(#[from] crate::processes::TestProcessError),
    /// A file operation failed.
    #[error("cannot {verb} {}: {source}", path.display())]
    File { verb: &'static str, path: PathBuf, source: std::io::Error },
    /// No loopback address range is free.
    #[error("no free loopback addresses for the test environment: {reason}")]
    Network { reason: String },
    /// A program exited with an error.
    #[error("{what} failed ({status}): {output}")]
    Program { what: String, status: String, output: String },
    /// A program could not be started.
    #[error("cannot start {what}: {source}")]
    Start { what: String, source: std::io::Error },
    /// A program timed out.
    #[error("{what} did not exit within {seconds} s: {output}")]
    ProgramTimeout { what: String, seconds: u64, output: String },
    /// Connecting to a database server failed.
    #[error("cannot connect to database {database} at {address}: {source}")]
    Connect { address: SocketAddr, database: String, source: tokio_postgres::Error },
    /// Connecting timed out, which does not prove that the server is down.
    #[error("no response from database {database} at {address} within {seconds} s")]
    ConnectTimeout { address: SocketAddr, database: String, seconds: u64 },
    /// A server refused a statement.
    #[error("SQL operation failed: {what} on database {database} at {address}: {}", format_postgres_error(source))]
    Sql { what: String, address: SocketAddr, database: String, source: tokio_postgres::Error },
    /// Waiting for a condition timed out.
    #[error("timed out: {what}: condition not met after {seconds} s; last observed: {last_observed}")]
    WaitTimeout { what: String, seconds: u64, last_observed: String },
    /// Replication is broken. Lists every problem found.
    #[error("database {database} does not replicate from {origin} to {subscriber}: {}", findings.join("; "))]
    NotReplicating { database: String, origin: SocketAddr, subscriber: SocketAddr, findings: Vec<String> },
}

/// Formats a PostgreSQL error including the server's message. tokio-postgres alone prints only "db error".
fn format_postgres_error(error: &tokio_postgres::Error) -> String {
    match error.as_db_error() {
        Some(db_error) => {
            format!("{}: {} (SQLSTATE {})", db_error.severity(), db_error.message(), db_error.code().code())
        }
        None => error.to_string(),
    }
}

/// Runs one of the hidden subcommands of `baton-lab`, which implement helper processes such as the simulated services.
/// Returns `None` if `arguments` selects none of them. `arguments` excludes the program name.
///
/// `baton-lab` calls this before it parses its own command line.
pub fn run_hidden_subcommand(arguments: &[String]) -> Option<ExitCode> {
    match arguments {
        [name, path, mark] if name == crate::processes::cleanup::SUBCOMMAND => {
            Some(crate::processes::cleanup::main(std::path::Path::new(path), mark))
        }
        [name, rest @ ..] if name == application::SUBCOMMAND => Some(application::main(rest)),
        [name, rest @ ..] if name == crate::namespaces::component::SUBCOMMAND => {
            Some(crate::namespaces::component::main(rest))
        }
        [name, rest @ ..] if name == crate::machine::program::SUBCOMMAND => Some(crate::machine::program::main(rest)),
        _ => None,
    }
}

/// Finds the `baton-lab` binary. It is either the current executable or one next to the binaries under
/// test. If this returns `None`, build it with `cargo build -p baton-lab`.
pub fn find_lab_binary() -> Option<PathBuf> {
    let current_exe = std::env::current_exe().ok()?;
    if current_exe.file_name()? == "baton-lab" {
        return Some(current_exe);
    }
    let directories = crate::cluster::program_directories().ok()?;
    directories.iter().map(|directory| directory.join("baton-lab")).find(|program| program.is_file())
}
