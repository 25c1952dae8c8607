//! `replica.set_synchronous`, and the conversion between a [`CommitQuorum`] and `synchronous_standby_names`.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::{
    action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff},
    system::processes::{ProcessInfo, Signal},
};
use baton_model::{
    action::replica::ReplicaSetSynchronousParams,
    outcome::{DryRunObservation, Fault},
    replication::{CommitQuorum, PLACEHOLDER_STANDBY, ReplicaState},
};
use serde_json::Value;
use tokio::time::Instant;

use super::{missing_parameter, position, read_unverified_state, streaming_standbys};
use crate::{
    PostgreSql,
    pg::{
        consumers,
        heartbeat::commit_heartbeat,
        server::{
            ConnectedServer, POLL_INTERVAL_MAX,
            catalog_lock::lock_fault,
            find_and_inspect, open_session,
            program::read_configured_value,
            state::{WalSenderState, read_config_error, read_synchronous_commit, read_wal_senders},
        },
    },
    postgres::PgSession,
    postmaster::{LocalPgServer, LocalPgServerStatus, Lsn},
};

pub(super) const STANDBY_NAMES: &str = "synchronous_standby_names";
pub(super) const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the standbys to flush the reported position. A failover cannot be proven until they have.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// A checkpoint can take much longer than waiting for the checkpointer's next sleep.
const BUSY_CHECKPOINTER_TIMEOUT: Duration = Duration::from_secs(1);

/// The checkpointer's pid, and whether it is at a point where it has just checked for a reload.
const CHECKPOINTER_QUERY: &str = "SELECT min(pid), bool_or(wait_event IN ('CheckpointerMain', 'CheckpointWriteDelay'))
    FROM pg_stat_activity WHERE backend_type = 'checkpointer'";

pub struct SynchronousSetting {
    standby_names: String,
    waits_for_standbys: bool,
}

impl SynchronousSetting {
    pub fn new(standby_names: String, synchronous_commit: &str) -> Self {
        Self { standby_names, waits_for_standbys: !matches!(synchronous_commit, "off" | "local") }
    }

    /// Whether only the roles or sessions that ask for it wait for standbys. Such a list is the user's.
    fn is_opt_in(&self) -> bool {
        !self.waits_for_standbys && !self.standby_names.is_empty() && self.standby_names != blocking_standby_names()
    }

    pub fn quorum(&self) -> CommitQuorum {
        if self.waits_for_standbys { parse_standby_names(&self.standby_names) } else { CommitQuorum::default() }
    }

    fn implements(&self, quorum: &CommitQuorum) -> bool {
        match quorum.required_acks {
            0 => self.standby_names.is_empty() || self.is_opt_in(),
            _ => self.waits_for_standbys && self.standby_names == format_standby_names(quorum),
        }
    }
}

pub async fn read_setting(session: &PgSession) -> Result<SynchronousSetting, Fault> {
    let standby_names = session.row("SELECT current_setting($1)", &[&STANDBY_NAMES]).await?.get(0);
    Ok(SynchronousSetting::new(standby_names, &read_synchronous_commit(session).await?))
}

/// The value of `synchronous_standby_names` with which no commit is acknowledged.
pub(super) fn blocking_standby_names() -> String {
    format_standby_names(&CommitQuorum { required_acks: 1, ..CommitQuorum::default() })
}

fn format_standby_names(quorum: &CommitQuorum) -> String {
    if quorum.required_acks == 0 {
        return String::new();
    }
    let placeholder = (quorum.standbys.len() < quorum.required_acks.into()).then_some(PLACEHOLDER_STANDBY);
    let names = quorum.standbys.iter().map(String::as_str).chain(placeholder);
    let quoted: Vec<String> = names.map(|name| format!("\"{}\"", name.replace('"', "\"\""))).collect();
    format!("ANY {} ({})", quorum.required_acks, quoted.join(", "))
}

/// Parses a value that PostgreSQL has accepted. `FIRST n` counts as `ANY n`, which it implies.
pub fn parse_standby_names(text: &str) -> CommitQuorum {
    let (mut words, mut word, mut count) = (Vec::new(), String::new(), None);
    let (mut chars, mut is_quoted) = (text.chars().chain([' ']).peekable(), false);
    while let Some(character) = chars.next() {
        match character {
            '"' if is_quoted && chars.next_if_eq(&'"').is_some() => word.push('"'),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted || !(character.is_whitespace() || "(),".contains(character)) => word.push(character),
            _ => {
                words.extend(Some(std::mem::take(&mut word)).filter(|word| !word.is_empty()));
                if character == '(' {
                    count = std::mem::take(&mut words).last().map(|number| number.parse().unwrap_or(u8::MAX));
                }
            }
        }
    }
    let required_acks = count.unwrap_or(u8::from(!words.is_empty()));
    CommitQuorum { required_acks, standbys: words.into_iter().filter(|name| name != PLACEHOLDER_STANDBY).collect() }
}

