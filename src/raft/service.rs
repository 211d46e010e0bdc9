//! What this node does for its peers.
use super::{
    Unavailable,
    background::blocking,
    journal::{self, Journals},
    members::Changes,
    peer::{
        hello::{self, Admission, Hello, Local, Standing},
        message::{ForwardAnswer, ForwardCall, RaftAnswer, RaftCall},
        server::PeerService,
    },
    proposals::Proposals,
    reads::Reads,
    rollback::{self, ROLLED_BACK},
    shared::Shared,
    survey::Description,
    types::TypeConfig,
};
use crate::storage::identity::Identity;
use bytes::Bytes;
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use ringfence_core::command::Request;
use std::{fmt::Display, io, path::PathBuf, sync::Arc};
use tokio::sync::Mutex;

/// Answers peers from this node's Raft.
pub(super) struct Service {
    pub(super) shared: Arc<Shared>,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) changes: Changes,
    pub(super) data_dir: PathBuf,
    pub(super) journals: Journals,
    pub(super) joining: Mutex<()>,
}

fn answer<T, E: Display>(result: Result<T, E>, wrap: impl FnOnce(T) -> RaftAnswer) -> RaftAnswer {
    result.map_or_else(|error| RaftAnswer::Failed(error.to_string()), wrap)
}

impl Service {
    async fn quarantine(&self, acknowledged: u64) -> RaftAnswer {
        if self.shared.myself.rollbacks.quarantine() {
            let data_dir = self.data_dir.clone();
            if let Err(error) = blocking(move || rollback::mark(&data_dir, acknowledged)).await.flatten() {
                tracing::error!(%error, "failed to mark the data directory as rolled back; do not restart this node");
            }
        }
        RaftAnswer::Failed(ROLLED_BACK.to_owned())
    }

    fn standing(&self, node: u64) -> Standing {
        match self.shared.storage_of(node) {
            Some(storage) => Standing::Member(storage),
            None if self.shared.replica.read(|state, _| state.is_retired(node)) => Standing::Removed,
            None => Standing::Stranger,
        }
    }

    /// Why Raft is not asked at all: its answer would have to wait for the disk or a journal, and what its peers send again and again
    /// would pile up meanwhile.
    fn waits_for_disk(&self, call: &RaftCall) -> Option<&'static str> {
        let of_snapshots = matches!(call, RaftCall::SnapshotPart(_) | RaftCall::SnapshotEnd { .. });
        if matches!(call, RaftCall::MayLead | RaftCall::RolledBack { .. }) {
            None
        } else if self.shared.disk.is_stalled() {
            Some("the node's disk is full: its log waits for space")
        } else if self.shared.disk.hangs() {
            Some("the node's disk does not answer")
        } else if self.shared.disk.waits_for_records() {
            Some("the node applies nothing before it has fetched what its journal lacks")
        } else if of_snapshots && self.shared.disk.holds_up_snapshots() {
            Some("the node's disk is full: a snapshot waits for space")
        } else {
            None
        }
    }
}

impl PeerService for Service {
    async fn admit(&self, hello: &Hello) -> io::Result<Admission> {
        // All members greet a new one at about the same time, and it writes down whom it joins.
        let _one_at_a_time = self.joining.lock().await;
        let local = self.shared.myself.get();
        let admission = hello::admit(&local, hello, &self.standing(hello.from));
        if let Admission::Join(life, _) = &admission {
            let joined = Local { life: Some(*life), ..local };
            save_identity(&self.data_dir, &joined).await?;
            tracing::info!(cluster = %life.cluster, incarnation = %life.incarnation, "joined a cluster");
            self.shared.myself.set(joined);
        }
        Ok(admission)
    }

    async fn raft(&self, call: RaftCall, parts: &mut Vec<u8>) -> RaftAnswer {
        if self.shared.myself.rollbacks.is_quarantined() {
            return RaftAnswer::Failed(ROLLED_BACK.to_owned());
        }
        if let RaftCall::Append(rpc) = &call
            && rpc.vote.leader_id.term >= self.shared.leadership().term
        {
            // Whatever keeps this node from answering.
            self.shared.hear_leader();
        }
        if let Some(why) = self.waits_for_disk(&call) {
            return RaftAnswer::Failed(why.to_owned());
        }
        let raft = &self.shared.raft;

        match call {
            RaftCall::MayLead => RaftAnswer::MayLead(self.shared.disk.is_fit()),
            RaftCall::Append(rpc) => {
                answer(raft.append_entries(rpc.into()).await.map(Into::into), RaftAnswer::Append)
            }
            RaftCall::Vote(rpc) => answer(raft.vote(rpc.into()).await.map(Into::into), RaftAnswer::Vote),
            RaftCall::PreVote(rpc) => {
                answer(raft.pre_vote(rpc.into()).await.map(Into::into), RaftAnswer::Vote)
            }
            RaftCall::TransferLeader(rpc) => answer(
                raft.handle_transfer_leader(rpc.into()).await.map(|result| result.map_err(Into::into)),
                RaftAnswer::TransferLeader,
            ),
            RaftCall::RolledBack { acknowledged } => self.quarantine(acknowledged).await,
            RaftCall::SnapshotPart(part) => {
                parts.extend_from_slice(&part);
                RaftAnswer::PartTaken
            }
            RaftCall::SnapshotEnd { vote, last_log_id, membership } => {
                let snapshot = SnapshotOf::<TypeConfig, Bytes> {
                    meta: SnapshotMetaOf::<TypeConfig> { last_log_id, last_membership: membership },
                    snapshot: Bytes::from(std::mem::take(parts)),
                };
                answer(raft.install_full_snapshot(vote, snapshot).await, |response| {
                    RaftAnswer::Snapshot(response.vote)
                })
            }
        }
    }

    async fn forward(&self, call: ForwardCall) -> ForwardAnswer {
        match call {
            // Only what clients and waiters ask for comes from other nodes: time and beginnings are the leader's own.
            ForwardCall::Propose(request)
                if !matches!(
                    *request,
                    Request::Client(_)
                        | Request::Attend(_)
                        | Request::Absent(_)
                        | Request::Denied(_)
                        | Request::DeniedApproval(..)
                ) =>
            {
                ForwardAnswer::Proposed(Box::new(Err(Unavailable::NoLeader)))
            }
            // Never forwarded again: a node that does not lead says so.
            ForwardCall::Propose(request) => {
                ForwardAnswer::Proposed(Box::new(self.proposals.propose(*request).await))
            }
            ForwardCall::ReadPoint => ForwardAnswer::ReadPoint(self.reads.confirm().await),
            ForwardCall::Describe => {
                let has_journals = self.journals.are_whole();
                ForwardAnswer::Described(Description { has_journals, ..self.shared.survey.describe() })
            }
            ForwardCall::Journal { which, after, through } => {
                ForwardAnswer::Journal(journal::give(self.journals.get(which), after, through).await)
            }
            ForwardCall::Members(change) => ForwardAnswer::Members(self.changes.carry_out(change).await),
        }
    }
}

/// Writes who this node is, durably, off the raft thread.
pub(super) async fn save_identity(data_dir: &std::path::Path, local: &Local) -> io::Result<()> {
    let identity = Identity {
        cluster_id: local.life.map(|life| life.cluster.to_string()),
        incarnation: local.life.map(|life| life.incarnation.to_string()),
        node_id: local.node,
        storage_id: local.storage.clone(),
        log_started: true,
    };
    let folder = data_dir.to_owned();
    let save = move || identity.save(&folder).map_err(io::Error::other);
    blocking(save).await?
}
