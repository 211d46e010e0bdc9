//! The read results of one object that the tasks of a run may hold.
use super::object_state::StoredState;
use crate::stored::digest::Digest;
use alloc::{sync::Arc, vec::Vec};
use ringfence_protocol::record_layout;

/// The bodies of earlier rejections are dropped.
const MAX_STALE_BODIES: usize = 8;

/// No request names its task, so this follows from the order of the run's reads and writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HeldReads {
    /// The version of the latest read, even if that has not advanced the basis. 0 if there was none.
    pub(crate) last_read: u64,
    /// The digest of the state that it showed.
    shown: u64,
    /// The number of other runs' writes that overlapped it, and whose results it may or may not have shown.
    pub(crate) overlapping_writes: u8,
    /// The number of reads since the last write or rejection.
    pub(crate) reads: u8,
    /// Whether a read result may have outlived a write. That lasts, because no later request shows whose read result it
    /// has.
    pub(crate) is_shared: bool,
    /// Whether a write to a URL below the object may have changed it since the last read.
    pub(crate) has_action: bool,
    /// The bodies that were rejected before the run had seen the change, oldest first.
    stale_bodies: Option<Arc<[u64]>>,
    /// The last body that was rejected after the run had seen the change, or 0. It has not seen any further one.
    informed_body: u64,
    /// The version of the oldest read result that a task may still hold beside a later one, or 0. Only a read that
    /// follows a rejection advances it, because any other can be that of a task which merely checks its own write.
    pub(crate) oldest_read: u64,
    /// Whether a call of `retry_on_conflict` has written the object since the last read, from a read result of its own.
    pub(crate) has_invocation_write: bool,
    /// The state from which each rejected body was built. It is unknown unless it has fields.
    body_sources: Vec<(u64, StoredState)>,
}

record_layout!(binary HeldReads {
    released { last_read, shown, overlapping_writes, reads, is_shared, has_action, [stale_bodies], informed_body }
    tagged { 1 => oldest_read since 18, 2 => has_invocation_write since 18, 3 => body_sources since 18 }
});

fn digest_of(state: &StoredState) -> u64 {
    let bytes = Digest::of(state).to_bytes();
    u64::from_le_bytes(core::array::from_fn(|index| bytes[index]))
}

impl HeldReads {
    pub(crate) fn add_read(&mut self, version: u64, state: &StoredState, overlapping_writes: usize) {
        self.reads = self.reads.saturating_add(1);
        if version >= self.last_read {
            (self.last_read, self.shown, self.has_action) = (version, digest_of(state), false);
            self.has_invocation_write = false;
            self.overlapping_writes = u8::try_from(overlapping_writes).unwrap_or(u8::MAX);
        }
    }

    /// Accounts for a write, which uses up one read result and leaves any other behind.
    pub(crate) const fn add_write(&mut self) {
        self.is_shared |= self.reads > 1;
        self.reads = 0;
    }

    pub(crate) fn has_shown(&self, state: &StoredState) -> bool {
        self.shown == digest_of(state)
    }

    pub(crate) fn stale_bodies(&self) -> &[u64] {
        self.stale_bodies.as_deref().unwrap_or_default()
    }

    pub(crate) fn add_stale_body(&mut self, body: u64) {
        let all: Vec<_> =
            self.stale_bodies().iter().copied().filter(|it| *it != body).chain([body]).collect();
        self.stale_bodies = Some(all[all.len().saturating_sub(MAX_STALE_BODIES)..].into());
    }

    pub(crate) fn add_informed_body(&mut self, body: u64) {
        if self.informed_body != body {
            self.outdate_informed_body();
        }
        self.informed_body = body;
    }

    pub(crate) fn outdate_informed_body(&mut self) {
        let body = core::mem::take(&mut self.informed_body);
        if body != 0 {
            self.add_stale_body(body);
        }
    }

    pub(crate) fn clear_stale_bodies(&mut self) {
        (self.stale_bodies, self.informed_body) = (None, 0);
        self.body_sources.clear();
    }

    pub(crate) fn source_of(&self, body: u64) -> Option<&StoredState> {
        self.body_sources.iter().find(|(own, _)| *own == body).map(|(_, state)| state)
    }

    /// Keeps the source from a body's first rejection, because a retry loop can resend it after any number of reads.
    pub(crate) fn add_source(&mut self, body: u64, state: StoredState) {
        if self.source_of(body).is_none() {
            self.body_sources.push((body, state));
        }
        let (stale, informed) = (self.stale_bodies.as_deref().unwrap_or_default(), self.informed_body);
        self.body_sources.retain(|(own, _)| *own == informed || stale.contains(own));
    }

    /// Returns the size that counts towards a budget.
    pub(crate) fn bytes(&self) -> usize {
        let sources: usize = self.body_sources.iter().map(|(_, state)| 8 + state.bytes()).sum();
        8 * self.stale_bodies().len() + sources
    }
}
