//! Reads the status, and falls back to a coordinator's last known state if the cluster has no quorum.
//!
//! A healthy cluster gets one request. After that, the coordinators are polled concurrently, so that one which hangs
//! does not delay the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use baton_model::ids::GroupName;
use baton_platform::address::HostPort;
use baton_proto::v1::GetRequest;
use baton_status::view::{GroupView, StaleStateView, SystemStatusView};
use baton_wire::fault::is_stale;
use serde::de::DeserializeOwned;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until},
};

use super::{CoordinatorClient, CoordinatorRetryDecision, UnreachableLeaderCheck, classify_status, parse_document};
use crate::{exit::CliExitStatus, failure::CliError};

/// How long a current response is awaited before a stale one is accepted. An election takes about a second.
const ELECTION_GRACE: Duration = Duration::from_secs(2);
/// How long the first coordinator may take before the others are asked too.
const HEDGE_DELAY: Duration = Duration::from_millis(250);
/// The pause before a coordinator is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a redirect to a leader counts as evidence of a quorum.
const REDIRECT_VALIDITY: Duration = Duration::from_millis(500);

/// When each coordinator is asked next. Each has at most one request in flight.
#[derive(Default)]
struct PollSchedule {
    due: BTreeMap<HostPort, Instant>,
    asked: BTreeSet<HostPort>,
}

impl PollSchedule {
    /// Schedules the first request to a coordinator for no later than `at`.
    fn add(&mut self, address: &HostPort, at: Instant) {
        if !self.asked.contains(address) {
            self.due.entry(address.clone()).and_modify(|due| *due = at.min(*due)).or_insert(at);
        }
    }

    fn take_due(&mut self, now: Instant) -> Vec<HostPort> {
        let due: Vec<HostPort> = self.due.extract_if(.., |_, at| *at <= now).map(|(address, _)| address).collect();
        self.asked.extend(due.iter().cloned());
        due
    }
}

impl CoordinatorClient {
    /// Fetches the status. The caller must check its `stale` field.
    pub async fn last_known_status(&mut self) -> Result<SystemStatusView, CliError> {
        self.get_or_stale("status", "", |view: &SystemStatusView| view.stale.as_ref()).await
    }

    /// Fetches the status of a group. The caller must check its `stale` field.
    pub async fn last_known_group(&mut self, group: &GroupName) -> Result<GroupView, CliError> {
        self.get_or_stale("group", group.as_str(), |view: &GroupView| view.stale.as_ref()).await
    }

    async fn get_or_stale<T: DeserializeOwned>(
        &mut self,
        kind: &str,
        name: &str,
        stale_of: fn(&T) -> Option<&StaleStateView>,
    ) -> Result<T, CliError> {
        let request = GetRequest { kind: kind.to_owned(), name: name.to_owned(), allow_stale: true };
        let started = Instant::now();
        let (deadline, mut accept_stale_at) = (started + self.timeout, started + ELECTION_GRACE);
        let mut schedule = PollSchedule::default();
        schedule.add(self.current_address(), started);
        self.coordinators.iter().for_each(|address| schedule.add(address, started + HEDGE_DELAY));
        let (mut requests, mut errors, mut answered) = (JoinSet::new(), BTreeMap::new(), false);
        let mut stale_responses: BTreeMap<HostPort, Result<T, CliError>> = BTreeMap::new();
        let mut leader_check = UnreachableLeaderCheck::default();
        loop {
            let end = if stale_responses.is_empty() { deadline } else { accept_stale_at.min(deadline) };
            if Instant::now() >= end {
                break;
            }
            for address in schedule.take_due(Instant::now()) {
                let (mut stub, request) = (self.stub(&address), request.clone());
                requests.spawn(async move { (address, Instant::now(), stub.get(request).await) });
            }
            let (address, sent, response) = tokio::select! {
                Some(joined) = requests.join_next() => joined.expect("a request is neither cancelled nor panics"),
                () = sleep_until(schedule.due.values().copied().fold(end, Instant::min)) => continue,
            };
            let now = Instant::now();
            schedule.due.insert(address.clone(), now + POLL_INTERVAL);
            let status = match response {
                Ok(reply) => {
                    let view = parse_document(&reply.into_inner().json)?;
                    let Some(stale) = stale_of(&view) else {
                        self.preferred = Some(address);
                        return Ok(view);
                    };
                    // This coordinator may only be cut off from a leader that is not configured here.
                    let leader = stale.last_leader.iter().filter_map(|leader| leader.parse().ok());
                    leader.for_each(|leader| schedule.add(&leader, now));
                    stale_responses.insert(address, Ok(view));
                    continue;
                }
                Err(status) => status,
            };
            leader_check.record(&address, &status, sent, now);
            match classify_status(&status) {
                CoordinatorRetryDecision::Final(failure) if is_stale(&status) => {
                    // The group may have been created since.
                    let exit =
                        if failure.exit == CliExitStatus::NotFound { CliExitStatus::Unreachable } else { failure.exit };
                    let mut fault = failure.fault;
                    fault.remedy = format!("This is based on the last known state of {address}, which has no quorum.");
                    stale_responses.insert(address, Err(CliError { exit, fault }));
                }
                CoordinatorRetryDecision::Final(failure) => return Err(failure),
                CoordinatorRetryDecision::Redirect(leader) => {
                    answered = true;
                    errors.insert(address, status.message().to_owned());
                    if let Some(leader) = leader {
                        accept_stale_at = accept_stale_at.max(now + REDIRECT_VALIDITY);
                        schedule.add(&leader, now);
                    }
                }
                CoordinatorRetryDecision::TryAnother { reason, .. } => {
                    errors.insert(address, reason);
                    self.coordinators.iter().for_each(|other| schedule.add(other, now));
                }
            }
        }
        let as_of = |response: &Result<T, CliError>| Some(stale_of(response.as_ref().ok()?)?.as_of);
        if let Some((address, newest)) = stale_responses.into_iter().max_by_key(|(_, response)| as_of(response)) {
            self.preferred = Some(address);
            return newest;
        }
        if let Some(error) = leader_check.find_error(&self.coordinators) {
            return Err(error);
        }
        Err(self.timeout_failure(false, answered, errors, schedule.asked).await)
    }
}
