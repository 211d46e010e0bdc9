//! Records the messages of the fence stream.
use super::Guard;
use crate::{
    error::GuardError,
    transaction::{InProcess, Transaction, poll_once},
};
use ringfence_protocol::api::TargetEvent;

impl Guard {
    /// Records a message of `/v1/fences?withdrawals=true&policy=true`: [`learn_in`](Self::learn_in), plus withdrawn
    /// approvals, changes of policy and freezes.
    ///
    /// # Errors
    /// The store's error. Nothing was recorded; retry with the same events.
    pub async fn apply_events_in<S: Transaction>(
        &self,
        mut transaction: S,
        events: &[TargetEvent],
    ) -> Result<(), GuardError<S::Error>> {
        self.unstored.note_policy(events);
        let (mut fences, mut withdrawals) = (Vec::new(), Vec::new());
        for event in events {
            if let TargetEvent::Fence(fence) = event {
                fences.push(fence.clone());
            } else if let TargetEvent::Withdrawal(withdrawal) = event {
                withdrawals.push(withdrawal.clone());
            }
        }
        if !withdrawals.is_empty() {
            transaction.withdraw(self.realm(), &withdrawals, self.now_unix_ms()).await?;
        }
        self.learn_in(transaction, &fences).await
    }

    /// Synchronous version of [`apply_events_in`](Self::apply_events_in) for in-process stores.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub fn apply_events<S: InProcess>(
        &self,
        transaction: S,
        events: &[TargetEvent],
    ) -> Result<(), GuardError<S::Error>> {
        poll_once(self.apply_events_in(transaction, events))
    }
}
