//! The only way to change the replicated state: writes a command with its author and time into the log.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_engine::{
    audit,
    codec::{self, StateCodecError},
    command::{LogCommand, Proposal, ProposalResult},
    level::{self, FeatureLevel},
};
use baton_log::{ProposeError, RaftLog};
use baton_model::{
    author::{ChangeActor, ChangeAuthor},
    outcome::Fault,
    time::{Moment, TimeSpan},
};
use baton_platform::clock::Clock;

use crate::{
    blocking,
    peers::{feature_levels::MemberFeatureLevels, reachability::ReachabilityPoller},
    state::{entry_clock::LogEntryClock, passwords::StoredPasswords, replica::StateReplica},
};

/// Timeout after which a proposal's outcome is reported as unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size from which a proposal counts as large. Such proposals contain a plan or a group's files, and are slow to
/// decode.
const LARGE_PROPOSAL_BYTES: usize = 256 << 10;

/// Prefixes a request id with its author, so that a client cannot receive the response to another client's request.
pub fn scoped_request_id(actor: &ChangeActor, id: &str) -> String {
    format!("{actor}: {id}")
}

#[derive(Clone)]
pub struct RaftProposer {
    log: RaftLog<StateReplica>,
    clock: Arc<dyn Clock>,
    log_time: Arc<Mutex<LogEntryClock>>,
    name: String,
    reachability: ReachabilityPoller,
    passwords: StoredPasswords,
}

/// Why a proposal did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum ProposalError {
    #[error(transparent)]
    Log(#[from] ProposeError),
    /// The entry was committed, but the engine rejected it. Nothing changed.
    #[error("{0}")]
    Refused(Fault),
    /// Some coordinator could not apply the entry, so nothing was written. A later attempt may succeed.
    #[error("{0}")]
    LevelTooLow(Fault),
    #[error("cannot decode the response from the Raft log: {0}")]
    Answer(String),
}

impl RaftProposer {
    pub fn new(
        log: RaftLog<StateReplica>,
        clock: Arc<dyn Clock>,
        name: String,
        reachability: ReachabilityPoller,
    ) -> Self {
        Self { log, clock, log_time: Arc::default(), name, reachability, passwords: StoredPasswords::default() }
    }

    /// Returns the time that a majority of the coordinators' clocks has reached. Falls back to the local clock until
    /// enough of them have been read.
    fn wall_time(&self) -> Moment {
        self.reachability.majority_time().unwrap_or_else(|| Moment(self.clock.now_unix_ms()))
    }

    /// Returns the current time for Raft log entries. It follows the majority of the coordinators' clocks, but is never
    /// earlier than the latest entry.
    pub fn now(&self) -> Moment {
        let latest = self.log.with(|replica| replica.state.latest);
        let wall = self.wall_time();
        let mut log_time = self.log_time.lock().expect("the log time lock is not poisoned");
        log_time.now(wall, latest, self.clock.monotonic_ms())
    }

    /// Returns how far the latest log entry's timestamp is ahead of the majority of the coordinators' clocks. An age
    /// that is computed with [`Self::now`] may be too small by this amount.
    pub fn behind(&self) -> TimeSpan {
        let latest = self.log.with(|replica| replica.state.latest);
        latest.since(self.wall_time())
    }

    /// This coordinator as the author of a command.
    pub fn local_actor(&self) -> ChangeActor {
        ChangeActor::Coordinator(self.name.clone())
    }

    /// Commits a command and returns the engine's response. If the `request` id was used before, the command is not
    /// applied again, and the first response is returned. A request with an unknown outcome is therefore safe to retry.
    pub async fn propose(
        &self,
        actor: ChangeActor,
        reason: &str,
        request: Option<String>,
        mut command: LogCommand,
    ) -> Result<ProposalResult, ProposalError> {
        self.passwords.mask_command(&self.log, &mut command);
        // Read the peers' clocks before proposing, so that the timestamp follows the majority. If a fast local clock
        // set the timestamp, that could not be corrected, because log timestamps never decrease.
        if self.reachability.majority_time().is_none() {
            self.reachability.read_clocks().await;
        }
        let request = request.map(|id| scoped_request_id(&actor, &id));
        let author = ChangeAuthor { who: actor, when: self.now(), why: reason.to_owned() };
        let proposal = Proposal { author, request, command };
        self.check_feature_level(&proposal).await?;
        self.write(&proposal).await
    }

