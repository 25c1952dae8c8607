//! The only way to change the replicated state: writes a command with its author and time into the log.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use baton_engine::{
    audit,
    codec::{self, CodecError},
    command::{Answer, Command, Proposal},
    level::{self, Level},
};
use baton_log::{Log, ProposeError};
use baton_model::{
    author::{Actor, Author},
    outcome::Fault,
    time::{Moment, Span},
};
use baton_platform::clock::Clock;

use crate::{aside, leader::Reachability, levels::Levels, log_time::LogTime, replica::Replica};

/// How long one proposal may take before its outcome is called unknown.
pub const PROPOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Proposals from this size on contain a plan or a group's files. They take as long to read as a
/// hundred reports.
const LONG_BYTES: usize = 256 << 10;

/// The id of a request includes its author, so that nobody gets the answer to somebody else's request.
pub fn request_of(who: &Actor, id: &str) -> String {
    format!("{who}: {id}")
}

#[derive(Clone)]
pub struct Proposer {
    log: Log<Replica>,
    clock: Arc<dyn Clock>,
    log_time: Arc<Mutex<LogTime>>,
    name: String,
    reachability: Reachability,
}

/// Why a proposal has no positive answer.
#[derive(Debug, thiserror::Error)]
pub enum ProposalError {
    #[error(transparent)]
    Log(#[from] ProposeError),
    /// The entry is committed, but the engine has refused it. Nothing changed.
    #[error("{0}")]
    Refused(Fault),
    #[error("the log's answer was not understood: {0}")]
    Answer(String),
}

impl Proposer {
    pub fn new(log: Log<Replica>, clock: Arc<dyn Clock>, name: String, reachability: Reachability) -> Self {
        Self { log, clock, log_time: Arc::default(), name, reachability }
    }

    /// The time of a majority of the coordinators' clocks, or this node's own while those are unknown.
    fn wall(&self) -> Moment {
        self.reachability.majority_time().unwrap_or_else(|| Moment(self.clock.now_unix_ms()))
    }

    /// The present log time. It follows the majority's time, but is never before the latest entry, so that
    /// nothing waits for a time that is over already. A clock that went back is handled by [`LogTime`].
    pub fn now(&self) -> Moment {
        let latest = self.log.with(|replica| replica.state.latest);
        let wall = self.wall();
        let mut log_time = self.log_time.lock().expect("arithmetic does not panic");
        log_time.now(wall, latest, self.clock.monotonic_ms())
    }

    /// How far the majority's time is behind the latest entry. Ages that are computed with
    /// [`Self::now`] are too small by this much.
    pub fn behind(&self) -> Span {
        let latest = self.log.with(|replica| replica.state.latest);
        latest.since(self.wall())
    }

    /// This coordinator as an author.
    pub fn itself(&self) -> Actor {
        Actor::Coordinator(self.name.clone())
    }

    /// Commits a command and returns the engine's answer. A repeated `request` id gets the first
    /// answer and is not applied again, so a request may be repeated when its outcome is unknown.
    pub async fn propose(
        &self,
        who: Actor,
        why: &str,
        request: Option<String>,
        command: Command,
    ) -> Result<Answer, ProposalError> {
        // A stamp that is too late cannot be taken back, because log time never decreases.
        if self.reachability.majority_time().is_none() {
            self.reachability.read_clocks().await;
        }
        let request = request.map(|id| request_of(&who, &id));
        let author = Author { who, when: self.now(), why: why.to_owned() };
        let proposal = Proposal { author, request, command };
        self.known_to_all(&proposal).await?;
        self.write(&proposal).await
    }

    /// Asks every coordinator for its level, and raises the cluster's level to the highest that all
    /// of them understand.
    pub async fn raise_level(&self) -> Result<Levels, ProposalError> {
        let levels = self.reachability.survey().await.levels;
        if let Some(level) = levels.common().filter(|common| *common > self.level()) {
            let author =
                Author { who: self.itself(), when: self.now(), why: format!("every coordinator knows it: {levels}") };
            // Only this command may be above the cluster's level: every coordinator that must read
            // it has just said that it can.
            self.write(&Proposal { author, request: None, command: Command::RaiseLevel { level } }).await?;
            tracing::info!(%level, "the cluster's level is raised");
        }
        Ok(levels)
    }

    fn level(&self) -> Level {
        self.log.with(|replica| replica.state.level)
    }

    /// An entry that some coordinator does not understand must not be written, because that
    /// coordinator would stop there.
    async fn known_to_all(&self, proposal: &Proposal) -> Result<(), ProposalError> {
        // This program writes nothing above its own level.
        if self.level() >= Level::OURS {
            return Ok(());
        }
        self.require(level::of_proposal(proposal)).await
    }

    /// Refuses what the cluster's level does not allow, after an attempt to raise it.
    pub async fn require(&self, needed: Level) -> Result<(), ProposalError> {
        if needed <= self.level() {
            return Ok(());
        }
        // A node that does not lead fails here. A leader has the newest state afterwards.
        self.log.read_index().await?;
        let levels = self.raise_level().await?;
        if needed <= self.level() { Ok(()) } else { Err(ProposalError::Refused(levels.refusal(needed))) }
    }

