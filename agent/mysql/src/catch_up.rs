//! `mysql.catch_up`: gives the target of a failover every commit that a reachable server has.

use std::time::Duration;

use async_trait::async_trait;
use baton_agent_host::action::{ActionContext, ActionFailure, ActionSuccess, HostAction, PollBackoff};
use baton_model::{
    action::mysql::MySqlCatchUpParams,
    database::mysql::{GtidSet, MySqlState, OldPrimary, ReceiverState},
    outcome::{DryRunObservation, Fault},
};
use futures::future::{join, join_all};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::Instant;

use super::{
    POLL_INTERVAL_MAX, channel::default_options, client::Client, follow::RESPONSE_TIMEOUT, not_previewed,
    self_verifying, state::parse_gtids,
};
use crate::MySql;

/// After this time without progress, the replica reconnects. Another replica may still receive the commits meanwhile.
const RECONNECT_AFTER: Duration = Duration::from_secs(5);
/// After this time without progress, a source is given up.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long fetching may take once the operator has accepted data loss.
const LOSSY_FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// What has been tried with the current source.
struct FetchAttempt {
    source: String,
    /// Changes with every byte that the target receives, and every transaction that either server applies.
    progress: (u64, u64, u64),
    last_progress: Instant,
    has_reconnected: bool,
}

struct CommitFetcher<'a> {
    params: &'a MySqlCatchUpParams,
    client: Client<'a>,
    old_primary: OldPrimary,
    /// The servers that respond, and have not been given up.
    others: Vec<MySqlState>,
    attempt: Option<FetchAttempt>,
    /// Why servers were given up.
    failures: Vec<String>,
}

impl CommitFetcher<'_> {
    async fn read_others(&mut self, addresses: Vec<String>) {
        let read = async |address: &String| {
            let other = self.client.at(address);
            other.within(RESPONSE_TIMEOUT, other.read_state()).await
        };
        let results = join_all(addresses.iter().map(read)).await;

        self.others.clear();
        for result in results {
            match result {
                Ok(state) => self.others.push(state),
                Err(fault) => self.failures.push(fault.message),
            }
        }
    }

    /// Without a lease or an agent, nothing else has stopped the old primary.
    async fn fence_old_primary(&mut self) -> Result<(), Fault> {
        let address = &self.params.old_primary;
        let Some(old) = self.others.iter_mut().find(|own| own.address == *address && own.is_writable) else {
            return Ok(());
        };
        let client = self.client.at(address);
        match client.fence_in_time().await {
            Ok(_) => *old = client.read_state().await?,
            // Its commits wait for a replica or hang, but they may complete later.
            Err(fault) if self.params.accept_data_loss && !self.params.keep_reachable => {
                client.context.output().line(&fault.message)
            }
            Err(fault) => return Err(Fault::new(btn::MYSQL_NOT_FENCED, fault.message, "Kill it, and retry the step.")),
        }
        Ok(())
    }

    /// Fetches until the target has `goal`, and returns what it lacks and why.
    async fn fetch(&mut self, goal: &GtidSet) -> Result<Option<String>, Fault> {
        let (started, mut backoff) = (Instant::now(), PollBackoff::up_to(POLL_INTERVAL_MAX));
        let mut had_source = started;
        loop {
            let target = self.client.read_state().await?;
            let missing = goal.minus(&target.executed);
            if missing.is_empty() {
                return Ok(None);
            }
            let describe = |reasons: &[String]| Some(format!("{missing} ({})", reasons.join("; ")));
            self.client.context.progress(format!("waiting for {missing}"), None);

            if target.unapplied().overlaps(&missing) {
                if let Some(obstacle) = target.applier_obstacle() {
                    return Ok(describe(&[obstacle]));
                }
                had_source = Instant::now();
            } else if self.params.accept_data_loss
                && !self.params.keep_reachable
                && started.elapsed() > LOSSY_FETCH_TIMEOUT
            {
                return Ok(describe(&[format!("not fetched within {LOSSY_FETCH_TIMEOUT:?}")]));
            } else {
                match target.choose_source(&missing, &self.others, &self.old_primary).cloned() {
                    Ok(source) => {
                        self.replicate_from(&target, &source).await?;
                        had_source = Instant::now();
                    }
                    Err(reasons) if had_source.elapsed() > RECONNECT_AFTER => {
                        return Ok(describe(&[reasons, self.failures.clone()].concat()));
                    }
                    Err(_) => {}
                }
                self.read_others(self.others.iter().map(|other| other.address.clone()).collect()).await;
            }

            if !backoff.pause(self.client.context).await {
                return Err(self.client.fault(&format!("it has not applied {missing} in time")));
            }
        }
    }

    /// The target has applied its relay log, so a new connection discards at most an incomplete transaction.
    async fn replicate_from(&mut self, target: &MySqlState, source: &MySqlState) -> Result<(), Fault> {
        let channel = target.replica.clone().unwrap_or_default();
        let progress = (channel.received_bytes, target.executed.count(), source.executed.count());
        let is_connected = channel.source_server_id == source.server_id && target.is_replicating();

        let attempt = self.attempt.take().filter(|own| own.source == source.address);
        let attempt = self.attempt.insert(attempt.unwrap_or_else(|| FetchAttempt {
            source: source.address.clone(),
            progress,
            last_progress: Instant::now(),
            has_reconnected: false,
        }));
        if attempt.progress != progress {
            (attempt.progress, attempt.last_progress) = (progress, Instant::now());
        }
        let stalled = attempt.last_progress.elapsed();

        if !attempt.has_reconnected && (!is_connected || stalled > RECONNECT_AFTER) {
            attempt.has_reconnected = true;
            let own = self.client.read_options(target).await?.or(self.params.options.clone());
            let options = own.unwrap_or_else(|| default_options(target.flavor)).output + self.client.no_delay_option();
            return self.client.change_source(target, &source.address, &options).await;
        }

        let has_failed =
            attempt.has_reconnected && (channel.receiver == ReceiverState::Stopped || !channel.is_applying);
        if has_failed || stalled > STALL_TIMEOUT {
            let error = channel.receiver_error.or(channel.applier_error).unwrap_or_else(|| "no progress".to_owned());
            self.failures.push(format!("cannot replicate from {}: {error}", source.address));
            self.others.retain(|other| other.address != source.address);
        }
        Ok(())
    }
}

