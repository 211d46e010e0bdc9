//! Wait queue of the fake cluster. A waiter is retained for a grace period after each poll.
use ringfence_protocol::{
    LeaseId,
    api::{AcquireLease, WriteSetEntry},
};
use std::time::Duration;
use tokio::time::Instant;

/// Time for which a waiter keeps its queue position without a poll.
const GRACE: Duration = Duration::from_millis(5500);

#[derive(Debug, Clone)]
pub(crate) struct Waiter {
    pub(crate) id: LeaseId,
    pub(crate) key: String,
    pub(crate) spec: AcquireLease,
    wait_until: Instant,
    present_until: Instant,
}

impl Waiter {
    pub(crate) fn new(id: LeaseId, key: &str, request: &AcquireLease) -> Self {
        let now = Instant::now();
        Self {
            id,
            key: key.to_owned(),
            spec: request.clone(),
            wait_until: now + Duration::from_millis(request.wait_ms.unwrap()),
            present_until: now + GRACE,
        }
    }
}

/// Waiters in arrival order.
#[derive(Debug, Default)]
pub(crate) struct Queue(Vec<Waiter>);

impl Queue {
    pub(crate) fn join(&mut self, waiter: Waiter) {
        self.0.push(waiter);
    }

    pub(crate) fn leave(&mut self, key: &str) -> Option<Waiter> {
        let at = self.0.iter().position(|waiter| waiter.key == key)?;
        Some(self.0.remove(at))
    }

    pub(crate) fn holds(&self, key: &str) -> bool {
        self.0.iter().any(|waiter| waiter.key == key)
    }

    pub(crate) fn first(&self, write_set: &[WriteSetEntry]) -> Option<LeaseId> {
        self.0.iter().find(|waiter| waiter.spec.write_set == write_set).map(|waiter| waiter.id)
    }

    pub(crate) fn in_order(&self) -> Vec<Waiter> {
        self.0.clone()
    }

    /// Records a poll for the waiter.
    pub(crate) fn asked_after(&mut self, id: LeaseId) {
        if let Some(waiter) = self.0.iter_mut().find(|waiter| waiter.id == id) {
            waiter.present_until = Instant::now() + GRACE;
        }
    }

    /// Removes waiters that have timed out or been abandoned.
    pub(crate) fn let_go(&mut self) {
        let now = Instant::now();
        self.0.retain(|waiter| waiter.wait_until > now && waiter.present_until > now);
    }
}
