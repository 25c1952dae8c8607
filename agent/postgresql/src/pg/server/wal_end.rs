//! Reads the end-of-WAL position from the files of a crashed PostgreSQL server.
//!
//! A failover then does not have to start the server, whose crash recovery can take minutes and ends at the same LSN.
//! Every acknowledged commit precedes that LSN. If the LSN is uncertain, none is returned, because the result decides
//! whether a standby is promoted.

use std::{fs, time::Duration};

use baton_agent_host::action::ActionContext;

use super::program::run_pg_program;
use crate::postmaster::{LocalPgServer, LocalPgServerStatus, Lsn, PgControlData};

/// Timeout for scanning the WAL with `pg_waldump`. A longer timeout would gain little, because that much WAL takes
/// minutes to replay anyway.
const WALDUMP_TIMEOUT: Duration = Duration::from_secs(20);
/// The error with which `pg_waldump` normally exits when it reaches the end of the WAL.
const INVALID_RECORD_LENGTH: &str = "invalid record length at ";
const ZERO_LENGTH: &str = "got 0";

/// Whether the server has no processes left and will next start as a standby.
fn is_crashed_and_marked_standby(status: &LocalPgServerStatus) -> bool {
    status.has_crashed() && status.has_standby_signal
}

/// Returns the end-of-WAL LSN, or `None` if it is uncertain. The reason is written to the task output.
pub async fn read_wal_end(server: &LocalPgServer, context: &ActionContext) -> Option<Lsn> {
    let found = try_read_wal_end(server, context).await;
    if let Err(reason) = &found {
        context.output().line(format!("could not determine the end of WAL on {}: {reason}", server.name));
    }
    found.ok()
}

async fn try_read_wal_end(server: &LocalPgServer, context: &ActionContext) -> Result<Lsn, String> {
    let status = server.inspect(context.lookup_timeout()).await.map_err(|fault| fault.message)?;
    // After a promotion, `pg_control` shows the old timeline until the next checkpoint. Scanning that timeline would
    // miss the WAL written since the promotion.
    if server.timeline(&status.control) != status.control.timeline {
        return Err("the server has not written a checkpoint since its promotion".to_owned());
    }
    let end = scan_with_waldump(server, &status.control, context).await?;
    // Inspect the server again after the scan. It may have been started just before `standby.signal` was created, and
    // may have written more WAL since.
    let recheck = server.inspect(context.lookup_timeout()).await.map_err(|fault| fault.message)?;
    if is_crashed_and_marked_standby(&status)
        && is_crashed_and_marked_standby(&recheck)
        && recheck.control == status.control
    {
        return Ok(end);
    }
    Err(format!("the server was started during the WAL scan: {}", recheck.describe()))
}

async fn scan_with_waldump(
    server: &LocalPgServer,
    control: &PgControlData,
    context: &ActionContext,
) -> Result<Lsn, String> {
    let (wal_dir, files) = (server.data.join("pg_wal"), server.wal_files());
    let mut segments = files.iter().filter(|name| is_segment(name));
    let length = segments.find_map(|name| Some(fs::metadata(wal_dir.join(name)).ok()?.len()));
    let bounds = length.and_then(|length| segment_range(&files, length, control));
    let [first, last] = bounds
        .ok_or_else(|| format!("{} does not contain the WAL segment of the last checkpoint", wal_dir.display()))?;
    let arguments = vec![
        "pg_waldump".to_owned(),
        "--quiet".to_owned(),
        format!("--path={}", wal_dir.display()),
        format!("--start={}", control.checkpoint),
        first,
        last,
    ];
    let time_limit = WALDUMP_TIMEOUT.min(context.time_left() / 2);
    match tokio::time::timeout(time_limit, run_pg_program(server, arguments, Vec::new(), context)).await {
        Ok(Err(error)) => parse_wal_end(&error.message).ok_or(error.message),
        Ok(Ok(_)) => Err("pg_waldump did not report the end of WAL".to_owned()),
        Err(_) => Err(format!("pg_waldump did not reach the end of WAL within {time_limit:?}")),
    }
}

