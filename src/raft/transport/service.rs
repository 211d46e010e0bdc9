//! Handling of incoming peer requests.
use super::{
    handshake::{self, Admission, Hello, MembershipStatus, NodeInfo},
    message::{ForwardRequest, ForwardResponse, RaftRequest, RaftResponse},
    server::{PeerService, ResponseSlot},
};
use crate::{
    raft::{
        Unavailable,
        adapter::types::TypeConfig,
        background::blocking,
        election::{abandon, crash, voting},
        membership::MembershipManager,
        peer_status::PeerStatus,
        pipeline::{proposals::Proposals, reads::Reads},
        recovery::{
            journal_transfer::{self, Journals},
            rollback::{self, ROLLED_BACK},
        },
        shared::Shared,
    },
    storage::identity::Identity,
};
use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver,
    raft::TransferLeaderRequest,
    type_config::alias::{SnapshotMetaOf, SnapshotOf},
};
use ringfence_core::command::Request;
use std::{fmt::Display, io, path::PathBuf, sync::Arc};
use tokio::sync::Mutex;

/// The peer request handler, backed by the local Raft instance.
pub(crate) struct Service {
    pub(crate) shared: Arc<Shared>,
    pub(crate) proposals: Proposals,
    pub(crate) reads: Reads,
    pub(crate) changes: MembershipManager,
    pub(crate) data_dir: PathBuf,
    pub(crate) journals: Journals,
    pub(crate) joining: Mutex<()>,
}

fn to_response<T, E: Display>(result: Result<T, E>, wrap: impl FnOnce(T) -> RaftResponse) -> RaftResponse {
    result.map_or_else(|error| RaftResponse::Failed(error.to_string()), wrap)
}

impl Service {
    async fn transfer_leader(&self, request: TransferLeaderRequest<TypeConfig>) -> RaftResponse {
        let shared = &self.shared;
        if *request.to_node_id() == abandon::ANY_NODE {
            abandon::abandon(shared, *request.from_leader());
        } else {
            shared.transferred_term.store(shared.leadership().term, std::sync::atomic::Ordering::Relaxed);
        }
        let result = shared.raft.handle_transfer_leader(request).await;
        to_response(result.map(|result| result.map_err(Into::into)), RaftResponse::TransferLeader)
    }

    fn quarantine(&self, acknowledged: u64) -> RaftResponse {
        // Flagged first, so that a node that is seen to be quarantined stays so after a crash. This blocks the thread
        // once, and no request can slip in between.
        if let Err(error) = rollback::flag(&self.data_dir, acknowledged) {
            tracing::error!(%error, "failed to flag the data directory as rolled back; do not restart this node");
        }
        self.shared.local_identity.rollbacks.quarantine();
        RaftResponse::Failed(ROLLED_BACK.to_owned())
    }

    fn membership_status(&self, node: u64) -> MembershipStatus {
        match self.shared.storage_of(node) {
            Some(storage) => MembershipStatus::Member(storage),
            None if self.shared.replica.read(|state, _| state.is_retired(node)) => MembershipStatus::Removed,
            None => MembershipStatus::Stranger,
        }
    }

    /// Returns the reason to reject a call before it reaches Raft, if any. While Raft is blocked on the disk
    /// or a journal, retries from peers would otherwise pile up.
    fn blocked_reason(&self, call: &RaftRequest) -> Option<&'static str> {
        let of_snapshots = matches!(call, RaftRequest::SnapshotPart(_) | RaftRequest::SnapshotEnd { .. });
        if matches!(call, RaftRequest::MayLead | RaftRequest::RolledBack { .. }) {
            None
        } else if self.shared.disk.is_stalled() {
            Some("the node's disk is full; log writes are blocked until space is freed")
        } else if self.shared.disk.is_hung() {
            Some("the node's disk is not responding")
        } else if self.shared.disk.waits_for_records() {
            Some("the node cannot apply entries until it has fetched missing journal records")
        } else if of_snapshots && self.shared.disk.blocks_snapshots() {
            Some("the node's disk is full; snapshots are blocked until space is freed")
        } else {
            None
        }
    }
}

impl PeerService for Service {
    async fn admit(&self, hello: &Hello) -> io::Result<Admission> {
        // Serialize handshakes: all members contact a new node at about the same time, and joining writes the
        // identity file.
        let _one_at_a_time = self.joining.lock().await;
        let local = self.shared.local_identity.get();
        let admission = handshake::admit(&local, hello, &self.membership_status(hello.from));
        if let Admission::Join(identity, _) = &admission {
            let joined = NodeInfo { identity: Some(*identity), ..local };
            save_identity(&self.data_dir, &joined).await?;
            tracing::info!(cluster = %identity.cluster, incarnation = %identity.incarnation, "joined a cluster");
            self.shared.local_identity.set(joined);
        }
        Ok(admission)
    }

