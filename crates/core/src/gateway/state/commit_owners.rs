//! The agent that first pushed each of a tenant's latest commits.
use crate::{collections::OrdMap, stored::digest::Digest};
use ringfence_protocol::OperationId;
use serde::{Deserialize, Serialize};

const MAX_COMMITS_PER_TENANT: usize = 65_536;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitOwners {
    /// `None` indicates a commit that has lost its owner, and that no agent can claim.
    by_commit: OrdMap<u64, Option<Digest>>,
    /// The commits in the order of their eviction.
    by_serial: OrdMap<u64, u64>,
    next_serial: u64,
    /// The first serial and the end of the claims of each push that has no outcome yet.
    unconfirmed: OrdMap<OperationId, (u64, u64)>,
}

impl CommitOwners {
    pub(crate) fn is_owner(&self, commit: u64, agent: Digest) -> bool {
        self.by_commit.get(&commit) == Some(&Some(agent))
    }

    pub(crate) fn start_push(&mut self, push: OperationId, commits: &[u64], agent: Digest) {
        let first = self.next_serial;
        commits.iter().for_each(|commit| self.claim(*commit, agent));
        if first < self.next_serial {
            self.unconfirmed.insert(push, (first, self.next_serial));
        }
    }

    pub(crate) fn is_unconfirmed(&self, push: OperationId) -> bool {
        self.unconfirmed.contains_key(&push)
    }

    /// A rejected push releases its commits, because worktrees share them and another agent may push them next.
    pub(crate) fn end_push(&mut self, push: OperationId, is_rejected: bool) {
        let (first, end) = self.unconfirmed.remove(&push).filter(|_| is_rejected).unwrap_or_default();
        for commit in (first..end).filter_map(|serial| self.by_serial.remove(&serial)) {
            self.by_commit.remove(&commit);
        }
    }

    /// Records the first agent to push a commit.
    fn claim(&mut self, commit: u64, agent: Digest) {
        if self.by_commit.contains_key(&commit) {
            return;
        }
        self.by_commit.insert(commit, Some(agent));
        self.by_serial.insert(self.next_serial, commit);
        self.next_serial += 1;

        if self.by_serial.len() > MAX_COMMITS_PER_TENANT
            && let Some((_, oldest)) = self.by_serial.pop_first()
        {
            self.by_commit.remove(&oldest);
        }
    }

    pub(crate) fn disown(&mut self, commit: u64, agent: Digest) {
        if self.is_owner(commit, agent) {
            self.by_commit.insert(commit, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_keeps_its_first_owner_until_it_is_evicted() {
        let (mut owners, [first, second]) = (CommitOwners::default(), ["a", "b"].map(|it| Digest::of(&it)));
        owners.claim(0, first);
        (0..MAX_COMMITS_PER_TENANT as u64).for_each(|commit| owners.claim(commit, second));
        owners.disown(0, second);
        assert!(owners.is_owner(0, first));

        owners.claim(u64::MAX, second);
        assert!(!owners.is_owner(0, first) && owners.is_owner(1, second));
        assert_eq!(owners.by_commit.len(), MAX_COMMITS_PER_TENANT);
    }
}
