//! Recognizes failures that a rewind or a new base backup would not cure, because both keep the server's configuration
//! and its host.

use std::{
    fs,
    time::{Duration, SystemTime},
};

use baton_agent_host::action::{ActionFailure, PollBackoff};
use baton_model::{action::pg::PgRole, outcome::Fault};
use tokio::time::Instant;

use super::context::PgFollowContext;
use crate::{
    pg::{
        server::{
            POLL_INTERVAL_MAX, obstacles::describe_short_disk, program::read_configured_value,
            state::is_waiting_for_wal,
        },
        start::start,
    },
    postgres::PgSession,
    postmaster::{LocalPgServerStatus, OPTIONS_FILE, PgServerMode},
};

/// An operator may stop the server during one start, which looks the same as a failed recovery.
const START_ATTEMPTS: usize = 2;
/// A standby that lacks WAL tries all its sources within this time, and then waits.
const WAL_SOURCES_ROUND: Duration = Duration::from_secs(30);

pub(super) enum StandbyStart {
    Running(Box<LocalPgServerStatus>),
    RecoveryFailed(String),
}

impl PgFollowContext<'_> {
    /// Starts the server as a standby. Every failure that its data cannot have caused is an error.
    pub(super) async fn start_standby(&self) -> Result<StandbyStart, ActionFailure> {
        let mut attempts = 0;
        loop {
            let last_start = self.last_start();
            let mut lacks_wal = false;
            let started = tokio::select! {
                started = start(self.server, PgRole::Standby, self.context) => started,
                Err(failure) = self.stop_whenever_wal_is_missing(&mut lacks_wal) => Err(failure),
            };
            let failure = match started {
                Ok(status) => return Ok(StandbyStart::Running(Box::new(status))),
                Err(ActionFailure::Failed(fault)) if !self.context.is_cancelled() => fault,
                Err(failure) => return Err(failure),
            };

            if lacks_wal {
                return self.diagnose_missing_wal().await;
            }
            if let Some(cause) = self.diagnose_start_failure(&failure, last_start).await? {
                return Err(self
                    .host_fault(&format!("cannot start {} as a standby: {cause}", self.server.name))
                    .into());
            }
            attempts += 1;
            if attempts == START_ATTEMPTS {
                return Ok(StandbyStart::RecoveryFailed(failure.message));
            }
        }
    }

    /// Fails if the server could not get its WAL because of the connection or its own disk.
    async fn diagnose_missing_wal(&self) -> Result<StandbyStart, ActionFailure> {
        self.upstream.identify_system().await?;
        if let Some(disk) = describe_short_disk(self.server, self.context).await? {
            return Err(self.host_fault(&format!("cannot start {} as a standby: {disk}", self.server.name)).into());
        }
        Ok(StandbyStart::RecoveryFailed(format!("it needs WAL that {} no longer has", self.address())))
    }

    /// Fails unless a standby that does not stream waits for WAL, which a working upstream does not send.
    pub(super) async fn check_wal_is_missing(&self, session: &PgSession) -> Result<(), Fault> {
        self.upstream.identify_system().await?;
        let short_disk = describe_short_disk(self.server, self.context).await?;
        let (mut backoff, deadline) = (PollBackoff::up_to(POLL_INTERVAL_MAX), Instant::now() + WAL_SOURCES_ROUND);
        while short_disk.is_none() && Instant::now() < deadline && backoff.pause(self.context).await {
            if is_waiting_for_wal(session).await? {
                return Ok(());
            }
        }
        let cause = short_disk.unwrap_or_else(|| "its replay is busy, for example with restore_command".to_owned());
        Err(self.host_fault(&format!("{} is not streaming from {}: {cause}", self.server.name, self.address())))
    }

    fn host_fault(&self, message: &str) -> Fault {
        let remedy = "Correct the problem on the host; the PostgreSQL log has the details. A new base backup would not \
                      help, so none was taken.";
        Fault::new(btn::PG_STANDBY_NOT_STARTED, message, remedy)
    }

    /// When the server last got as far as recovery.
    fn last_start(&self) -> Option<SystemTime> {
        fs::metadata(self.server.data.join(OPTIONS_FILE)).and_then(|file| file.modified()).ok()
    }

    /// Explains `failure`, unless the server's data may have caused it. `last_start` was read before the attempt.
    async fn diagnose_start_failure(
        &self,
        failure: &Fault,
        last_start: Option<SystemTime>,
    ) -> Result<Option<String>, Fault> {
        let (server, context) = (self.server, self.context);
        if server.inspect(context.lookup_timeout()).await?.mode() != PgServerMode::Down {
            return Ok(Some(failure.message.clone()));
        }
        if let Some(disk) = describe_short_disk(server, context).await? {
            return Ok(Some(disk));
        }
        if self.last_start() != last_start {
            return Ok(None);
        }
        Ok(Some(match read_configured_value(server, "port", context).await {
            Err(error) => format!("its configuration is invalid: {}", error.message),
            Ok(_) => format!(
                "it exits before recovery begins, for example because its port is in use or a library is missing: {}",
                failure.message
            ),
        }))
    }
}
