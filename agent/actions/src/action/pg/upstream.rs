//! Queries the upstream PostgreSQL server in the same way that the standby will connect to it: with the standby's
//! replication role, host and OS user. This detects a missing `pg_hba.conf` entry or a wrong password before the
//! primary changes. The queries use `psql`, which speaks the replication protocol and ships with every server.

use baton_model::{action::pg::PgUpstream, outcome::Fault};

use super::conninfo::UpstreamConninfo;
use crate::{
    action::ActionContext,
    host::{
        postmaster::{LocalPgServer, Lsn, switch_point},
        program::{OutputCaptureMode, ProgramOutput, ProgramSpec},
    },
    secrets::Secret,
};

/// The upstream's response to `IDENTIFY_SYSTEM`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct UpstreamServerIdentity {
    pub system: u64,
    pub timeline: u32,
    /// The end of the WAL that is available to standbys.
    pub end: Lsn,
}

/// Runs a PostgreSQL program of the server's version as the server's OS user. Pass secrets in the environment, which
/// process listings do not show.
pub(super) async fn run_pg_program(
    server: &LocalPgServer,
    arguments: Vec<String>,
    environment: Vec<(String, Secret)>,
    context: &ActionContext,
) -> Result<String, Fault> {
    let name = arguments.first().cloned().unwrap_or_default();
    successful_output(&name, &run_pg_program_to_exit(server, arguments, environment, context).await?)
}

/// Like [`run_pg_program`], but a failure of the program is not an error.
pub(super) async fn run_pg_program_to_exit(
    server: &LocalPgServer,
    mut argv: Vec<String>,
    environment: Vec<(String, Secret)>,
    context: &ActionContext,
) -> Result<ProgramOutput, Fault> {
    if let Some(program) = argv.first_mut() {
        *program = server.program(program)?;
    }
    let program = ProgramSpec {
        argv,
        environment,
        user: Some(server.owner.clone()),
        capture: OutputCaptureMode::Response,
        ..ProgramSpec::default()
    };
    program.run(context).await.map_err(|error| error.fault())
}

/// Returns the program's standard output, or an error with its standard error if it failed.
pub(super) fn successful_output(name: &str, exit: &ProgramOutput) -> Result<String, Fault> {
    if exit.is_success() {
        return Ok(String::from_utf8_lossy(&exit.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&exit.stderr).trim().replace('\n', "; ");
    Err(Fault::new(
        "BTN-0839",
        format!("PostgreSQL program {name} ended with {}: {stderr}", exit.format_status()),
        "Fix the reported problem, then retry the step.",
    ))
}

async fn run_replication_command(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    command: &str,
    context: &ActionContext,
) -> Result<String, Fault> {
    let target = conninfo.format_argument("dbname=replication replication=true");
    let arguments = ["psql", "-X", "-A", "-t", "-w", "-d", &target, "-c", command].map(str::to_owned);
    run_pg_program(server, arguments.into(), conninfo.environment(), context).await.map_err(|fault| {
        let PgUpstream { host, port, user, .. } = conninfo.upstream;
        let message = format!(
            "{} cannot open a replication connection to {host}:{port} as {user}: {}",
            server.name, fault.message
        );
        let remedy = match fault.message.contains("certificate") {
            true => format!(
                "Fix the certificate or the options in primary_conninfo of {}. With sslmode=verify-full the \
             certificate must be issued for {host}.",
                server.name
            ),
            false => format!(
                "Add \"host replication {user} ADDRESS scram-sha-256\" to pg_hba.conf on the upstream, and \
             check the password."
            ),
        };
        Fault::new("BTN-0840", message, remedy)
    })
}

pub(super) async fn identify_system(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    context: &ActionContext,
) -> Result<UpstreamServerIdentity, Fault> {
    let response = run_replication_command(server, conninfo, "IDENTIFY_SYSTEM", context).await?;
    parse_identify_system(&response).ok_or_else(|| {
        let PgUpstream { host, port, .. } = conninfo.upstream;
        let message = format!("IDENTIFY_SYSTEM on {host}:{port} returned an unexpected response: {response:?}");
        Fault::new("BTN-0840", message, "Connect to PostgreSQL directly, not through a connection pooler.")
    })
}

pub(super) async fn show_setting(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    setting: &str,
    context: &ActionContext,
) -> Result<String, Fault> {
    Ok(run_replication_command(server, conninfo, &format!("SHOW {setting}"), context).await?.trim().to_owned())
}

/// Returns the name of the replication slot that the upstream server used while it was a standby, or an empty string.
/// PostgreSQL keeps `primary_slot_name` after a promotion.
pub(super) async fn read_former_slot_name(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    context: &ActionContext,
) -> Result<String, Fault> {
    show_setting(server, conninfo, "primary_slot_name", context).await
}

/// Whether the upstream is a standby. PostgreSQL 13 has no `in_hot_standby`.
pub(super) async fn is_in_recovery(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    context: &ActionContext,
) -> Result<bool, Fault> {
    Ok(show_setting(server, conninfo, "transaction_read_only", context).await? == "on")
}

fn parse_identify_system(response: &str) -> Option<UpstreamServerIdentity> {
    let mut columns = response.trim().split('|');
    Some(UpstreamServerIdentity {
        system: columns.next()?.parse().ok()?,
        timeline: columns.next()?.parse().ok()?,
        end: columns.next()?.parse().ok()?,
    })
}

/// Returns the LSN at which the upstream server's history forked from `timeline`. A standby with WAL beyond that LSN
/// cannot follow the upstream. Returns `None` if the upstream is on the same timeline, or if its history does not
/// include `timeline`.
pub(super) async fn find_fork_point(
    server: &LocalPgServer,
    conninfo: &UpstreamConninfo<'_>,
    upstream_identity: &UpstreamServerIdentity,
    timeline: u32,
    context: &ActionContext,
) -> Result<Option<Lsn>, Fault> {
    if upstream_identity.timeline <= timeline {
        return Ok(None);
    }
    let response =
        run_replication_command(server, conninfo, &format!("TIMELINE_HISTORY {}", upstream_identity.timeline), context)
            .await?;
    // The first column is the history file's name.
    Ok(switch_point(response.split_once('|').map_or(response.as_str(), |(_, history)| history), timeline))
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
