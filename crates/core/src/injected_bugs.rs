//! Support for injected bugs. Never called in a release; see [`ringfence_protocol::planted`].
use crate::state::State;

impl State {
    /// Returns the highest fence of any held lease. Deriving the fence counter from this would reissue
    /// fences.
    pub(crate) fn greatest_held_fence(&self) -> u64 {
        let held = self.leases.values().filter(|record| record.is_held());
        held.map(|record| record.fence.get()).max().unwrap_or(0)
    }
}