    async fn raft(&self, call: RaftRequest, parts: &mut Vec<u8>) -> RaftResponse {
        if self.shared.local_identity.rollbacks.is_quarantined() {
            return RaftResponse::Failed(ROLLED_BACK.to_owned());
        }
        if let RaftRequest::Append(rpc) = &call
            && rpc.vote.leader_id.term >= self.shared.leadership().term
        {
            // Record the contact even if the request is rejected below.
            self.shared.record_leader_contact();
        }
        if let Some(why) = self.blocked_reason(&call) {
            return RaftResponse::Failed(why.to_owned());
        }
        let raft = &self.shared.raft;
        let own_vote = || self.shared.server.borrow_watched().vote;

        match call {
            RaftRequest::MayLead => RaftResponse::MayLead(self.shared.disk.is_healthy()),
            RaftRequest::Append(rpc) if !rpc.is_contiguous() => {
                RaftResponse::Failed("the entries do not follow the previous log ID without a gap".to_owned())
            }
            RaftRequest::Append(rpc) => {
                to_response(raft.append_entries(rpc.into()).await.map(Into::into), RaftResponse::Append)
            }
            RaftRequest::Vote(rpc) => to_response(
                voting::vote(&self.shared, rpc.received_at(own_vote())).await.map(Into::into),
                RaftResponse::Vote,
            ),
            RaftRequest::PreVote(rpc) => {
                let is_early = rpc.leadership_transfer;
                let request = rpc.received_at(own_vote());
                if is_early {
                    return RaftResponse::Vote(crash::confirm_crash(&self.shared, &request).into());
                }
                to_response(voting::pre_vote(&self.shared, request).await.map(Into::into), RaftResponse::Vote)
            }
            RaftRequest::TransferLeader(rpc) => self.transfer_leader(rpc.into()).await,
            RaftRequest::RolledBack { acknowledged } => self.quarantine(acknowledged),
            RaftRequest::SnapshotPart(part) => {
                parts.extend_from_slice(&part);
                RaftResponse::PartTaken
            }
            RaftRequest::SnapshotEnd { vote, last_log_id, membership } => {
                let snapshot = SnapshotOf::<TypeConfig, Bytes> {
                    meta: SnapshotMetaOf::<TypeConfig> { last_log_id, last_membership: membership },
                    snapshot: Bytes::from(std::mem::take(parts)),
                };
                to_response(raft.install_full_snapshot(vote, snapshot).await, |response| {
                    RaftResponse::Snapshot(response.vote)
                })
            }
        }
    }

    fn disconnected(&self, node: u64) {
        if self.shared.leadership().leader == Some(node) {
            self.shared.crash.connection_closed();
        }
    }

    fn propose(&self, request: Request, response: ResponseSlot) {
        // Internal commands, such as ticks and genesis, originate on the leader.
        let may_be_forwarded = matches!(
            request,
            Request::Client(_)
                | Request::Renewals(_)
                | Request::Attend(_)
                | Request::Absent(_)
                | Request::Presence(_)
                | Request::Denied(_)
        );
        if may_be_forwarded {
            // Never forward a second time: a node that is not the leader returns an error.
            self.proposals.propose_for_peer(request, response);
        } else {
            response.send(Err(Unavailable::NoLeader));
        }
    }

    async fn forward(&self, call: ForwardRequest) -> ForwardResponse {
        match call {
            // The listener passes these to `propose`.
            ForwardRequest::Propose(_) | ForwardRequest::ProposeAndReport(_) => {
                ForwardResponse::Proposed(Box::new(Err(Unavailable::NoLeader)))
            }
            ForwardRequest::ReadPoint => ForwardResponse::ReadPoint(self.reads.confirm().await),
            ForwardRequest::Describe => {
                let has_journals = self.journals.are_complete();
                ForwardResponse::Described(PeerStatus { has_journals, ..self.shared.peer_status.describe() })
            }
            ForwardRequest::Gateways(tenant) => {
                ForwardResponse::Gateways(self.shared.bulletin.encode_gateways(&tenant))
            }
            ForwardRequest::Health => {
                ForwardResponse::Health(crate::raft::peer_status::health::encode(&self.shared))
            }
            ForwardRequest::Journal { which, after, through } => ForwardResponse::Journal(
                journal_transfer::read_for_peer(self.journals.get(which), after, through).await,
            ),
            ForwardRequest::Members(change) => ForwardResponse::Members(self.changes.execute(change).await),
        }
    }
}

/// Persists the node identity without blocking the Raft thread.
pub(crate) async fn save_identity(data_dir: &std::path::Path, local: &NodeInfo) -> io::Result<()> {
    let identity = Identity {
        cluster_id: local.identity.map(|cluster_identity| cluster_identity.cluster.to_string()),
        incarnation: local.identity.map(|cluster_identity| cluster_identity.incarnation.to_string()),
        node_id: local.node,
        storage_id: local.storage.clone(),
        log_started: true,
    };
    let directory = data_dir.to_owned();
    let save = move || identity.save(&directory).map_err(io::Error::other);
    blocking(save).await?
}
