//! Measures the data of a rehearsal against the primary, because a standby that is cut off believes itself current.

use baton_agent_host::action::ActionContext;
use baton_model::{action::pg::PgUpstream, outcome::Fault, time::TimeSpan};

use super::{Rehearsal, failed};
use crate::{
    pg::server::upstream::{UpstreamClient, UpstreamServerIdentity},
    postgres::PgSession,
    postmaster::LocalPgServer,
};

/// Precedes the answer in the output of a server in single-user mode.
const ANSWER_MARK: &str = "answer=";

/// The end of the primary's WAL when the rehearsal began.
pub(super) struct PrimaryPosition {
    identity: UpstreamServerIdentity,
    unix_ms: u128,
}

impl PrimaryPosition {
    pub async fn read(server: &LocalPgServer, primary: &PgUpstream, context: &ActionContext) -> Result<Self, Fault> {
        let identity = UpstreamClient::new(server, primary, context).await?.identify_system().await?;
        Ok(Self { identity, unix_ms: std::time::UNIX_EPOCH.elapsed().map_err(failed)?.as_millis() })
    }

    /// One line of SQL that returns the age in milliseconds, nothing if it is unknown, or a problem. `end` is the end
    /// of the server's WAL, and `problem` a further `WHEN` clause.
    fn query(&self, end: &str, problem: &str) -> String {
        let (system, position, at) = (self.identity.system.cast_signed(), self.identity.end, self.unix_ms);
        format!(
            "SELECT '{ANSWER_MARK}' || CASE \
             WHEN system_identifier <> {system} THEN 'the data belongs to another cluster than the primary' {problem} \
             WHEN {end} >= '{position}' THEN '0' \
             ELSE coalesce(({at} - extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8::text, '') END \
             FROM pg_control_system()\n"
        )
    }

    /// The last two segments may not be archived yet. A backup without an archive, or with a target, ends earlier.
    pub fn restore_query(&self) -> String {
        let gap = format!(
            "WHEN '{}' - pg_last_wal_replay_lsn() > 2 * pg_size_bytes(current_setting('wal_segment_size')) \
             AND current_setting('restore_command') <> 'false' AND NOT EXISTS (SELECT FROM pg_settings \
             WHERE name ~ '^recovery_target(_lsn|_name|_time|_xid)?$' AND setting <> '') \
             THEN 'the WAL archive has a gap or is behind: recovery ended at ' || pg_last_wal_replay_lsn() \
             || ', but the primary was at {0}'",
            self.identity.end
        );
        self.query("pg_last_wal_replay_lsn()", &gap)
    }
}

/// Reads the answer to a query of [`PrimaryPosition`].
pub(super) fn parse_data_age(output: &str) -> Result<Option<TimeSpan>, Fault> {
    let answer = output.split_once(ANSWER_MARK).and_then(|(_, rest)| rest.split('"').next());
    match answer.ok_or_else(|| failed("the copy's server did not report the age of its data"))? {
        "" => Ok(None),
        answer => answer.parse().map(|ms: i64| Some(TimeSpan(ms.max(0).unsigned_abs()))).map_err(|_| failed(answer)),
    }
}

impl Rehearsal<'_> {
    /// The copy replays all WAL that the standby has received, even if the standby's own replay is paused.
    pub(super) async fn read_standby_age(&self) -> Result<Option<TimeSpan>, Fault> {
        let idle = "WHEN NOT EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status = 'streaming') \
                    THEN 'the standby is not streaming'";
        let query = self.source.primary.query("pg_last_wal_receive_lsn()", idle);
        let session = PgSession::open_local(&self.source.login, self.context.limits()).await?;
        parse_data_age(session.row(&query, &[]).await?.get(0))
    }
}
