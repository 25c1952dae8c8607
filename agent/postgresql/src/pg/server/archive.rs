//! Observes a server's archiver. A stopping server waits until all WAL is archived, which extends the downtime for its
//! clients.

use std::time::Duration;

use baton_agent_host::{
    action::{ActionContext, ActionFailure, PollBackoff},
    system::processes::ProcessInfo,
};
use baton_model::outcome::Fault;
use tokio::time::Instant;

use crate::{postgres::PgSession, postmaster::LocalPgServer};

/// Maximum interval between polls of the archiver.
const ARCHIVER_POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Returns the first file that is overdue, in the archiver's order, and whether the last attempt failed. A failure counts
/// after 15 s, because the archiver retries, and a hung or slow command after 5 minutes.
const OVERDUE_QUERY: &str = "SELECT coalesce(min(name) FILTER (WHERE name LIKE '%.history.ready'), min(name)),
    bool_or(has_failed) FROM pg_ls_archive_statusdir(),
    (SELECT coalesce(last_failed_time > coalesce(last_archived_time, '-infinity'), false) AS has_failed
        FROM pg_stat_archiver) AS archiver
    WHERE current_setting('archive_mode') <> 'off' AND name LIKE '%.ready'
    AND modification < now() - CASE WHEN has_failed THEN interval '15 s' ELSE '5 min' END";

/// Says why a primary's WAL does not reach the archive, if it does not.
pub async fn describe_archive_failure(session: &PgSession) -> Result<Option<String>, Fault> {
    let row = session.row(OVERDUE_QUERY, &[]).await?;
    Ok(row.get::<_, Option<&str>>(0).map(|file| match (file.trim_end_matches(".ready"), row.get(1)) {
        (file, true) => format!("archiving {file} fails"),
        (file, false) => format!("{file} has waited for the archiver for more than 5 minutes"),
    }))
}

/// Waits until the archiver has finished the current WAL file and its backlog. A shutdown would have to wait for that
/// too, so it is better to wait now, while the server still serves clients. An archiver that fails is not waited for.
pub async fn wait_for_archiver(
    server: &LocalPgServer,
    within: Duration,
    context: &ActionContext,
) -> Result<(), ActionFailure> {
    let until = Instant::now() + within;
    let mut backoff = PollBackoff::up_to(ARCHIVER_POLL_INTERVAL_MAX);
    let (mut first, mut was_idle) = (None, false);
    loop {
        let current = file_being_archived(&server.inspect(context.lookup_timeout()).await?.processes);
        let backlog = count_ready_files(server);
        let has_moved_on = current.is_none() || *first.get_or_insert_with(|| current.clone()) != current;
        // A working archiver is idle only for a moment between two files.
        if backlog <= 1 && has_moved_on || current.is_none() && was_idle {
            return Ok(());
        }
        was_idle = current.is_none();

        let work = format!("{}, with {backlog} file(s) left", current.as_deref().unwrap_or("WAL"));
        context.progress(format!("{} is archiving {work}", server.name), None);
        if Instant::now() >= until || !backoff.pause(context).await {
            let message = format!(
                "PostgreSQL server {} was not stopped: archive_command is still processing {work}",
                server.name
            );
            let remedy = "Stopping now would block clients until archiving finishes. Wait for the archiver, or find \
                 out why archive_command is slow. Then retry the step.";
            return Err(Fault::new(btn::PG_STOP_TIMED_OUT, message, remedy).into());
        }
    }
}

fn count_ready_files(server: &LocalPgServer) -> usize {
    let files = server.data.join("pg_wal/archive_status").read_dir().into_iter().flatten().flatten();
    files.filter(|file| file.path().extension().is_some_and(|extension| extension == "ready")).count()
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
