//! Refuses to discard WAL that may hold the only copy of an acknowledged commit.

use std::io;

use baton_agent_host::system::blocking::{BlockingCallHandle, run_blocking_call};
use baton_model::{action::pg::PgRole, outcome::Fault};

use super::{
    context::PgFollowContext,
    divergence::{UNKNOWN_END, WalHistory, find_protected_wal},
};
use crate::{
    pg::{
        server::{
            torn_record::segment_size,
            wal_reader::find_wal_end,
            wal_segments::{WalSegment, written_segments},
        },
        start::{or_closed, start},
    },
    postmaster::{LocalPgServerStatus, Lsn, PgControlData, PgControlState, PgServerMode},
};

/// Where a server's WAL ends, whether or not it has been replayed.
struct LocalWalEnd {
    system: u64,
    timeline: u32,
    end: Lsn,
}

impl PgFollowContext<'_> {
    /// Fails unless the upstream has every acknowledged commit of this server, or the order sets no limit.
    pub(super) async fn check_discard(&self) -> Result<(), Fault> {
        // The marker shows that an earlier attempt has passed this check, and has begun to overwrite the data.
        let permits = self.context.discard_permits().filter(|_| !self.server.rewind_marker_path().exists());
        let Some(permits) = permits else { return Ok(()) };
        let Some(LocalWalEnd { system, timeline, end }) = self.read_local_end().await else {
            return match self.server.data.join("base").exists() {
                true => Err(self.discard_refusal("neither its pg_control nor its WAL can be read")),
                false => Ok(()),
            };
        };

        // Read the upstream's end last, because the server may still be streaming from it.
        let identity = self.upstream.identify_system().await?;
        let history = self.upstream.read_history(identity.timeline).await?;
        let upstream = WalHistory::new(identity.system, &history, identity.timeline, identity.end);
        let own = WalHistory::new(system, &self.server.read_history(timeline).unwrap_or(history), timeline, end);

        let Some(span) = find_protected_wal(&own, &upstream, permits) else { return Ok(()) };
        Err(self.discard_refusal(&match span.end {
            _ if own.system != upstream.system => "it has a different system identifier".to_owned(),
            UNKNOWN_END => format!("the end of its WAL on timeline {} cannot be read", span.timeline),
            end => format!(
                "it has WAL from {} to {end} on timeline {}, and no failover has proved that this was not acknowledged",
                span.start, span.timeline
            ),
        }))
    }

    /// Call this before the server may leave `timeline` at `fork`. It would skip the WAL beyond that point which it has
    /// not replayed yet, and then remove it.
    pub(super) async fn check_timeline_switch(
        &self,
        status: &LocalPgServerStatus,
        timeline: u32,
        fork: Lsn,
    ) -> Result<(), Fault> {
        // Commits may be waiting for this standby, and usually no record follows the fork.
        if self.context.discard_permits().is_none()
            || matches!(find_wal_end(self.server, timeline, fork, fork, self.context).await, Ok(None))
        {
            return Ok(());
        }

        let checked = self.check_discard().await;
        let is_refused = checked.as_ref().is_err_and(|fault| fault.code == btn::PG_DISCARD_NOT_PERMITTED);
        if is_refused && status.mode() == PgServerMode::Down {
            self.start_for_reading().await?;
        }
        checked
    }

    /// Starts the server as a standby on its own timeline, so that an operator can save its rows or fail over to it.
    async fn start_for_reading(&self) -> Result<(), Fault> {
        let (server, context) = (self.server, self.context);
        server.add_temporary_setting("recovery_target_timeline", "current")?;
        if let Err(failure) = or_closed(start(server, PgRole::Standby, context), server, context).await {
            context.output().line(format!("cannot start {} to make its data readable: {failure}", server.name));
        }
        server.remove_temporary_settings()
    }

    /// Returns `None` if the server has neither a readable control file nor any WAL.
    async fn read_local_end(&self) -> Option<LocalWalEnd> {
        let control = self.server.control(self.context.lookup_timeout()).await.ok();
        let timeline = control.map(|control| self.server.timeline(&control));
        let written = self.read_last_record_end(timeline).await.unwrap_or_else(|fault| {
            self.context.output().line(format!("cannot read the WAL of {}: {fault}", self.server.name));
            control.zip(timeline).map(|(control, timeline)| LocalWalEnd {
                system: control.system,
                timeline,
                end: UNKNOWN_END,
            })
        });

        let Some((control, timeline)) = control.zip(timeline) else { return written };
        let end = end_of_data(&control, timeline, written.map(|written| written.end));
        Some(LocalWalEnd { system: control.system, timeline, end })
    }

    /// Reads the end of the last record on `timeline`, or on the newest one. Returns `None` if it has no segment.
    async fn read_last_record_end(&self, timeline: Option<u32>) -> Result<Option<LocalWalEnd>, Fault> {
        let server = self.server.clone();
        let read = move |call: &BlockingCallHandle| -> io::Result<_> {
            call.enter(&server.data.join("pg_wal"))?;
            let Some(size) = segment_size(&server) else { return Ok(None) };
            let Some(last) = written_segments(&server, timeline, size).next().transpose()? else { return Ok(None) };
            let WalSegment { timeline, start, .. } = last;
            // No segment is older than this.
            let oldest = Lsn(start.0.saturating_sub(size * server.wal_files().len() as u64));
            Ok(Some((oldest, LocalWalEnd { system: last.read_system()?, timeline, end: last.find_written_end()? })))
        };
        let found = run_blocking_call(self.context.time_left(), read).await?;
        let Some((oldest, pages)) = found.map_err(|error| self.server.file_access_fault(&error))? else {
            return Ok(None);
        };

        let end = find_wal_end(self.server, pages.timeline, oldest, pages.end, self.context).await?;
        Ok(Some(LocalWalEnd { end: end.unwrap_or(UNKNOWN_END), ..pages }))
    }

    fn discard_refusal(&self, reason: &str) -> Fault {
        let (name, upstream) = (&self.server.name, self.address());
        let group = self.context.task().map_or("GROUP", |task| task.run.group.as_str());
        let message = format!("PostgreSQL server {name} may have commits that {upstream} lacks: {reason}");
        let remedy = format!(
            "Nothing was discarded. Abort the run if it has halted, save the data that you need, and \
             run \"baton rejoin {group} MEMBER \
             --accept-data-loss\". To keep this server's data instead, run \"baton failover {group} --to MEMBER \
             --accept-data-loss --override standby=REASON\"."
        );
        Fault::new(btn::PG_DISCARD_NOT_PERMITTED, message, remedy)
    }
}