/// The servers that accept a login.
async fn find_reachable<'a>(client: Client<'_>, addresses: &'a [String]) -> Vec<&'a String> {
    let log_in = async |address: &'a String| {
        let other = client.at(address);
        other.within(RESPONSE_TIMEOUT, other.execute("DO 0")).await.ok().map(|()| address)
    };
    join_all(addresses.iter().map(log_in)).await.into_iter().flatten().collect()
}

#[async_trait]
impl HostAction<MySql> for MySqlCatchUpParams {
    async fn observe(&self, _: &ActionContext) -> Result<DryRunObservation, Fault> {
        not_previewed("fetch the commits that other servers have")
    }

    async fn act(&self, context: &ActionContext) -> Result<ActionSuccess, ActionFailure> {
        let client = Client::new(&self.server, context);
        let inherited = parse_gtids(client, &self.inherited)?;
        let old_primary = OldPrimary { address: self.old_primary.clone(), inherited };
        let mut fetcher = CommitFetcher {
            params: self,
            client,
            old_primary,
            others: Vec::new(),
            attempt: None,
            failures: Vec::new(),
        };
        let addresses = Vec::from_iter(self.servers.iter().filter(|other| **other != self.server.host).cloned());
        let (reachable, ()) = join(find_reachable(client, &addresses), fetcher.read_others(addresses.clone())).await;
        if self.fence {
            fetcher.fence_old_primary().await?;
        }

        let before = client.read_state().await?;
        if before.replica.as_ref().is_some_and(|own| !own.is_applying && own.applier_error.is_none()) {
            client.execute(&client.channel_statement("START", "SQL_THREAD")).await?;
        }

        let reported = self.states.as_object().into_iter().flat_map(|states| states.values());
        let reported = Vec::from_iter(reported.filter_map(|state| MySqlState::deserialize(state).ok()));
        let others = reported.iter().chain(&fetcher.others).filter(|other| other.address != before.address);
        let unread = reachable.into_iter().find(|address| others.clone().all(|other| other.address != **address));
        let delayed = others.clone().filter(|other| other.is_delayed());
        let delayed = delayed.fold(GtidSet::default(), |all, other| all.union(&other.unapplied()));
        let commits = others.map(|other| before.commits_to_fetch(other, &fetcher.old_primary));
        let reachable_commits = commits.fold(GtidSet::default(), |all, own| all.union(&own));
        let goal = reachable_commits.union(&before.unapplied());
        let left_out = delayed.minus(&goal).minus(&before.executed);

        let unknown = unread.map(|address| format!("what {address} may have ({})", fetcher.failures.join("; ")));
        let missing = fetcher.fetch(&goal).await?.or(unknown);
        let is_kept = self.keep_reachable
            && missing.is_some()
            && (unread.is_some() || !client.read_state().await?.executed.contains(&reachable_commits));

        let summary = match missing {
            None if left_out.is_empty() => "it has every commit that a reachable server has".to_owned(),
            None => format!("continuing without {left_out}, which only a delayed replica has received"),
            Some(missing) if self.accept_data_loss && !is_kept => format!("continuing without {missing}"),
            Some(missing) => {
                let message = format!("{} cannot get {missing}", client.host);
                let remedy = "Correct that, or fail over to a server that has these commits. To lose them, fail over \
                              with --accept-data-loss and -i give_up=true. If the role has moved, skip this step \
                              with --accept-data-loss.";
                return Err(Fault::new(btn::MYSQL_COMMITS_MISSING, message, remedy).into());
            }
        };
        Ok(ActionSuccess::changed_if(!before.executed.contains(&goal), summary, Value::Null))
    }

    self_verifying!();
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use baton_action_kit::ActionTestFixture;

    #[tokio::test]
    async fn failed_fence_is_tolerated_only_when_commits_are_given_up() {
        let fixture = ActionTestFixture::new();
        let context = fixture.context("1", Duration::from_secs(30));
        let failing_client = fixture.script("mariadb", "exit 1");

        for (accept_data_loss, keep_reachable, fails) in
            [(false, false, true), (true, true, true), (true, false, false)]
        {
            let params = json!({
                "server": { "flavor": "mariadb", "client": failing_client, "host": "new", "user": "baton", "password": "secret" },
                "old_primary": "old", "servers": ["old", "new"],
                "accept_data_loss": accept_data_loss, "keep_reachable": keep_reachable,
            });
            let params: MySqlCatchUpParams = serde_json::from_value(params).expect("parameters");
            let mut fetcher = CommitFetcher {
                params: &params,
                client: Client::new(&params.server, &context),
                old_primary: OldPrimary::default(),
                others: vec![MySqlState { address: "old".to_owned(), is_writable: true, ..MySqlState::default() }],
                attempt: None,
                failures: Vec::new(),
            };

            let fault = fetcher.fence_old_primary().await.err();
            assert_eq!(fault.map(|fault| fault.code), fails.then(|| btn::MYSQL_NOT_FENCED.to_string()), "{params:?}");
        }
    }
}