/// Whether a file name is that of a WAL segment: timeline and segment number in hexadecimal.
fn is_segment(name: &str) -> bool {
    name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the first and last WAL segment for `pg_waldump` to scan. The first contains the latest checkpoint, and the
/// last is the newest segment on the same timeline.
///
/// Without this range, `pg_waldump` reads the segment size from an arbitrary file and fails if that file is unused. It
/// also waits five seconds for another segment to appear.
fn segment_range(files: &[String], length: u64, control: &PgControlData) -> Option<[String; 2]> {
    let segments_per_xlog_id = (1_u64 << 32).checked_div(length).filter(|number| *number > 0)?;
    let number = control.checkpoint.0 / length;
    let timeline = format!("{:08X}", control.timeline);
    let first = format!("{timeline}{:08X}{:08X}", number / segments_per_xlog_id, number % segments_per_xlog_id);
    let last = files.iter().filter(|name| is_segment(name) && name.starts_with(&timeline)).max()?;
    files.contains(&first).then(|| [first, last.clone()])
}

/// Extracts the end-of-WAL LSN from the error of `pg_waldump`. Only a record length of zero proves the end of WAL; any
/// other error may indicate corruption or leftovers of older WAL.
fn parse_wal_end(error: &str) -> Option<Lsn> {
    let (lsn, found) = error.split_once(INVALID_RECORD_LENGTH)?.1.split_once(':')?;
    lsn.parse().ok().filter(|_| found.contains(ZERO_LENGTH))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::PgControlState;

    /// Regression test: an unused WAL segment made `pg_waldump` fail, so the server had to be started and clients
    /// waited for crash recovery.
    #[test]
    fn wal_scan_runs_from_checkpoint_to_end_of_timeline() {
        let range_for = |checkpoint: u64, length: u64, files: &[&str]| {
            let files: Vec<String> = files.iter().map(|name| (*name).to_owned()).collect();
            let control = PgControlData {
                min_recovery_point: None,
                system: 1,
                state: PgControlState::InProduction,
                checkpoint: Lsn(checkpoint),
                timeline: 10,
            };
            segment_range(&files, length, &control).map(|bounds| bounds.join(" "))
        };
        let files = [
            "0000000A0000000300000002",
            "0000000A.history",
            "0000000A0000000300000001",
            "0000000B0000000300000009",
            "0000000A0000000300000001.00000028.backup",
            "archive_status",
        ];
        let both = Some("0000000A0000000300000001 0000000A0000000300000002".to_owned());
        assert_eq!(range_for(0x3_0100_0028, 16 << 20, &files), both);
        assert_eq!(range_for(0x3_4000_0028, 1 << 30, &files), both);
        assert_eq!(range_for(0x3_0300_0028, 16 << 20, &files), None, "the checkpoint segment is missing");
        assert_eq!((range_for(1, 0, &files), range_for(1, 1 << 40, &files)), (None, None), "invalid segment sizes");
    }

    #[test]
    fn only_zero_record_length_marks_end_of_wal() {
        let error = |detail: &str| {
            format!("pg_waldump ended with exit code 1: pg_waldump: error: error in WAL record at 0/300108: {detail}")
        };
        for (detail, end) in [
            // The first message is from PostgreSQL 13 to 15, the second from 16 and later.
            ("invalid record length at 0/300140: wanted 24, got 0", Some(Lsn(0x30_0140))),
            ("invalid record length at 3/300140: expected at least 24, got 0", Some(Lsn(0x3_0030_0140))),
            ("invalid record length at 0/300140: wanted 24, got 17", None),
            ("incorrect resource manager data checksum in record at 0/300140", None),
            ("unexpected pageaddr 0/1E00000 in log segment 000000010000000000000003, offset 8192", None),
        ] {
            assert_eq!(parse_wal_end(&error(detail)), end, "{detail}");
        }
        let missing = r#"pg_waldump: error: could not find file "000000010000000000000004": No such file or directory"#;
        assert_eq!(parse_wal_end(missing), None);
    }
}