    async fn write(&self, proposal: &Proposal) -> Result<Answer, ProposalError> {
        let payload = codec::encode_proposal(proposal);
        // An entry that cannot be read would stop every coordinator, also at each later start, so
        // it must not get into the log. JSON that is nested too deeply can be written but not read,
        // and an agent's data can have any form.
        let read = || codec::decode_proposal(&payload).map(drop);
        let read = if payload.len() > LONG_BYTES { aside::now(read) } else { read() };
        read.map_err(|error| ProposalError::Refused(unreadable(&error)))?;
        let proposed = self.log.propose(payload, PROPOSE_TIMEOUT).await?;
        match codec::decode_answer(&proposed.response).map_err(|error| ProposalError::Answer(error.to_string()))? {
            Answer::Refused { fault } => Err(ProposalError::Refused(fault)),
            answer => {
                self.tell(proposal, &answer);
                Ok(answer)
            }
        }
    }

    /// Logs an operator's change with the head of the audit trail. Whoever collects this program's
    /// log then has a proof that no coordinator can change.
    fn tell(&self, proposal: &Proposal, answer: &Answer) {
        let Author { who, why, .. } = &proposal.author;
        if !matches!(who, Actor::Operator(_)) || *answer == Answer::Already {
            return;
        }
        let head = self.log.with(|replica| replica.state.audit.trail.clone());
        let head = head.map(tracing::field::display);
        tracing::info!(%who, why, audit = head, "{}", audit::what(&proposal.command, answer));
    }
}

#[cfg(test)]
impl Proposer {
    /// A proposer that has no other coordinators to ask.
    pub fn alone(log: Log<Replica>, name: &str) -> Self {
        use baton_platform::{clock::SystemClock, dial::TcpDial};

        let clock = Arc::new(SystemClock::new());
        let (sessions, _) = crate::sessions::Sessions::new();
        let probes = crate::probes::Probes::new(Arc::new(TcpDial));
        let reachability = Reachability::new(log.clone(), sessions, name.to_owned(), clock.clone(), probes);
        Self::new(log, clock, name.to_owned(), reachability)
    }
}

/// The refusal of an entry that could not be read again.
fn unreadable(error: &CodecError) -> Fault {
    let message = format!("the request contains data that is nested too deeply: {error}.");
    Fault::new("BTN-0154", message, "Nothing was changed. Send it again with data that is less deeply nested.")
}

#[cfg(test)]
mod tests {
    use baton_log::{Node, Options, Storage};

    use super::*;

    /// A cluster in which this coordinator has the only vote.
    async fn cluster_of_one(directory: &std::path::Path) -> Log<Replica> {
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = Storage::file(directory.join("log.redb"));
        let log = Log::open(Options::new(1, "c1"), storage, Replica::default(), nobody).await.expect("it opens");
        log.initialize([(1, node("c1"))].into()).await.expect("a cluster");
        log.leadership().wait_for(|leadership| leadership.ready).await.expect("it leads");
        log
    }

    fn node(name: &str) -> Node {
        Node { name: name.to_owned(), address: "127.0.0.1:1".to_owned() }
    }

    async fn say_what_is_new(proposer: &Proposer) -> Result<Answer, ProposalError> {
        proposer.propose(proposer.itself(), "", None, Command::RaiseLevel { level: Level::OURS }).await
    }

    #[tokio::test]
    async fn what_is_new_is_written_as_soon_as_every_coordinator_knows_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = cluster_of_one(directory.path()).await;
        let proposer = Proposer::alone(log, "c1");
        assert_eq!(proposer.level(), Level::FIRST);
        // The proposer has raised the level by itself.
        assert_eq!(say_what_is_new(&proposer).await.expect("an answer"), Answer::Already);
        assert_eq!(proposer.level(), Level::OURS);
    }

    #[tokio::test]
    async fn what_a_silent_spare_may_not_know_is_refused_before_it_is_written() {
        let directory = tempfile::tempdir().expect("a directory");
        let log = cluster_of_one(directory.path()).await;
        // The spare has no vote and never answers. It is a member anyway, and reads the log when it starts.
        log.add_learner(2, node("c2"), Duration::from_secs(5)).await.expect("a member");
        assert_eq!(log.status().members.len(), 2);
        let proposer = Proposer::alone(log.clone(), "c1");
        let before = *log.applied().borrow();
        let refused = say_what_is_new(&proposer).await.expect_err("refused").to_string();
        for words in ["BTN-0188", "c2 does not answer", "docs/upgrade.md"] {
            assert!(refused.contains(words), "no {words:?} in {refused}");
        }
        assert!(!refused.contains("c1"), "{refused}");
        assert_eq!((proposer.level(), *log.applied().borrow()), (Level::FIRST, before));
        // A command that the first release knows is written.
        let known = Command::RaiseGeneration { generation: 1 };
        assert_eq!(proposer.propose(proposer.itself(), "", None, known).await.expect("an answer"), Answer::Done);
    }

    #[tokio::test]
    async fn who_does_not_lead_says_so() {
        let directory = tempfile::tempdir().expect("a directory");
        let nobody = |_: u64, node: &Node| Err(format!("{node} is not there"));
        let storage = Storage::file(directory.path().join("log.redb"));
        let log = Log::open(Options::new(1, "c1"), storage, Replica::default(), nobody).await.expect("it opens");
        let refused = say_what_is_new(&Proposer::alone(log, "c1")).await.expect_err("nobody leads");
        assert!(matches!(refused, ProposalError::Log(_)), "{refused}");
    }
}
