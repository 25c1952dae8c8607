//! `pg.synchronous`: enables synchronous replication, so that a standby can take over even if the old primary is lost
//! for good.
//!
//! A later promotion treats this action's result as proof that the named standbys have every commit. The action
//! therefore finishes only when all of them are synchronous and have all earlier WAL.

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::pg::PgSynchronousParams,
    outcome::{DryRunObservation, Fault},
};
use serde_json::{Value, json};

use super::server::{
    ConnectedServer, POLL_INTERVAL_MAX, find_and_inspect,
    state::{
        ASYNCHRONOUS_OVERRIDES_QUERY, WalSenderState, is_name_shared, read_flush_lsn, read_synchronous_commit,
        read_wal_senders,
    },
    subscriptions::AsynchronousSubscriptions,
};
use crate::{PostgreSql, postgres::PgSession, postmaster::PgServerMode};

const SYNCHRONOUS_STANDBY_NAMES: &str = "synchronous_standby_names";
const RENAME_STANDBY: &str = "\"baton run GROUP rejoin -i member=MEMBER -i at_worst=follow\" sets a standby's \
    application_name to its host name, and does not change its data.";

/// Builds the value of `synchronous_standby_names`. It uses a bare number, which means `FIRST` in every PostgreSQL
/// version.
///
/// Duplicate names are removed, ignoring case, because commits would wait forever for a second standby with the same
/// name.
fn format_standby_names(names: &[String]) -> String {
    let is_first =
        |(number, name): &(usize, &String)| !names[..*number].iter().any(|standby| standby.eq_ignore_ascii_case(name));
    let unique = names.iter().enumerate().filter(is_first);
    let quoted: Vec<String> = unique.map(|(_, name)| format!("\"{}\"", name.replace('"', "\"\""))).collect();
    if quoted.is_empty() { String::new() } else { format!("{} ({})", quoted.len(), quoted.join(", ")) }
}

/// Returns the standbys in `names` that are not yet streaming synchronously, or that share their name with another
/// standby.
fn not_yet_synchronous(names: &[String], senders: &[WalSenderState]) -> Vec<String> {
    let is_synchronous = |name: &str| {
        senders.iter().any(|standby| standby.name == name && standby.sync == "sync" && standby.state == "streaming")
    };
    names.iter().filter(|name| !is_synchronous(name) || is_name_shared(name, senders)).cloned().collect()
}

async fn connect_to_primary<'a>(
    params: &PgSynchronousParams,
    context: &'a ActionContext,
) -> Result<ConnectedServer<'a>, Fault> {
    let (server, status) = find_and_inspect(&params.server, context).await?;
    if !status.accepts_writes() {
        let message = format!("{} is not a running primary: {}", server.name, status.describe());
        return Err(Fault::new(btn::PG_START_FAILED, message, "Run this step on the group's primary."));
    }
    ConnectedServer::connect(server, status, context).await
}

async fn read_standby_names(session: &PgSession) -> Result<String, Fault> {
    Ok(session.row("SELECT current_setting('synchronous_standby_names')", &[]).await?.get(0))
}

async fn read_asynchronous_commit_reason(session: &PgSession) -> Result<Option<String>, Fault> {
    Ok(asynchronous_commit_reason(&read_synchronous_commit(session).await?))
}

/// Why this `synchronous_commit` value disables synchronous replication, or `None` if it does not.
fn asynchronous_commit_reason(synchronous_commit: &str) -> Option<String> {
    let is_asynchronous = matches!(synchronous_commit, "off" | "local");
    is_asynchronous.then(|| format!("synchronous_commit = {synchronous_commit}, so no commit waits for a standby"))
}

/// What [`wait_for_standbys`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StandbyGoal {
    /// The standbys have flushed all earlier WAL, and a new record.
    CaughtUp,
    /// They are also synchronous.
    Synchronous,
}