    /// Commits a command with this coordinator as its author.
    pub async fn propose_own(&self, reason: &str, command: LogCommand) -> Result<ProposalResult, ProposalError> {
        self.propose(self.local_actor(), reason, None, command).await
    }

    /// Asks every coordinator for the feature level that it supports, and raises the cluster's as far as they allow.
    pub async fn raise_level(&self) -> Result<MemberFeatureLevels, ProposalError> {
        let levels = self.reachability.snapshot().await.levels;
        let members = self.log.status().members;
        let voters =
            Vec::from_iter(members.values().filter(|member| member.voter).map(|member| member.node.name.as_str()));

        if let Some(level) = levels.attainable(&voters).filter(|attainable| *attainable > self.level()) {
            let author = ChangeAuthor {
                who: self.local_actor(),
                when: self.now(),
                why: format!("the coordinators support: {levels}"),
            };
            // The feature level check would ask the coordinators again.
            self.write(&Proposal { author, request: None, command: LogCommand::RaiseLevel { level } }).await?;
            tracing::info!(%level, "raised the cluster's feature level");
        }
        Ok(levels)
    }

    fn level(&self) -> FeatureLevel {
        self.log.with(|replica| replica.state.level)
    }

    /// Rejects a proposal that needs a newer Raft log format (feature level) than some coordinator supports. That
    /// coordinator would stop when it reached the log entry.
    async fn check_feature_level(&self, proposal: &Proposal) -> Result<(), ProposalError> {
        // No check is needed if the cluster is already at this binary's feature level, because this binary writes
        // nothing newer.
        if self.level() >= FeatureLevel::SUPPORTED {
            return Ok(());
        }
        self.require_level(level::required_for_proposal(proposal).max(FeatureLevel::OLDEST_LIVE)).await
    }

    /// Tries to raise the cluster's feature level (Raft log format version) if it is below `needed`. Fails if it is
    /// still too low.
    pub async fn require_level(&self, needed: FeatureLevel) -> Result<(), ProposalError> {
        if needed <= self.level() {
            return Ok(());
        }
        // Confirm leadership and bring the state up to date. This fails on a follower.
        self.log.read_index().await?;
        let levels = self.raise_level().await?;
        if needed <= self.level() {
            Ok(())
        } else {
            Err(ProposalError::LevelTooLow(levels.unsupported_level_error(needed)))
        }
    }

    async fn write(&self, proposal: &Proposal) -> Result<ProposalResult, ProposalError> {
        let payload = codec::encode_proposal(proposal);
        // Check that the entry can be decoded, because an undecodable entry would stop every coordinator permanently.
        // Deeply nested JSON from an agent can be encoded but not decoded.
        let read = || codec::decode_proposal(&payload).map(drop);
        let read = if payload.len() > LARGE_PROPOSAL_BYTES { blocking::run_now(read) } else { read() };
        read.map_err(|error| ProposalError::Refused(undecodable_entry_error(&error)))?;
        let proposed = self.log.propose(payload, PROPOSE_TIMEOUT).await?;
        match codec::decode_answer(&proposed.response).map_err(|error| ProposalError::Answer(error.to_string()))? {
            ProposalResult::Refused { fault } => Err(ProposalError::Refused(fault)),
            answer => {
                self.log_operator_change(proposal, &answer);
                Ok(answer)
            }
        }
    }

    /// Logs an operator's change together with the digest of the latest audit trail line. If the logs go to an external
    /// collector, it then holds a digest that no coordinator can alter, which makes tampering with the audit trail
    /// detectable.
    fn log_operator_change(&self, proposal: &Proposal, answer: &ProposalResult) {
        let ChangeAuthor { who: actor, why: reason, .. } = &proposal.author;
        if !matches!(actor, ChangeActor::Operator(_)) || *answer == ProposalResult::Already {
            return;
        }
        let head = self.log.with(|replica| replica.state.audit.trail.clone());
        let head = head.map(tracing::field::display);
        tracing::info!(who = %actor, why = reason, audit = head, "{}", audit::describe_command(&proposal.command, answer, self.level()));
    }
}

