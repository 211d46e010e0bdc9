//! Wire layouts of the Raft RPCs, and their conversion to and from openraft's messages.
use crate::raft::adapter::{
    format,
    types::{Entry, LogId, TypeConfig, Vote},
};
use openraft::raft;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    #[serde(with = "format")]
    pub(crate) vote: Vote,
    #[serde(with = "format")]
    prev_log_id: Option<LogId>,
    #[serde(with = "format")]
    entries: Vec<Entry>,
    #[serde(with = "format")]
    leader_commit: Option<LogId>,
}

impl AppendRequest {
    /// Whether the entries follow `prev_log_id` without a gap. openraft checks this only in debug builds.
    pub(crate) fn is_contiguous(&self) -> bool {
        let first = self.prev_log_id.map_or(0, |previous| previous.index.saturating_add(1));
        self.entries
            .iter()
            .zip(0..)
            .all(|(entry, offset)| first.checked_add(offset) == Some(entry.log_id.index))
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    Success,
    PartialSuccess(#[serde(with = "format")] Option<LogId>),
    Conflict,
    HigherVote(#[serde(with = "format")] Vote),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    #[serde(with = "format")]
    vote: Vote,
    #[serde(with = "format")]
    last_log_id: Option<LogId>,
    /// The leader of the preceding term asked the candidate to take over.
    pub(crate) leadership_transfer: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    #[serde(with = "format")]
    vote: Vote,
    vote_granted: bool,
    #[serde(with = "format")]
    last_log_id: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    #[serde(with = "format")]
    from: Vote,
    to: u64,
    #[serde(with = "format")]
    last_log_id: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferError {
    VoteChanged {
        #[serde(with = "format")]
        expected: Vote,
        #[serde(with = "format")]
        actual: Vote,
    },
    LogNotFlushed {
        #[serde(with = "format")]
        expected: Option<LogId>,
        #[serde(with = "format")]
        actual: Option<LogId>,
    },
}

impl From<raft::AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(message: raft::AppendEntriesRequest<TypeConfig>) -> Self {
        Self {
            vote: message.vote,
            prev_log_id: message.prev_log_id,
            entries: message.entries,
            leader_commit: message.leader_commit,
        }
    }
}

impl From<AppendRequest> for raft::AppendEntriesRequest<TypeConfig> {
    fn from(message: AppendRequest) -> Self {
        Self {
            vote: message.vote,
            prev_log_id: message.prev_log_id,
            entries: message.entries,
            leader_commit: message.leader_commit,
        }
    }
}

impl From<raft::VoteResponse<TypeConfig>> for VoteResponse {
    fn from(message: raft::VoteResponse<TypeConfig>) -> Self {
        Self { vote: message.vote, vote_granted: message.vote_granted, last_log_id: message.last_log_id }
    }
}

impl From<VoteResponse> for raft::VoteResponse<TypeConfig> {
    fn from(message: VoteResponse) -> Self {
        Self { vote: message.vote, vote_granted: message.vote_granted, last_log_id: message.last_log_id }
    }
}

impl From<raft::AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: raft::AppendResult<TypeConfig>) -> Self {
        match result {
            // A follower accepts all entries of a request or none.
            Ok(_) => Self::Success,
            Err(raft::AppendError::Conflict { .. }) => Self::Conflict,
            Err(raft::AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(message: raft::VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: message.vote,
            last_log_id: message.last_log_id,
            leadership_transfer: message.leadership_transfer_from.is_some(),
        }
    }
}

impl VoteRequest {
    /// Converts the request for a voter whose vote is `own`. A term has one leader, so the flag identifies it.
    pub(crate) fn received_at(self, own: Vote) -> raft::VoteRequest<TypeConfig> {
        let is_next_term = own.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        raft::VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: (self.leadership_transfer && is_next_term)
                .then_some(Vote { committed: true, ..own }),
        }
    }
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(message: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        Self {
            from: *message.from_leader(),
            to: *message.to_node_id(),
            last_log_id: message.last_log_id().copied(),
        }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(message: TransferRequest) -> Self {
        Self::new(message.from, message.to, message.last_log_id)
    }
}

impl From<raft::TransferLeaderError<TypeConfig>> for TransferError {
    fn from(message: raft::TransferLeaderError<TypeConfig>) -> Self {
        match message {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected, actual }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotFlushed { expected, actual }
            }
        }
    }
}

impl From<TransferError> for raft::TransferLeaderError<TypeConfig> {
    fn from(message: TransferError) -> Self {
        match message {
            TransferError::VoteChanged { expected, actual } => Self::VoteChanged { expected, actual },
            TransferError::LogNotFlushed { expected, actual } => Self::LogNotFlushed { expected, actual },
        }
    }
}
