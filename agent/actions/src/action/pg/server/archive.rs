//! Observes a server's archiver. A stopping server waits until all WAL is archived, which extends the downtime for its
//! clients.

use std::time::Duration;

use baton_model::outcome::Fault;
use tokio::time::Instant;

use crate::{
    action::{ActionContext, ActionFailure, PollBackoff},
    host::{postgres::PgSession, postmaster::LocalPgServer, processes::ProcessInfo},
};

/// Maximum interval between polls of the archiver.
const ARCHIVER_POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Returns the oldest file that is overdue, and whether the last attempt failed. A failure counts after 15 s, because
/// the archiver retries, and a hung or slow command after 5 minutes.
const OVERDUE_QUERY: &str = "SELECT min(name), bool_or(has_failed) FROM pg_ls_archive_statusdir(),
    (SELECT coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false) AS has_failed
        FROM pg_stat_archiver) AS archiver
    WHERE name LIKE '%.ready' AND modification < now() - CASE WHEN has_failed THEN interval '15 s' ELSE '5 min' END";

/// Says why a primary's WAL does not reach the archive, if it does not.
pub async fn describe_archive_failure(session: &PgSession) -> Result<Option<String>, Fault> {
    let row = session.row(OVERDUE_QUERY, &[]).await?;
    Ok(row.get::<_, Option<&str>>(0).map(|file| match (file.trim_end_matches(".ready"), row.get(1)) {
        (file, true) => format!("archiving {file} fails"),
        (file, false) => format!("{file} has waited for the archiver for more than 5 minutes"),
    }))
}

/// Waits until `archive_command` has finished with the current WAL file. A shutdown would have to wait for that too, so
/// it is better to wait now, while the server still serves clients.
pub async fn wait_for_archiver(
    server: &LocalPgServer,
    within: Duration,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let until = Instant::now() + within;
    let first = file_being_archived(&server.inspect(context.lookup_timeout()).await?.processes);
    let Some(file) = &first else { return Ok(()) };
    context.progress(format!("{} is archiving {file}", server.name), None);
    let mut backoff = PollBackoff::up_to(ARCHIVER_POLL_INTERVAL_MAX);
    while file_being_archived(&server.inspect(context.lookup_timeout()).await?.processes) == first {
        if Instant::now() >= until || !backoff.pause(context).await {
            let message = format!(
                "PostgreSQL server {} was not stopped: archive_command is still processing {file}",
                server.name
            );
            let remedy = "Stopping now would block clients until archiving finishes. Find out why archive_command is \
                 slow, then retry the step.";
            return Err(Fault::new(btn::PG_STOP_TIMED_OUT, message, remedy).into());
        }
    }
    Ok(())
}

/// The file being archived, according to the archiver's process title.
fn file_being_archived(processes: &[ProcessInfo]) -> Option<String> {
    let file = |process: &ProcessInfo| {
        Some(process.arguments.join(" ").split_once("archiver archiving ")?.1.trim().to_owned())
    };
    processes.iter().find_map(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a server with a hung archiver was stopped for a switchover, and writes were blocked until the step
    /// timed out.
    #[test]
    fn wal_file_being_archived_is_parsed_from_archiver_process_title() {
        let titled = |title: &str| {
            let (parent, group, started_ticks, uid) = (1, 1, 1, 100);
            let arguments = vec![title.to_owned()];
            file_being_archived(&[ProcessInfo {
                pid: 7,
                parent,
                group,
                started_ticks,
                executable: None,
                arguments,
                uid,
                unreadable: false,
            }])
        };
        for title in [
            "postgres: archiver archiving 00000001000000000000000A",
            "postgres: 15/main: archiver archiving 00000001000000000000000A",
        ] {
            assert_eq!(titled(title).as_deref(), Some("00000001000000000000000A"));
        }
        for title in [
            "postgres: archiver last was 000000010000000000000009",
            "postgres: archiver failed on 00000002.history",
            "postgres: archiver",
        ] {
            assert_eq!(titled(title), None, "{title}: the stop waits for it a few seconds at most");
        }
    }
}
