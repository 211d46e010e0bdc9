//! Retired node IDs.
//!
//! An ID is never reused: a removed node may still have votes and log entries in its data directory, and a
//! wiped node may have lost entries that it acknowledged.
use crate::{
    limits,
    outcome::{Refusal, Success},
    state::{State, empty_reply},
};
use alloc::format;

impl State {
    /// Prevents reuse of a node ID. Idempotent.
    pub(crate) fn retire_node(&mut self, node: u64) -> Result<Success, Refusal> {
        if self.retired.len() >= limits::MAX_RETIRED_NODES && !self.retired.contains(&node) {
            return Err(Refusal::LimitExceeded(
                format!(
                    "{} removed nodes per cluster; no more nodes can be removed",
                    limits::MAX_RETIRED_NODES
                )
                .into(),
            ));
        }
        self.retired.insert(node);
        Ok(empty_reply())
    }

    /// Returns whether the node with this ID was removed or is being removed.
    #[must_use]
    pub fn is_retired(&self, node: u64) -> bool {
        self.retired.contains(&node)
    }
}