/// Returns how far the server's WAL or its data files reach on `timeline`. `written` is `None` if its WAL is gone.
fn end_of_data(control: &PgControlData, timeline: u32, written: Option<Lsn>) -> Lsn {
    use PgControlState::{InRecovery, Stopped, StoppedInRecovery};

    // Only a primary that has crashed can have changes in its data files of which `pg_control` does not know.
    let is_bounded = matches!(control.state, Stopped | StoppedInRecovery | InRecovery);
    let Some(written) = written.or(is_bounded.then_some(Lsn(0))) else { return UNKNOWN_END };

    let recorded = control.min_recovery_point.into_iter().chain([(control.checkpoint, control.timeline)]);
    recorded.filter(|(_, own)| *own == timeline).map(|(lsn, _)| lsn).fold(written, Lsn::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_without_wal_is_unknown_only_for_crashed_primary() {
        let end = |state, written: Option<u64>| {
            let min_recovery_point = (state == PgControlState::InRecovery).then_some((Lsn(150), 2));
            let control = PgControlData { system: 1, state, checkpoint: Lsn(100), timeline: 2, min_recovery_point };
            end_of_data(&control, 2, written.map(Lsn))
        };
        assert_eq!(end(PgControlState::InProduction, None), UNKNOWN_END);
        assert_eq!(end(PgControlState::Stopped, None), Lsn(100));
        assert_eq!([None, Some(120), Some(200)].map(|wal| end(PgControlState::InRecovery, wal).0), [150, 150, 200]);
    }
}
