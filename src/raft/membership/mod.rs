//! Membership changes and leadership transfers requested by an operator.
//!
//! Any node accepts a request and forwards it to the leader. Background tasks complete changes interrupted by
//! a leader failure and detect this node's removal.
//!
//! Each step of a change is a log entry, and a retry resumes from the last completed step. Node IDs are never
//! reused: an ID is retired in the replicated state before the node leaves the membership, and cannot be
//! added again.
pub(crate) mod bootstrap;
mod change;
mod formation;
pub(crate) mod leader_transfer;
#[cfg(test)]
mod tests;
mod watch;

pub(crate) use change::MembershipManager;
pub(crate) use watch::{finish_joint_changes, watch_removal};

use super::{
    Unavailable,
    consensus::Consensus,
    transport::message::{ForwardRequest, ForwardResponse},
};
use crate::clock;
use serde::{Deserialize, Serialize};

/// A requested change of membership or leadership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a node with an empty data directory.
    Add {
        /// The node ID, which must not have been used before.
        id: u64,
        /// The peer address.
        peer: String,
        /// Whether the node remains a non-voting learner.
        learner: bool,
    },
    /// Removes a node, whether or not it is running.
    Remove {
        /// The node ID.
        id: u64,
    },
    /// Transfers leadership to a node.
    Lead {
        /// The node ID.
        id: u64,
    },
}

/// The progress of a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeProgress {
    /// Whether the change is complete. If not, the node is catching up and a retry resumes the change.
    pub complete: bool,
    /// The leader's applied index at the time of the response.
    pub index: u64,
    /// The replication lag of the added node, in entries.
    pub lag: Option<u64>,
}

/// An error from a membership change or leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembersError {
    /// Another change is in progress.
    #[error("another membership change is in progress; retry when it has finished")]
    InProgress,
    /// The ID belonged to a removed node.
    #[error(
        "node ID {0} belonged to a removed node and cannot be reused; give the new node an unused \
         ID and an empty data directory"
    )]
    Retired(u64),
    /// The limit on retired node IDs was reached.
    #[error("{0}")]
    TooManyRetired(String),
    /// There is no such node.
    #[error("node {0} has never been a member of this cluster; check the node ID")]
    NotAMember(u64),
    /// The ID belongs to a different node.
    #[error(
        "node {id} is already a member at {known}, and the node at {peer} is unreachable or has a \
         different data directory; give it an unused ID, or remove node {id} if it was wiped"
    )]
    OtherNode {
        /// The node ID.
        id: u64,
        /// The address of the existing member.
        known: String,
        /// The requested address.
        peer: String,
    },
    /// The address belongs to another member.
    #[error("{peer} is the address of node {id}; use another address or remove that node first")]
    AddressTaken {
        /// The address.
        peer: String,
        /// The ID of the member that uses the address.
        id: u64,
    },
    /// The node at the address cannot join.
    #[error("cannot add node {id} at {peer}: {reason}")]
    Unfit {
        /// The node ID.
        id: u64,
        /// The address.
        peer: String,
        /// The cause of the failure.
        reason: String,
    },
    /// The node to add as a learner is already a voter.
    #[error("node {0} is already a voter and cannot become a learner; remove the node instead")]
    Votes(u64),
    /// The removal would leave no voters.
    #[error("node {0} is the last voter; add another voter first")]
    LastVoter(u64),
    /// The remaining voters would have no quorum.
    #[error(
        "without node {id}, a quorum needs {needed} of {left} voters, but only {live} responded; \
         start the others or add nodes first"
    )]
    NoMajorityLeft {
        /// The node to be removed.
        id: u64,
        /// The number of remaining voters.
        left: usize,
        /// The quorum size after the removal.
        needed: usize,
        /// The number of remaining voters that responded.
        live: usize,
    },
    /// The requested leader is a learner.
    #[error("node {0} is a learner and cannot become leader; choose a voter")]
    HasNoVote(u64),
    /// The requested leader is unreachable, lagging or unhealthy.
    #[error(
        "node {0} cannot become leader because it is unreachable, lagging or unhealthy; retry or \
         choose another voter"
    )]
    NotReadyToLead(u64),
    /// The cluster is unavailable.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The leader is still fetching journal records, and the node to remove may have the only copy.
    #[error(
        "node {0} may have the only complete copy of the audit journal; retry when the leader is \
         ready, or start node {0} so that the leader can fetch its records"
    )]
    LastWithJournal(u64),
}

impl Consensus {
    /// Changes membership or leadership through the leader, and waits until this node has applied the change.
    ///
    /// Safe to retry: a retry resumes an incomplete change.
    ///
    /// # Errors
    /// Returns [`MembersError`] if the change is rejected or the cluster is unavailable.
    pub async fn change_members(&self, change: MemberChange) -> Result<ChangeProgress, MembersError> {
        let started = clock::monotonic();
        let mut may_be_done = false;
        let changed = loop {
            match self.change_once(change.clone()).await {
                // The change may be partly applied. The next leader resumes it.
                Err(MembersError::Unavailable(why @ (Unavailable::NoLeader | Unavailable::Uncertain))) => {
                    may_be_done |= why == Unavailable::Uncertain;
                    let waited = self.wait_for_leader(started).await;
                    waited.map_err(|why| if may_be_done { Unavailable::Uncertain } else { why })?;
                }
                Err(MembersError::Unavailable(_)) if may_be_done => return Err(Unavailable::Uncertain.into()),
                other => break other?,
            }
        };
        // The change took effect even if this wait fails: a removed node receives no further entries.
        self.wait_applied(changed.index).await.map_err(|_| Unavailable::Uncertain)?;
        Ok(changed)
    }

    async fn change_once(&self, change: MemberChange) -> Result<ChangeProgress, MembersError> {
        let shared = self.shared();
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.local_identity.node() {
            return self.changes().execute(change).await;
        }
        match self.forward(leader, ForwardRequest::Members(change)).await? {
            ForwardResponse::Members(result) => result,
            ForwardResponse::Proposed(_)
            | ForwardResponse::ReadPoint(_)
            | ForwardResponse::Described(_)
            | ForwardResponse::Health(_)
            | ForwardResponse::Gateways(_)
            | ForwardResponse::Granted(_)
            | ForwardResponse::Journal(_) => Err(Unavailable::Uncertain.into()),
        }
    }

    /// Returns why this node no longer takes part in the cluster, if it does not.
    #[must_use]
    pub fn exclusion(&self) -> Option<&'static str> {
        if self.shared().local_identity.is_removed() {
            Some("this node was removed from its cluster; use another node")
        } else {
            self.is_rolled_back().then_some(super::recovery::rollback::ROLLED_BACK)
        }
    }

    /// Whether this node was started from an older copy of its data directory.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.shared().local_identity.rollbacks.is_quarantined()
    }

    /// Counts the members that this node, as leader, found to be rolled back.
    pub(crate) fn rolled_back_peers(&self) -> usize {
        let peers = super::peer_status::others(self.shared()).into_keys();
        peers.filter(|node| self.shared().local_identity.rollbacks.includes_follower(*node)).count()
    }
}
