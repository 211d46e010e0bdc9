//! Jumps of the fence counter, after log entries may have been lost.
use super::Lessor;
use crate::limits;
use ringfence_protocol::Fence;

impl Lessor {
    /// Moves the counter past the fences that a truncated log may have issued.
    pub(crate) fn skip_fences(&mut self, to: u64) {
        self.advance_fences(to);
        self.fence_skips += 1;
    }

    pub(crate) fn advance_fences(&mut self, to: u64) {
        self.last_fence = self.last_fence.max(to.min(Fence::MAX - limits::RESERVED_FENCES));
    }

    /// Returns the highest value from which a restored cluster can still give each held lease an end fence.
    pub(crate) const fn max_restored_fence(&self) -> u64 {
        Fence::MAX - limits::RESERVED_FENCES - self.live_leases
    }

    /// Sets the counter of a restored cluster. The value must exceed every fence that can have been issued.
    pub(crate) const fn restore_counter(&mut self, last_fence: u64) {
        self.last_fence = last_fence;
    }

    /// An [injected bug](ringfence_protocol::planted), which issues fences again. A release never calls it.
    pub(crate) fn derive_counter_from_leases(&mut self) {
        let held = self.leases.values().filter(|record| record.is_held());
        self.last_fence = held.map(|record| record.fence.get()).max().unwrap_or(0);
    }
}