#[cfg(test)]
impl RaftProposer {
    /// A proposer without peers.
    pub fn standalone(log: RaftLog<StateReplica>, name: &str) -> Self {
        use baton_platform::{clock::SystemClock, dial::TcpDialer};

        let clock = Arc::new(SystemClock::new());
        let (sessions, _) = crate::agents::sessions::AgentSessionRegistry::new();
        let probes = crate::peers::tcp_probe::TcpProber::new(Arc::new(TcpDialer));
        let reachability = ReachabilityPoller::new(log.clone(), sessions, name.to_owned(), clock.clone(), probes);
        Self::new(log, clock, name.to_owned(), reachability)
    }
}

/// The error for an entry that could not be decoded after encoding.
fn undecodable_entry_error(error: &StateCodecError) -> Fault {
    let message = format!("the request contains data that is nested too deeply: {error}.");
    Fault::new(
        btn::REQUEST_TOO_DEEP,
        message,
        "Nothing was changed. Send it again with data that is less deeply nested.",
    )
}

#[cfg(test)]
mod tests {
    use baton_log::{RaftNode, RaftOptions, StorageOptions};

    use super::*;

    /// A cluster in which this coordinator is the only voter.
    async fn cluster_of_one(directory: &std::path::Path) -> RaftLog<StateReplica> {
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.join("log.redb"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
            .await
            .expect("the Raft log opens");
        log.initialize([(1, node("c1"))].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("the node becomes leader");
        log
    }

    fn node(name: &str) -> RaftNode {
        RaftNode { name: name.to_owned(), address: "127.0.0.1:1".to_owned() }
    }

    async fn propose_newest_command(proposer: &RaftProposer) -> Result<ProposalResult, ProposalError> {
        proposer
            .propose(proposer.local_actor(), "", None, LogCommand::RaiseLevel { level: FeatureLevel::SUPPORTED })
            .await
    }

    #[tokio::test]
    async fn new_command_raises_feature_level_once_all_coordinators_support_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = cluster_of_one(directory.path()).await;
        let proposer = RaftProposer::standalone(log, "c1");
        assert_eq!(proposer.level(), FeatureLevel::FIRST);
        // The command raises the feature level. The response is `Already`, because the proposer raises the level by
        // itself before it commits the command.
        assert_eq!(propose_newest_command(&proposer).await.expect("an answer"), ProposalResult::Already);
        assert_eq!(proposer.level(), FeatureLevel::SUPPORTED);
    }

    #[tokio::test]
    async fn unreachable_learner_blocks_only_the_newest_level() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = cluster_of_one(directory.path()).await;
        // The learner never responds. It is still a member, and will read the log when it starts.
        log.add_learner(2, node("c2"), Duration::from_secs(5)).await.expect("a member");
        assert_eq!(log.status().members.len(), 2);
        let proposer = RaftProposer::standalone(log.clone(), "c1");
        let refused = proposer.require_level(FeatureLevel::SUPPORTED).await.expect_err("refused").to_string();
        for expected in ["BTN-0188", "c2 is unreachable", "docs/how-to/upgrade.md"] {
            assert!(refused.contains(expected), "no {expected:?} in {refused}");
        }
        assert!(!refused.contains("c1"), "{refused}");
        assert_eq!(proposer.level(), FeatureLevel::OLDEST_LIVE);

        let known = LogCommand::RaiseGeneration { generation: 1 };
        assert_eq!(
            proposer.propose(proposer.local_actor(), "", None, known).await.expect("an answer"),
            ProposalResult::Done
        );
    }

    #[tokio::test]
    async fn proposal_on_non_leader_returns_raft_log_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let unreachable_peer = |_: u64, node: &RaftNode| Err(format!("{node} is not there"));
        let storage = StorageOptions::file(directory.path().join("log.redb"));
        let log = RaftLog::open(RaftOptions::new(1, "c1"), storage, StateReplica::default(), unreachable_peer)
            .await
            .expect("the Raft log opens");
        let refused =
            propose_newest_command(&RaftProposer::standalone(log, "c1")).await.expect_err("there is no leader");
        assert!(matches!(refused, ProposalError::Log(_)), "{refused}");
    }
}
