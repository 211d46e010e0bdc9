//! The private scopes of jobs that hold nothing exclusively.
//!
//! Two optimistic grants never conflict, so a guard could not tell that one attempt has replaced another. Each attempt
//! therefore also holds an exclusive scope that only its job uses. A guard keeps the high-water mark of every scope for
//! ever, so the scopes are numbered and pass from job to job.
use crate::{
    collections::{OrdMap, OrdSet},
    stored::{digest::Digest, text::PRIVATE_SCOPE_PREFIX},
};
use alloc::format;
use ringfence_protocol::{Mode, Scope, api::WriteSetEntry};
use serde::{Deserialize, Serialize};

/// Returns whether a scope is one that the cluster adds to the lease of a job.
#[must_use]
pub fn is_private(scope: &Scope) -> bool {
    scope.as_str().starts_with(PRIVATE_SCOPE_PREFIX)
}

/// Returns a write set as its holder has requested it, without the private scope that follows a job's entries.
#[must_use]
pub fn requested_entries(write_set: &[WriteSetEntry]) -> &[WriteSetEntry] {
    match write_set {
        [requested @ .., last] if is_private(&last.scope) && needs_private_scope(requested) => requested,
        all => all,
    }
}

pub(crate) fn needs_private_scope(write_set: &[WriteSetEntry]) -> bool {
    let has = |mode| write_set.iter().any(|entry| entry.mode == mode);
    has(Mode::Optimistic) && !has(Mode::Exclusive)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Slot {
    number: u64,
    /// Set while the job is not open: the log time from which another job may take the number.
    free_at_ms: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PrivateScopes {
    /// Every number that was ever used, by the job that had it last.
    slots: OrdMap<Digest, Slot>,
    released: OrdSet<(u64, Digest)>,
}

impl PrivateScopes {
    /// Returns the job's own scope, or else the one that has been free for longest, or else a new one.
    pub(super) fn take(&mut self, job: Digest, log_ms: u64) -> Scope {
        let free = self.released.first().filter(|(at, _)| *at <= log_ms).map(|(_, owner)| *owner);
        let owner = if self.slots.contains_key(&job) { job } else { free.unwrap_or(job) };

        let unused = Slot { number: self.slots.len() as u64, free_at_ms: None };
        let Slot { number, free_at_ms } = self.slots.remove(&owner).unwrap_or(unused);
        if let Some(at) = free_at_ms {
            self.released.remove(&(at, owner));
        }
        self.slots.insert(job, Slot { number, free_at_ms: None });
        format!("{PRIVATE_SCOPE_PREFIX}{number}").parse().expect("a number is a valid segment")
    }

    pub(super) fn release(&mut self, job: Digest, free_at_ms: u64) {
        if let Some(slot) = self.slots.get_mut(&job).filter(|slot| slot.free_at_ms.is_none()) {
            slot.free_at_ms = Some(free_at_ms);
            self.released.insert((free_at_ms, job));
        }
    }
}
