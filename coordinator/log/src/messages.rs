//! The Raft messages that carry less on the wire than openraft's types do. The receiver supplies the rest.

use openraft::AsyncRuntime;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};

use crate::raft::{LogId, RaftTypes, Vote};

/// The follower's response to an append, relative to the request.
pub(crate) enum AppendResponse {
    Accepted,
    AcceptedUpTo(Option<LogId>),
    /// The follower lacks the entry that precedes the request's entries.
    Conflict,
    HigherVote(Vote),
}

/// The entry at which the follower's log matches the leader's once it has accepted the whole request.
pub(crate) fn last_log_id<R: AsyncRuntime>(request: &AppendEntriesRequest<RaftTypes<R>>) -> Option<LogId> {
    request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)
}

impl AppendResponse {
    /// `last` is the request's [`last_log_id`].
    pub(crate) fn from_result<R: AsyncRuntime>(result: AppendResult<RaftTypes<R>>, last: Option<LogId>) -> Self {
        match result {
            Ok(accepted) if accepted == last => Self::Accepted,
            Ok(accepted) => Self::AcceptedUpTo(accepted),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Returns `None` for a conflict with a request that starts the log, which no correct follower reports.
    pub(crate) fn into_result<R: AsyncRuntime>(
        self,
        request: &AppendEntriesRequest<RaftTypes<R>>,
    ) -> Option<AppendResult<RaftTypes<R>>> {
        Some(match self {
            Self::Accepted => Ok(last_log_id(request)),
            Self::AcceptedUpTo(accepted) => Ok(accepted),
            Self::Conflict => Err(AppendError::Conflict { log_id: request.prev_log_id?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A request for a vote or pre-vote.
pub(crate) struct CandidateRequest {
    pub(crate) vote: Vote,
    pub(crate) last_log_id: Option<LogId>,
    /// Whether this is a leadership transfer, for which voters do not wait until the leader's lease has expired.
    pub(crate) is_transfer: bool,
}

impl CandidateRequest {
    pub(crate) fn new<R: AsyncRuntime>(request: VoteRequest<RaftTypes<R>>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }

    /// A successor campaigns in the term after its leader's, and a term has one leader. So a transfer comes from the
    /// voter's own leader exactly if the terms are consecutive.
    pub(crate) fn for_voter<R: AsyncRuntime>(self, own: Vote) -> VoteRequest<RaftTypes<R>> {
        let is_next_term = self.vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let leadership_transfer_from = (self.is_transfer && is_next_term).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::RaftRuntime;

    #[test]
    fn only_transfer_from_own_leader_overrides_its_lease() {
        let own = Vote::new_committed(7, 2);
        for (term, is_transfer, expected) in [(8, true, Some(own)), (8, false, None), (7, true, None), (9, true, None)]
        {
            let request = CandidateRequest { vote: Vote::new(term, 3), last_log_id: None, is_transfer };
            assert_eq!(request.for_voter::<RaftRuntime>(own).leadership_transfer_from, expected, "term {term}");
        }
    }
}
