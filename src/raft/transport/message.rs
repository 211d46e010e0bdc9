//! Peer protocol messages.
use super::rpc::{AppendRequest, AppendResponse, TransferError, TransferRequest, VoteRequest, VoteResponse};
use crate::{
    audit::JournalChunk,
    raft::{
        ChangeProgress, GrantReport, MemberChange, MembersError, ReadPoint, Unavailable,
        adapter::{
            format,
            types::{Applied, LogId, StoredMembership, Vote},
        },
        peer_status::PeerStatus,
        recovery::journal_transfer::JournalKind,
    },
};
use ringfence_core::Request;
use serde::{Deserialize, Serialize};

/// A Raft RPC request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append(AppendRequest),
    Vote(VoteRequest),
    PreVote(VoteRequest),
    TransferLeader(TransferRequest),
    /// The next chunk of a snapshot.
    SnapshotPart(Vec<u8>),
    /// Ends a snapshot transfer and installs the snapshot.
    SnapshotEnd {
        #[serde(with = "format")]
        vote: Vote,
        #[serde(with = "format")]
        last_log_id: Option<LogId>,
        #[serde(with = "format")]
        membership: StoredMembership,
    },
    /// Queries whether the receiver is healthy enough to be leader.
    MayLead,
    /// The receiver has lost log entries that it acknowledged.
    RolledBack {
        acknowledged: u64,
    },
}

/// A Raft RPC response. `Failed` means that the node cannot process the request, for example because Raft has
/// stopped or the disk is full.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum RaftResponse {
    Append(AppendResponse),
    Vote(VoteResponse),
    TransferLeader(Result<(), TransferError>),
    PartTaken,
    Snapshot(#[serde(with = "format")] Vote),
    Failed(String),
    MayLead(bool),
}

/// A forwarded client request, or a query for a peer's status or journal.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ForwardRequest {
    Propose(Box<Request>),
    ReadPoint,
    Members(MemberChange),
    Describe,
    /// Fetches the journal records that follow the first `after` records, up to log index `through`.
    Journal {
        which: JournalKind,
        after: u64,
        through: u64,
    },
    Health,
    /// Like `Propose`, for an acquire request. If it is queued, [`ForwardResponse::Granted`] may follow the response.
    ProposeAndReport(Box<Request>),
    Gateways(ringfence_protocol::Tenant),
}

/// The response to a forwarded request or peer query.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ForwardResponse {
    Proposed(Box<Result<Applied, Unavailable>>),
    ReadPoint(Result<ReadPoint, Unavailable>),
    Members(Result<ChangeProgress, MembersError>),
    Described(PeerStatus),
    /// The requested records, or `None` if the node cannot provide them.
    Journal(Option<JournalChunk>),
    /// A health report in JSON, so that it can gain fields without a new protocol version.
    Health(String),
    /// A second message for [`ForwardRequest::ProposeAndReport`].
    Granted(Box<GrantReport>),
    /// The gateway replicas that reported to the node, in JSON.
    Gateways(String),
}

/// A message on a multiplexed connection. A response carries the ID of its request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Envelope<T> {
    pub(crate) id: u64,
    pub(crate) body: T,
}
