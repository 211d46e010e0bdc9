//! What nodes say to each other.
use super::rpc::{AppendRequest, AppendResponse, TransferError, TransferRequest, VoteRequest, VoteResponse};
use crate::audit::Part;
use crate::raft::{
    Changed, MemberChange, MembersError, ReadPoint, Unavailable, format,
    journal::Which,
    survey::Description,
    types::{Applied, LogId, StoredMembership, Vote},
};
use ringfence_core::Request;
use serde::{Deserialize, Serialize};

/// What Raft asks.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftCall {
    Append(AppendRequest),
    Vote(VoteRequest),
    PreVote(VoteRequest),
    TransferLeader(TransferRequest),
    /// A part of a snapshot, in order.
    SnapshotPart(Vec<u8>),
    /// The snapshot is complete: put it in place.
    SnapshotEnd {
        #[serde(with = "format")]
        vote: Vote,
        #[serde(with = "format")]
        last_log_id: Option<LogId>,
        #[serde(with = "format")]
        membership: StoredMembership,
    },
    /// Is your disk fit for a leader?
    MayLead,
    /// The receiver has lost log entries that it acknowledged. Since protocol version 10.
    RolledBack {
        acknowledged: u64,
    },
}

/// What Raft answers; `Failed` where this node's Raft has stopped, or its disk is full.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftAnswer {
    Append(AppendResponse),
    Vote(VoteResponse),
    TransferLeader(Result<(), TransferError>),
    PartTaken,
    Snapshot(#[serde(with = "format")] Vote),
    Failed(String),
    MayLead(bool),
}

/// What a follower asks the leader for on behalf of a client.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ForwardCall {
    Propose(Box<Request>),
    ReadPoint,
    Members(MemberChange),
    Describe,
    /// What comes behind a number of records of a journal, up to a position in the log?
    Journal {
        which: Which,
        after: u64,
        through: u64,
    },
}

/// What the leader answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ForwardAnswer {
    Proposed(Box<Result<Applied, Unavailable>>),
    ReadPoint(Result<ReadPoint, Unavailable>),
    Members(Result<Changed, MembersError>),
    Described(Description),
    /// `None` where the node has none.
    Journal(Option<Part>),
}

/// A message on a shared connection: answers name the question.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Numbered<T> {
    pub(crate) id: u64,
    pub(crate) body: T,
}