async fn wait_for_standbys(
    goal: StandbyGoal,
    names: &[String],
    session: &PgSession,
    context: &ActionContext,
) -> Result<(), Fault> {
    // A new `synchronous_standby_names` takes effect only once the checkpointer has read it. Force a checkpoint,
    // because the checkpointer reloads its settings before each one.
    session.batch("CHECKPOINT").await?;
    let end = read_flush_lsn(session).await?;
    let mut backoff = PollBackoff::up_to(POLL_INTERVAL_MAX);
    loop {
        let current = read_wal_senders(session).await?;
        let is_behind =
            |name: &&String| !current.iter().any(|standby| standby.name == **name && standby.flushed >= end);
        let behind: Vec<String> = names.iter().filter(is_behind).cloned().collect();
        let missing = not_yet_synchronous(names, &current);
        if behind.is_empty() && (goal == StandbyGoal::CaughtUp || missing.is_empty()) {
            return Ok(());
        }
        if !backoff.pause(context).await {
            if let Some(name) = names.iter().find(|name| is_name_shared(name, &current)) {
                let message =
                    format!("two standbys share the application_name {name}, so commits wait for only one of them");
                let remedy = format!("Abort this run, and give each standby its own name: {RENAME_STANDBY}");
                return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy));
            }
            let message = format!(
                "synchronous replication to {} was not established in time (lagging: {behind:?}, not \
             synchronous: {missing:?})",
                names.join(", ")
            );
            let remedy = "Start these standbys and retry the step; or abort this run and turn synchronous replication \
                off: \"baton run GROUP synchronous -i on=false\".";
            return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy));
        }
    }
}

/// Builds the task result that proves that this primary replicates synchronously. Call this function only after the
/// setting has taken effect.
///
/// The proof names the host, because it no longer applies once another host is primary. It also stores the current time
/// in `taken_ms`, so that a replication status read before that time cannot invalidate it.
fn build_proof(primary: &ConnectedServer<'_>, names: &[String]) -> Value {
    let ConnectedServer { server, status, context, .. } = primary;
    let host = context.task().map(|task| &task.host);
    let timeline = server.timeline(&status.control);
    json!({
        "host": host, "system": status.control.system.to_string(), "timeline": timeline, "standbys": names,
        "taken_ms": jiff::Timestamp::now().as_millisecond(),
    })
}

