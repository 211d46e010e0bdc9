//! Lease requests that leave the wait queue when the caller cancels.
use super::{Agent, AgentError, Intent, IntentRecord, IntentStatus, LastResponse, Outcome};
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
    ) -> Result<IntentRecord, AgentError> {
        let intent = Intent::Lease(request);
        let first = intent.clone();
        let record = self.resume_until(self.with_store(|store| store.lease(first)).await?, cancel).await?;
        if record.had_ended() {
            // The stored key belongs to a lease that has ended, so this request needs a new one.
            return self.resume_until(self.with_store(|store| store.lease(intent)).await?, cancel).await;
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
    ) -> Result<IntentRecord, AgentError> {
        self.resume_until(self.load_record(key).await?, cancel).await
    }

    async fn resume_until(
        &self,
        record: IntentRecord,
        cancel: &CancellationToken,
    ) -> Result<IntentRecord, AgentError> {
        let was_held = matches!(record.standing, Some(IntentStatus { heard: LastResponse::Lease(_), .. }));
        let run = match &record.intent {
            Intent::Lease(request) if !was_held && !record.has_ended() => request.run,
            Intent::Lease(_) | Intent::Operation(_) => return self.resume(record).await,
        };
        let key = record.key.clone();
        if let Some(result) =
            cancel.run_until_cancelled(self.send_acquire(record)).await.filter(|_| !cancel.is_cancelled())
        {
            return result;
        }
        self.client.cancel(&key, run).await?;
        let last_response =
            LastResponse::Silence("the request was cancelled and has left the queue".to_owned());
        self.record_status(&key, IntentStatus { outcome: Outcome::Refused, heard: last_response }).await
    }
}