fn describe_quorum(quorum: &CommitQuorum) -> String {
    let names = quorum.standbys.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    match usize::from(quorum.required_acks) {
        0 => "replication is asynchronous".to_owned(),
        acks if acks > quorum.standbys.len() => "commits block, as too few standbys are synchronous".to_owned(),
        acks => format!("commits wait for {acks} of {names}"),
    }
}

/// Puts `quorum` into effect without a query, if a catalog is locked: a waiting commit may be the one that holds the lock.
/// Returns whether it has written the setting, which remains to be verified.
async fn release_stalled_commits(
    quorum: &CommitQuorum,
    server: &LocalPgServer,
    status: &LocalPgServerStatus,
    context: &ActionContext,
) -> Result<bool, Fault> {
    // A waiting commit also shows that the checkpointer has seen a non-empty setting.
    if !status.is_locked || status.waiting_commits().is_empty() {
        return Ok(false);
    }
    // With too few standbys, not even one that returns could confirm that commit, and the lock would stay for good.
    if quorum.standbys.len() < quorum.required_acks.into() {
        return Err(lock_fault(server));
    }

    let names = server.configured_value(STANDBY_NAMES).unwrap_or_default();
    let setting = SynchronousSetting::new(names, &read_configured_value(server, "synchronous_commit", context).await?);
    if setting.implements(quorum) {
        return Ok(false);
    }
    server.write_settings(status, &[(STANDBY_NAMES, &format_standby_names(quorum))])?;
    Ok(true)
}

impl ConnectedServer<'_> {
    /// Puts `quorum` into effect, on a primary or on a standby that is about to be promoted. Returns whether the
    /// setting changed.
    pub(super) async fn apply_quorum(&self, quorum: &CommitQuorum) -> Result<bool, Fault> {
        let (before, names) = (read_setting(&self.session).await?, format_standby_names(quorum));
        let changed = !before.implements(quorum);
        if !changed && before.is_opt_in() {
            return Ok(false);
        }
        if quorum.required_acks > 0 && before.standby_names == blocking_standby_names() {
            self.reload_checkpointer().await?;
        }
        // The file may hold another value that has not been reloaded yet.
        if changed || self.server.auto_conf_value(STANDBY_NAMES).as_ref() != Some(&names) {
            let mut settings = vec![(STANDBY_NAMES, names.as_str())];
            if !before.waits_for_standbys && quorum.required_acks > 0 {
                settings.push(("synchronous_commit", "on"));
            }
            self.server.write_settings(&self.status, &settings)?;
        }
        self.wait_for_reload(quorum).await?;
        if before.standby_names.is_empty()
            && !names.is_empty()
            && let Err(fault) = self.reload_checkpointer().await
        {
            // Otherwise a retry would not wait for the checkpointer.
            self.server.write_settings(&self.status, &[(STANDBY_NAMES, "")])?;
            return Err(fault);
        }
        consumers::update_settings(consumers::are_held(&self.server), &self.server, &self.status, &self.session)
            .await?;
        Ok(changed)
    }

    /// Makes the checkpointer reload the files. No commit waits for a standby until it has seen a non-empty value. It
    /// reloads before it sleeps, and before a checkpoint, which takes as long as writing the whole buffer cache.
    async fn reload_checkpointer(&self) -> Result<(), Fault> {
        let pid: Option<i32> = self.session.row(CHECKPOINTER_QUERY, &[]).await?.get(0);
        let checkpointer = self.status.processes.iter().find(|process| Some(process.pid) == pid);
        // A signal that arrives at the end of a checkpoint may be handled only when the next one wakes the process.
        if let Some(checkpointer) = checkpointer
            && self.wake_checkpointer(checkpointer).await?
            && self.wake_checkpointer(checkpointer).await?
        {
            return Ok(());
        }
        Ok(self.session.batch("CHECKPOINT").await?)
    }

    /// Sends SIGHUP, which the postmaster may not have passed on yet. Returns whether the checkpointer soon sleeps again.
    async fn wake_checkpointer(&self, checkpointer: &ProcessInfo) -> Result<bool, Fault> {
        self.server.signal_process(checkpointer, Signal::HUP)?;
        let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
        loop {
            // In this order, the sleep is one that began after the signal was handled.
            if !checkpointer.has_pending_signal()
                && checkpointer.is_sleeping()
                && self.session.row(CHECKPOINTER_QUERY, &[]).await?.get::<_, Option<bool>>(1) == Some(true)
            {
                return Ok(true);
            }
            if started.elapsed() >= BUSY_CHECKPOINTER_TIMEOUT || !backoff.pause(self.context).await {
                return Ok(false);
            }
        }
    }

    /// Waits until this session has the setting, and no unlisted standby can confirm a commit any more.
    async fn wait_for_reload(&self, quorum: &CommitQuorum) -> Result<(), Fault> {
        let is_listed =
            |sender: &WalSenderState| quorum.standbys.iter().any(|name| name.eq_ignore_ascii_case(&sender.name));
        let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
        loop {
            if read_setting(&self.session).await?.implements(quorum) {
                // The walsenders of a standby confirm nothing, and reload before they do.
                let senders = match self.status.accepts_writes() {
                    true => read_wal_senders(&self.session).await?,
                    false => Vec::new(),
                };
                if senders.iter().all(|sender| sender.sync == "async" || is_listed(sender)) {
                    return Ok(());
                }
            }
            if started.elapsed() >= RELOAD_TIMEOUT || !backoff.pause(self.context).await {
                let cause = read_config_error(&self.session).await?.map(|cause| format!(" ({cause})"));
                let message = format!(
                    "{} has not reloaded {STANDBY_NAMES} and synchronous_commit{}",
                    self.server.name,
                    cause.unwrap_or_default()
                );
                let remedy = "Check the PostgreSQL log for errors in the configuration files, and that the server's \
                    command line sets neither value. Then retry the step.";
                return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy));
            }
        }
    }

    /// Writes a heartbeat record, and returns its end. The standbys' replies to it release the commits that were
    /// waiting under an earlier setting, which a reload alone does not.
    async fn write_heartbeat(&self) -> Result<Lsn, Fault> {
        Ok(commit_heartbeat(&self.session).await?.parse().unwrap_or_default())
    }

    /// Reports a primary's state after [`Self::apply_quorum`]. The position is that of a heartbeat record, because the
    /// flush LSN may be in the middle of a record, where no standby's replay can end.
    pub(super) async fn report_primary(&self, summary: &str, changed: bool) -> Result<ActionSuccess, Fault> {
        let quorum = read_setting(&self.session).await?.quorum();
        let end = self.write_heartbeat().await?;
        let deadline = Instant::now() + FLUSH_TIMEOUT.min(self.context.time_left() / 2);
        let (needed, mut backoff) =
            (quorum.standbys.len().min(quorum.required_acks.into()), PollBackoff::up_to(POLL_INTERVAL_MAX));
        let senders = loop {
            let senders = read_wal_senders(&self.session).await?;
            let has_flushed =
                |name: &&String| senders.iter().any(|sender| sender.name == **name && sender.flushed >= end);
            let is_confirmed = quorum.standbys.iter().filter(has_flushed).count() >= needed;
            if is_confirmed || Instant::now() >= deadline || !backoff.pause(self.context).await {
                break senders;
            }
        };
        let summary = format!("{summary}; {}", describe_quorum(&quorum));
        let state = ReplicaState {
            is_primary: true,
            position: Some(position(&self.status, self.server.timeline(&self.status.control), end)),
            downstreams: streaming_standbys(&senders),
            quorum: Some(quorum),
            ..Default::default()
        };
        self.report(summary, changed, state)
    }
}