#[async_trait]
impl HostAction<PostgreSql> for PgSynchronousParams {
    async fn observe(&self, context: &ActionContext) -> Result<DryRunObservation, Fault> {
        // In a dry run (which has no task), accept a server that is still a standby. The dry run of a switchover checks
        // this step on the future primary, which has not been promoted yet.
        if context.task().is_none() {
            let (server, status) = find_and_inspect(&self.server, context).await?;
            if status.mode() == PgServerMode::ReadOnly {
                let change = format!(
                    "set {SYNCHRONOUS_STANDBY_NAMES} to {:?} once {} is primary",
                    format_standby_names(&self.standbys),
                    server.name
                );
                return Ok(DryRunObservation::Differs { change });
            }
        }
        let ConnectedServer { server, session, .. } = connect_to_primary(self, context).await?;
        let (current, wanted) = (read_standby_names(&session).await?, format_standby_names(&self.standbys));
        let missing = not_yet_synchronous(&self.standbys, &read_wal_senders(&session).await?);
        let exempt = read_asynchronous_commit_reason(&session).await?.filter(|_| !self.standbys.is_empty());
        let description = if current.is_empty() { "none".to_owned() } else { current.clone() };
        let must_alter =
            !self.standbys.is_empty() && AsynchronousSubscriptions::read(&server, &session).await?.need_update;
        Ok(match (exempt, current == wanted && missing.is_empty()) {
            (Some(reason), _) => DryRunObservation::Differs { change: format!("{}: {reason}", server.name) },
            (None, true) if must_alter => DryRunObservation::Differs {
                change: format!("make the subscriptions of {} wait for its synchronous standbys", server.name),
            },
            (None, true) => {
                DryRunObservation::InPlace { note: format!("synchronous standbys of {}: {description}", server.name) }
            }
            (None, false) => DryRunObservation::Differs {
                change: format!(
                    "change the synchronous standbys of {} from {description} to [{}]",
                    server.name,
                    self.standbys.join(", ")
                ),
            },
        })
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let primary = connect_to_primary(self, context).await?;
        let ConnectedServer { server, status, session, .. } = &primary;
        if !self.standbys.is_empty() {
            if let Some(reason) = read_asynchronous_commit_reason(session).await? {
                let message = format!("synchronous replication would have no effect on {}: {reason}", server.name);
                let remedy = "Set synchronous_commit = on, reload the configuration, then retry the step.";
                return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy).into());
            }
            primary.make_subscriptions_synchronous().await;
            for row in session.rows(ASYNCHRONOUS_OVERRIDES_QUERY, &[]).await.map_err(Fault::from)? {
                context.output().line(format!(
                    "commits by {} bypass synchronous replication (synchronous_commit override)",
                    row.get::<_, String>(0)
                ));
            }
        }
        // Check that every named standby is connected before changing the setting, because commits hang while a
        // synchronous standby is disconnected.
        let connected = read_wal_senders(session).await?;
        let absent: Vec<&str> = self
            .standbys
            .iter()
            .map(String::as_str)
            .filter(|name| !connected.iter().any(|standby| standby.name == *name && standby.state == "streaming"))
            .collect();
        if !absent.is_empty() {
            let description =
                |standby: &WalSenderState| format!("{} at {} ({})", standby.name, standby.address, standby.state);
            let connected: Vec<String> = connected.iter().map(description).collect();
            let connected = if connected.is_empty() { "none".to_owned() } else { connected.join(", ") };
            let message =
                format!("{} is not streaming to {}; connected standbys: {connected}", server.name, absent.join(", "));
            let remedy = format!(
                "Commits would hang without these standbys. If a standby is stopped, start it and retry the \
                 step. If it is connected under another name, abort this run and rename the standby: \
                 {RENAME_STANDBY}"
            );
            return Err(Fault::new(btn::PG_NOT_SYNCHRONOUS, message, remedy).into());
        }
        // A standby whose host has just failed counts as streaming until `wal_sender_timeout`.
        if !self.standbys.is_empty() && read_standby_names(session).await?.is_empty() {
            wait_for_standbys(StandbyGoal::CaughtUp, &self.standbys, session, context).await?;
        }
        server.write_settings(status, &[(SYNCHRONOUS_STANDBY_NAMES, &format_standby_names(&self.standbys))])?;
        wait_for_standbys(StandbyGoal::Synchronous, &self.standbys, session, context).await?;
        let standby_list = if self.standbys.is_empty() { "none".to_owned() } else { self.standbys.join(", ") };
        let summary = format!("synchronous standbys of {}: {standby_list}", server.name);
        Ok(ActionSuccess::changed(summary, build_proof(&primary, &self.standbys)))
    }

    async fn unchanged_data(&self, context: &ActionContext) -> Result<Value, Fault> {
        let primary = connect_to_primary(self, context).await?;
        // Wait even though the setting is present: the agent may have crashed right after writing it, before the
        // standbys became synchronous.
        wait_for_standbys(StandbyGoal::Synchronous, &self.standbys, &primary.session, context).await?;
        Ok(build_proof(&primary, &self.standbys))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postmaster::Lsn;

    #[test]
    fn synchronous_commit_off_or_local_disables_synchronous_replication() {
        let is_synchronous = |value: &str| asynchronous_commit_reason(value).is_none();
        assert!(["on", "remote_apply", "remote_write"].into_iter().all(is_synchronous));
        assert!(!["off", "local"].into_iter().any(is_synchronous));
    }

    fn wal_sender(name: &str, sync: &str, state: &str) -> WalSenderState {
        WalSenderState {
            name: name.to_owned(),
            address: "10.0.0.2".to_owned(),
            state: state.to_owned(),
            sync: sync.to_owned(),
            flushed: Lsn(1),
            replayed: Lsn(1),
            ..WalSenderState::default()
        }
    }

    /// Regression test: two standbys with the same name both counted as synchronous, so the one that lacked commits
    /// could be promoted.
    #[test]
    fn standbys_sharing_application_name_do_not_count_as_synchronous() {
        let names = ["pg2".to_owned()];
        let first = wal_sender("pg2", "sync", "streaming");
        let copy = WalSenderState { sync: "potential".to_owned(), ..first.clone() };
        assert_eq!(not_yet_synchronous(&names, &[first.clone(), copy.clone()]), names, "a copy on the same host");
        let behind = wal_sender("PG2", "potential", "catchup");
        assert_eq!(not_yet_synchronous(&names, &[first.clone(), behind]), names);
        let backup = WalSenderState { flushed: Lsn(0), ..copy };
        assert_eq!(not_yet_synchronous(&names, &[first, backup]), [""; 0], "a sender without a flush position");
    }

    #[test]
    fn synchronous_standby_names_lists_each_standby_only_once() {
        let names = ["pg2".to_owned(), "pg-3".to_owned()];
        assert_eq!(format_standby_names(&names), r#"2 ("pg2", "pg-3")"#);
        assert_eq!(format_standby_names(&[]), "");
        let with_duplicates = ["pg2", "pg-3", "PG2", "pg2"].map(str::to_owned);
        assert_eq!(
            format_standby_names(&with_duplicates),
            format_standby_names(&names),
            "there is no second pg2 to wait for"
        );
        let senders = [
            wal_sender("pg2", "sync", "streaming"),
            wal_sender("pg-3", "async", "streaming"),
            wal_sender("other", "sync", "streaming"),
        ];
        assert_eq!(not_yet_synchronous(&names, &senders), vec!["pg-3".to_owned()]);
        assert_eq!(not_yet_synchronous(&names, &[wal_sender("pg2", "sync", "catchup")]), names.to_vec());
    }
}
