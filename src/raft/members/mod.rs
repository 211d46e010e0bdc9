//! Who belongs to the cluster and who leads it, as an operator changes it.
//!
//! In reading order: this file (what can be asked for, on any node), `change` (what the leader does), `watch` (what
//! goes on by itself: a change that a dead leader left half done is finished, a removed node says so).
//!
//! A change is one step after another, each of them a log entry; asking for it again goes on where it stands. A
//! node's number is used once: it is retired in the replicated state before the node leaves the membership, and a
//! retired one is never added.
mod change;
#[cfg(test)]
mod tests;
mod watch;

pub(super) use change::Changes;
pub(super) use watch::{finish_half_done, notice_removal};

use super::{
    Unavailable,
    consensus::Consensus,
    peer::message::{ForwardAnswer, ForwardCall},
};
use crate::clock;
use serde::{Deserialize, Serialize};

/// What an operator asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Take an empty node in.
    Add {
        /// Its number, never used before.
        id: u64,
        /// Where its peers find it.
        peer: String,
        /// Whether it stays without a vote.
        learner: bool,
    },
    /// Take a node out, dead or alive.
    Remove {
        /// Its number.
        id: u64,
    },
    /// Have a node lead.
    Lead {
        /// Its number.
        id: u64,
    },
}

/// How far a change is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changed {
    /// Whether it is complete; if not, the node is catching up, and asking again goes on.
    pub complete: bool,
    /// The log index at which it stands.
    pub index: u64,
    /// How many entries the node that was added is behind.
    pub lag: Option<u64>,
}

/// Why the members are not changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MembersError {
    /// One at a time.
    #[error("another change of the members is under way: ask again when it is over")]
    InProgress,
    /// The number was used.
    #[error(
        "the id {0} belonged to a node that was removed and is never used again: give the new node an id that none \
         had before, with an empty data folder"
    )]
    Retired(u64),
    /// Too many numbers were used.
    #[error("{0}")]
    TooManyRetired(String),
    /// There is no such node.
    #[error("node {0} is no member of this cluster, and never was")]
    NotAMember(u64),
    /// The number is another node's.
    #[error(
        "node {id} is a member already, at {known} and with the data folder that it joined with; what is at {peer} is \
         another one: give it an id that no node had before, or remove node {id} if it was wiped"
    )]
    OtherNode {
        /// The number.
        id: u64,
        /// Where the member is.
        known: String,
        /// Where the other one is.
        peer: String,
    },
    /// The address is another member's.
    #[error("{peer} is the address of node {id}")]
    AddressTaken {
        /// The address.
        peer: String,
        /// Whose it is.
        id: u64,
    },
    /// What listens there can't be taken in.
    #[error("node {id} at {peer} can't be taken in: {reason}")]
    Unfit {
        /// The number.
        id: u64,
        /// The address.
        peer: String,
        /// Why not.
        reason: String,
    },
    /// It votes, and was to be added without a vote.
    #[error("node {0} votes already; a vote is given up only by removing the node")]
    Votes(u64),
    /// Nobody would be left.
    #[error("node {0} is the last one that votes: add another one first")]
    LastVoter(u64),
    /// Those that are left could decide nothing.
    #[error(
        "without node {id}, {needed} of the {left} nodes that vote would be needed, and only {live} of them answer \
         now: start the others, or add nodes, first"
    )]
    NoMajorityLeft {
        /// The node to be removed.
        id: u64,
        /// How many are left.
        left: usize,
        /// How many of them make a majority.
        needed: usize,
        /// How many of them answer.
        live: usize,
    },
    /// It has no vote.
    #[error("node {0} can't lead: it has no vote")]
    HasNoVote(u64),
    /// It is not there.
    #[error("node {0} can't lead: it does not answer, or is behind")]
    NotReadyToLead(u64),
    /// No outcome.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The node that leads still fetches records of the audit journal; the one to be removed may be the last that has them.
    #[error(
        "node {0} may be the last one that has all of the audit journal: ask again when the node that leads is ready, or \
         start node {0} again so that it can give what it has"
    )]
    LastWithJournal(u64),
}

impl Consensus {
    /// Changes who belongs to the cluster or who leads it, through the leader; waits until this node has applied it.
    ///
    /// Asking again is harmless, and goes on where an earlier change stands.
    ///
    /// # Errors
    /// [`MembersError`]
    pub async fn change_members(&self, change: MemberChange) -> Result<Changed, MembersError> {
        let started = clock::monotonic();
        let mut may_be_done = false;
        let changed = loop {
            match self.change_once(change.clone()).await {
                // Nothing or something was done: whoever leads now goes on from there.
                Err(MembersError::Unavailable(why @ (Unavailable::NoLeader | Unavailable::Uncertain))) => {
                    may_be_done |= why == Unavailable::Uncertain;
                    let waited = self.wait_for_leader(started).await;
                    waited.map_err(|why| if may_be_done { Unavailable::Uncertain } else { why })?;
                }
                Err(MembersError::Unavailable(_)) if may_be_done => return Err(Unavailable::Uncertain.into()),
                other => break other?,
            }
        };
        // It is done, whatever this node still lacks: one that was removed is told nothing more.
        self.wait_applied(changed.index).await.map_err(|_| Unavailable::Uncertain)?;
        Ok(changed)
    }

    async fn change_once(&self, change: MemberChange) -> Result<Changed, MembersError> {
        let shared = self.shared();
        let leader = shared.leadership().leader.ok_or(Unavailable::NoLeader)?;
        if leader == shared.myself.get().node {
            return self.changes().carry_out(change).await;
        }
        match self.forward(leader, ForwardCall::Members(change)).await? {
            ForwardAnswer::Members(result) => result,
            ForwardAnswer::Proposed(_)
            | ForwardAnswer::ReadPoint(_)
            | ForwardAnswer::Described(_)
            | ForwardAnswer::Journal(_) => Err(Unavailable::Uncertain.into()),
        }
    }

    /// Returns why this node no longer takes part in the cluster, if it does not.
    #[must_use]
    pub fn exclusion(&self) -> Option<&'static str> {
        if self.shared().myself.is_removed() {
            Some("this node was removed from its cluster; use another node")
        } else {
            self.is_rolled_back().then_some(super::rollback::ROLLED_BACK)
        }
    }

    /// Whether this node was started from an older copy of its data directory.
    pub(crate) fn is_rolled_back(&self) -> bool {
        self.shared().myself.rollbacks.is_quarantined()
    }

    /// Counts the members that this node, as leader, found to be rolled back.
    pub(crate) fn rolled_back_peers(&self) -> usize {
        let peers = super::survey::others(self.shared()).into_keys();
        peers.filter(|node| self.shared().myself.rollbacks.includes_follower(*node)).count()
    }
}