#[async_trait]
impl HostAction<PostgreSql> for ReplicaSetSynchronousParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        let (server, status) = find_and_inspect(&self.server, context).await?;
        if let Some(quorum) = &self.quorum
            && status.accepts_writes()
            && !status.is_locked
            && read_setting(&open_session(&server, &status, context).await?).await?.implements(quorum)
        {
            return Ok(DryRunObservation::InPlace { note: format!("{}: {}", server.name, describe_quorum(quorum)) });
        }
        Ok(DryRunObservation::Differs { change: format!("update the synchronous standbys of {}", server.name) })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let quorum = self.quorum.as_ref().ok_or_else(|| missing_parameter("quorum"))?;
        let (server, status) = find_and_inspect(&self.server, context).await?;
        let released = release_stalled_commits(quorum, &server, &status, context).await?;

        let primary =
            ConnectedServer::expect((server, status), "primary", LocalPgServerStatus::accepts_writes, context).await?;
        let mut changed = primary.apply_quorum(quorum).await? || released;
        if quorum.required_acks > 0 {
            changed |= primary.make_subscriptions_synchronous().await;
        }
        Ok(primary.report_primary(&format!("{} is primary", primary.server.name), changed).await?)
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        read_unverified_state(&self.server, context).await
    }

    fn acts_when_in_place(&self) -> bool {
        true
    }

    fn repeatable_without_check(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quorum(required_acks: u8, standbys: &[&str]) -> CommitQuorum {
        CommitQuorum { required_acks, standbys: standbys.iter().map(|name| (*name).to_owned()).collect() }
    }

    #[test]
    fn quorum_round_trips_through_standby_names() {
        for quorum in [quorum(0, &[]), quorum(1, &[]), quorum(2, &["a"]), quorum(1, &["pg-2", "a\"(b"])] {
            assert_eq!(parse_standby_names(&format_standby_names(&quorum)), quorum);
        }
    }

    #[test]
    fn first_and_bare_standby_lists_are_parsed() {
        assert_eq!(parse_standby_names("FIRST 2(a, \"b\")"), quorum(2, &["a", "b"]));
        assert_eq!(parse_standby_names("2 (a,b)"), quorum(2, &["a", "b"]));
        assert_eq!(parse_standby_names("a, *"), quorum(1, &["a", "*"]));
    }
}
