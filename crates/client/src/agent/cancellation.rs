//! Lease requests that leave the wait queue when the caller cancels.
use super::{Agent, AgentError, Heard, Intent, Note, Outcome, Standing};
use ringfence_protocol::{body::AcquireLease, idempotency::IdempotencyKey};
use tokio_util::sync::CancellationToken;

impl Agent {
    /// [`Self::acquire`], but on cancellation the request leaves the queue, or the new lease is released.
    ///
    /// A lease that an earlier call has already returned stays held.
    ///
    /// # Errors
    /// As [`Self::acquire`]; [`AgentError::Call`] if the cluster did not confirm the cancellation.
    pub async fn acquire_until(
        &self,
        request: AcquireLease,
        cancel: &CancellationToken,
    ) -> Result<Note, AgentError> {
        let intent = Intent::Lease(request);
        let first = intent.clone();
        let record = self.take_until(self.write(|store| store.lease(first)).await?, cancel).await?;
        if record.had_ended() {
            // The stored key belongs to a lease that has ended, so this request needs a new one.
            return self.take_until(self.write(|store| store.lease(intent)).await?, cancel).await;
        }
        Ok(record)
    }

    /// [`Self::retry`], with the cancellation of [`Self::acquire_until`] for lease requests.
    ///
    /// # Errors
    /// As [`Self::acquire_until`].
    pub async fn retry_until(
        &self,
        key: &IdempotencyKey,
        cancel: &CancellationToken,
    ) -> Result<Note, AgentError> {
        self.take_until(self.note(key).await?, cancel).await
    }

    async fn take_until(&self, record: Note, cancel: &CancellationToken) -> Result<Note, AgentError> {
        let was_held = matches!(record.standing, Some(Standing { heard: Heard::Lease(_), .. }));
        let run = match &record.intent {
            Intent::Lease(request) if !was_held && !record.is_over() => request.run,
            Intent::Lease(_) | Intent::Operation(_) => return self.go_on(record).await,
        };
        let key = record.key.clone();
        if let Some(result) =
            cancel.run_until_cancelled(self.take(record)).await.filter(|_| !cancel.is_cancelled())
        {
            return result;
        }
        self.client.cancel(&key, run).await?;
        let heard = Heard::Silence("the request was cancelled and has left the queue".to_owned());
        self.heard(&key, Standing { outcome: Outcome::Refused, heard }).await
    }
}
