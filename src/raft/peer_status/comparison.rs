//! Passes a copy of the state from the apply task to the task that hashes it for comparison between replicas.
use crate::raft::adapter::state_machine::AppliedState;
use std::sync::{Mutex, PoisonError};
use tokio::sync::Notify;

/// A slot for one state awaiting hashing. A state that arrives while the slot is full is dropped.
#[derive(Debug, Default)]
pub(crate) struct ComparisonSlot {
    place: Mutex<Option<AppliedState>>,
    arrived: Notify,
}

impl ComparisonSlot {
    pub(crate) fn put(&self, content: AppliedState) {
        self.place.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(content);
        self.arrived.notify_one();
    }

    /// Waits for the next state and removes it from the slot. Cancel safe.
    pub(crate) async fn next(&self) -> AppliedState {
        loop {
            if let Some(content) = self.place.lock().unwrap_or_else(PoisonError::into_inner).take() {
                return content;
            }
            self.arrived.notified().await;
        }
    }
}
