//! Queries the upstream PostgreSQL server in the same way that the standby will connect to it: with the standby's
//! replication role, host and OS user. This detects a missing `pg_hba.conf` entry or a wrong password before the
//! primary changes. The queries use `psql`, which speaks the replication protocol and ships with every server.

use baton_agent_host::action::ActionContext;
use baton_encoding::to_hex;
use baton_model::{action::pg::PgUpstream, outcome::Fault};

use super::{
    conninfo::{UpstreamConninfo, format_parameter},
    databases::ChangedCollation,
    program::run_pg_program,
};
use crate::postmaster::{LocalPgServer, Lsn, switch_point};

/// The first version with `READ_REPLICATION_SLOT`.
const READS_SLOTS: u32 = 15;
/// The SQLSTATE, as `psql` prints it.
const DUPLICATE_OBJECT: &str = "42710";

/// The upstream's response to `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpstreamServerIdentity {
    pub system: u64,
    pub timeline: u32,
    /// The end of the WAL that is available to standbys.
    pub end: Lsn,
}

/// Sends replication commands to the upstream on behalf of the local `server`.
pub struct UpstreamClient<'a> {
    server: &'a LocalPgServer,
    pub conninfo: UpstreamConninfo<'a>,
    context: &'a ActionContext,
}

impl<'a> UpstreamClient<'a> {
    /// Reads the server's current connection options. Call this before the task changes them.
    pub async fn new(
        server: &'a LocalPgServer,
        upstream: &'a PgUpstream,
        context: &'a ActionContext,
    ) -> Result<Self, Fault> {
        Ok(Self { server, conninfo: UpstreamConninfo::load(server, upstream, context).await?, context })
    }

    async fn run_replication_command(&self, command: &str) -> Result<String, Fault> {
        self.run_with_verbosity(command, "default").await
    }

    async fn run_with_verbosity(&self, command: &str, verbosity: &str) -> Result<String, Fault> {
        let Self { server, conninfo, context } = self;
        let target = conninfo.format_argument("dbname=replication replication=true");
        let verbosity = format!("--set=VERBOSITY={verbosity}");
        let arguments = ["psql", "-X", "-A", "-t", "-w", &verbosity, "-d", &target, "-c", command].map(str::to_owned);
        run_pg_program(server, arguments.into(), conninfo.environment(), context).await.map_err(|fault| {
            let PgUpstream { host, port, user, .. } = conninfo.upstream;
            let message = format!(
                "{} cannot open a replication connection to {host}:{port} as {user}: {}",
                server.name, fault.message
            );
            // `psql` has one exit code for all of these.
            let remedy = if fault.message.contains("certificate") {
                format!(
                    "Fix the certificate or the options in primary_conninfo of {}. With sslmode=verify-full the \
                     certificate must be issued for {host}.",
                    server.name
                )
            } else if fault.message.contains("Connection refused") {
                format!("Check that the upstream is running, and listens on {host}:{port}.")
            } else {
                format!(
                    "Add \"host replication {user} ADDRESS scram-sha-256\" to pg_hba.conf on the upstream, and \
                     check the password."
                )
            };
            Fault::new(btn::REPLICATION_CONNECTION_FAILED, message, remedy)
        })
    }

    pub async fn identify_system(&self) -> Result<UpstreamServerIdentity, Fault> {
        let response = self.run_replication_command("IDENTIFY_SYSTEM").await?;
        parse_identify_system(&response).ok_or_else(|| {
            let PgUpstream { host, port, .. } = self.conninfo.upstream;
            let message = format!("IDENTIFY_SYSTEM on {host}:{port} returned an unexpected response: {response:?}");
            Fault::new(
                btn::REPLICATION_CONNECTION_FAILED,
                message,
                "Connect to PostgreSQL directly, not through a connection pooler.",
            )
        })
    }

    pub async fn show_setting(&self, setting: &str) -> Result<String, Fault> {
        Ok(self.run_replication_command(&format!("SHOW {setting}")).await?.trim().to_owned())
    }

    /// Whether the upstream has a slot of this name through which a standby can stream. If that is unknown, streaming
    /// without the slot is the safe choice.
    pub async fn has_physical_slot(&self, name: &str) -> bool {
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            return false;
        }
        if self.server.version < READS_SLOTS {
            // This fails if the name is taken. A temporary slot ends with the session.
            let command = format!("CREATE_REPLICATION_SLOT \"{name}\" TEMPORARY PHYSICAL");
            let error = self.run_with_verbosity(&command, "sqlstate").await.err();
            return error.is_some_and(|fault| fault.message.contains(DUPLICATE_OBJECT));
        }

