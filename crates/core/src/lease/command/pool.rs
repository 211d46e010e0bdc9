//! The pool of a request: its members, and how many of them it needs.
use crate::upgrade::level;
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::{
    Scope,
    api::{MAX_POOL, MAX_WRITE_SET, WriteSetEntry},
};
use serde::{Deserialize, Serialize};

/// The members of a pool, in order of preference. Most leases have none, so this takes the room of one pointer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPool", into = "StoredPool")]
pub struct Pool(Option<Arc<Members>>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Members {
    entries: Vec<WriteSetEntry>,
    count: u32,
    /// The members that a freeze or a rule takes out, sorted. The state machine sets this, and never a command.
    skipped: Vec<Scope>,
}

/// The first two variants have the bytes of the `Option` that earlier releases store.
#[derive(Serialize, Deserialize)]
enum StoredPool {
    None,
    Plain(Vec<WriteSetEntry>),
    Extended(Arc<Members>),
}

impl Pool {
    /// Returns the pool of an API request, without the members that overlap its fixed scopes, because it could never
    /// choose those. An invalid pool stays as it is, so that its error names what the client has sent.
    #[must_use]
    pub fn of(write_set: &[WriteSetEntry], members: &[WriteSetEntry], count: Option<u32>) -> Self {
        let count = count.unwrap_or(1);
        if write_set.len() > MAX_WRITE_SET || members.len() > MAX_POOL {
            return Self::new(members.to_vec(), count, Vec::new());
        }
        let is_apart =
            |member: &&WriteSetEntry| write_set.iter().all(|fixed| !fixed.scope.overlaps(&member.scope));
        let apart: Vec<_> = members.iter().filter(is_apart).cloned().collect();
        Self::new(if apart.len() < count as usize { members.to_vec() } else { apart }, count, Vec::new())
    }

    fn new(entries: Vec<WriteSetEntry>, count: u32, skipped: Vec<Scope>) -> Self {
        // A count without members is kept, so that the request is rejected.
        Self((!entries.is_empty() || count != 1).then(|| Arc::new(Members { entries, count, skipped })))
    }

    /// Returns the number of members that the request needs, which is 0 if it has no pool.
    pub(crate) fn count(&self) -> usize {
        self.0.as_ref().map_or(0, |members| members.count as usize)
    }

    /// Returns the count, unless it is the default.
    pub(crate) fn explicit_count(&self) -> Option<u32> {
        self.0.as_ref().map(|members| members.count).filter(|count| *count != 1)
    }

    pub(crate) fn skipped(&self) -> &[Scope] {
        self.0.as_ref().map_or(&[], |members| &members.skipped)
    }

    /// Returns the same pool with these members taken out.
    pub(crate) fn skipping(&self, mut skipped: Vec<Scope>) -> Self {
        skipped.sort_unstable();
        match &self.0 {
            Some(members) if members.skipped != skipped => {
                Self::new(members.entries.clone(), members.count, skipped)
            }
            Some(_) | None => self.clone(),
        }
    }

    /// Returns the lowest feature level at which a request can have this pool.
    pub(crate) fn level(&self) -> u32 {
        if self.explicit_count().is_some() {
            level::SAFEGUARDS
        } else if self.is_empty() {
            0
        } else {
            level::QUEUE
        }
    }
}

impl From<Vec<WriteSetEntry>> for Pool {
    fn from(members: Vec<WriteSetEntry>) -> Self {
        Self::new(members, 1, Vec::new())
    }
}

impl core::ops::Deref for Pool {
    type Target = [WriteSetEntry];

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().map_or(&[], |members| &members.entries)
    }
}

impl From<StoredPool> for Pool {
    fn from(stored: StoredPool) -> Self {
        match stored {
            StoredPool::None => Self(None),
            StoredPool::Plain(members) => members.into(),
            StoredPool::Extended(members) => Self(Some(members)),
        }
    }
}

impl From<Pool> for StoredPool {
    fn from(pool: Pool) -> Self {
        match pool.0 {
            None => Self::None,
            Some(members) if members.count == 1 && members.skipped.is_empty() => {
                Self::Plain(members.entries.clone())
            }
            Some(members) => Self::Extended(members),
        }
    }
}