        // A slot that is missing or invalidated has no position. A logical one causes an error.
        let response = self.run_replication_command(&format!("READ_REPLICATION_SLOT \"{name}\"")).await;
        response.is_ok_and(|row| row.split('|').nth(1).is_some_and(|position| !position.is_empty()))
    }

    /// Whether the upstream is a standby. PostgreSQL 13 has no `in_hot_standby`.
    pub async fn is_in_recovery(&self) -> Result<bool, Fault> {
        Ok(self.show_setting("transaction_read_only").await? == "on")
    }

    /// Whether the upstream is a primary whose last checkpoint is on a timeline before `timeline`.
    pub async fn awaits_checkpoint_on(&self, timeline: u32) -> Result<bool, Fault> {
        let query = format!("SELECT NOT pg_is_in_recovery() AND timeline_id < {timeline} FROM pg_control_checkpoint()");
        self.query_boolean(&query).await
    }

    /// Like `pg_rewind`, this needs access to the database `postgres`.
    pub(super) async fn query_boolean(&self, query: &str) -> Result<bool, Fault> {
        self.query_boolean_in("postgres", query).await
    }

    /// Whether the upstream is a primary with the same version of the collation as this host. False if it cannot be
    /// asked.
    pub async fn has_same_collation(&self, database: &str, collation: &ChangedCollation) -> bool {
        let literal = |text: &str| format!("convert_from(decode('{}', 'hex'), 'UTF8')", to_hex(text.as_bytes()));
        let (function, rows, name) = match collation.is_default {
            true => ("pg_database_collation_actual_version", "pg_database WHERE datname", database),
            false => ("pg_collation_actual_version", "pg_collation WHERE collname", collation.name.as_str()),
        };
        let (actual, name) = (literal(&collation.actual), literal(name));
        let query =
            format!("SELECT NOT pg_is_in_recovery() AND bool_and({function}(oid) = {actual}) FROM {rows} = {name}");

        // The replication role often has access only to `postgres`, which has all but the user's own collations.
        for candidate in [database, "postgres"] {
            match self.query_boolean_in(candidate, &query).await {
                Ok(is_same) => return is_same,
                Err(fault) => tracing::debug!(%fault, "cannot read the upstream's collation version"),
            }
        }
        false
    }

    async fn query_boolean_in(&self, database: &str, query: &str) -> Result<bool, Fault> {
        let Self { server, conninfo, context } = self;
        let target = conninfo.format_argument(&format_parameter("dbname", database));
        let arguments = ["psql", "-X", "-A", "-t", "-w", "-d", &target, "-c", query].map(str::to_owned);
        Ok(run_pg_program(server, arguments.into(), conninfo.environment(), context).await?.trim() == "t")
    }

    /// Returns the LSN at which the upstream server's history forked from `timeline`. A standby with WAL beyond that
    /// LSN cannot follow the upstream. Returns `None` if the upstream is on the same timeline, or if its history does
    /// not include `timeline`.
    pub async fn find_fork_point(
        &self,
        upstream_identity: &UpstreamServerIdentity,
        timeline: u32,
    ) -> Result<Option<Lsn>, Fault> {
        if upstream_identity.timeline <= timeline {
            return Ok(None);
        }
        Ok(switch_point(&self.read_history(upstream_identity.timeline).await?, timeline))
    }

    /// Returns the text of a timeline's history file, which is empty for the first timeline.
    pub async fn read_history(&self, timeline: u32) -> Result<String, Fault> {
        if timeline == 1 {
            return Ok(String::new());
        }
        let response = self.run_replication_command(&format!("TIMELINE_HISTORY {timeline}")).await?;
        // The first column is the history file's name.
        Ok(response.split_once('|').map_or(response.as_str(), |(_, history)| history).to_owned())
    }
}

fn parse_identify_system(response: &str) -> Option<UpstreamServerIdentity> {
    let mut columns = response.trim().split('|');
    Some(UpstreamServerIdentity {
        system: columns.next()?.parse().ok()?,
        timeline: columns.next()?.parse().ok()?,
        end: columns.next()?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identify_system_response_yields_system_id_and_timeline() {
        let identity = UpstreamServerIdentity { system: 7_312_345_678_901_234_567, timeline: 3, end: Lsn(0x500_0060) };
        assert_eq!(parse_identify_system("7312345678901234567|3|0/5000060|\n"), Some(identity));
        assert_eq!(parse_identify_system("?column?\n"), None);
    }
}
