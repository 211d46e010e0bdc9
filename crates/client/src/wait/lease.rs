//! The acquisition of a lease, with or without a wait.
use super::waiter::{Followed, QUEUED, Wait, clamped, in_doubt};
use crate::{
    call::{Call, fresh_key},
    cancel::{CancelOnDrop, retry_rate_limited},
    client::Client,
    clock::{BootInstant, millis},
    error::{Error, is_transient},
    response::{ApiResponse, Reply, decode},
};
use ringfence_protocol::{
    ErrorCode, LeaseId,
    api::{AcquireLease, BATCH_POLL, Lease, RenewLease},
    idempotency::IdempotencyKey,
};
use serde_json::Value;
use std::time::Duration;
use tokio::time::timeout;

const PATH: &str = "/v1/leases";
/// Time by which the extension of a run may delay the first renewal: a quarter of the shortest TTL.
const MAX_EXTENSION_DELAY: Duration = Duration::from_millis(250);

/// A granted lease, whose `expires_in_ms` counts from `sent` plus `waited`.
#[derive(Debug)]
pub(crate) struct Acquired {
    pub(crate) response: ApiResponse<Lease>,
    pub(crate) sent: BootInstant,
    pub(crate) waited: Duration,
    /// Set if the lease came with a poll, and so may have only its first deadline.
    pub(crate) early_margin: Option<Duration>,
}

impl Acquired {
    fn read(reply: Reply) -> Result<Self, Error> {
        let response = decode::<Lease>(reply.response)?;
        Ok(Self {
            waited: Duration::from_millis(response.body.waited_ms),
            response,
            sent: reply.sent,
            early_margin: None,
        })
    }

    /// Presents the renewal of a queued lease as the response to the request that began at `started`.
    fn renewed(renewal: Reply, queued: ApiResponse<Lease>, started: BootInstant) -> Result<Self, Error> {
        let mut response = decode::<Lease>(renewal.response)?;
        response.body.waited_ms = millis(renewal.sent.since(started));
        if let Ok(Value::Object(mut fields)) = serde_json::from_slice::<Value>(&response.raw) {
            fields.insert("waited_ms".to_owned(), response.body.waited_ms.into());
            response.raw = Value::Object(fields).to_string().into();
        }
        (response.status, response.replayed, response.key_warning) =
            (201, queued.replayed, queued.key_warning);
        Ok(Self { response, sent: renewal.sent, waited: Duration::ZERO, early_margin: None })
    }
}

impl Client {
    /// Acquires a lease. If the future is dropped or the outcome is unknown, `key` is the caller's to cancel.
    ///
    /// A caller that renews the lease itself passes `early_margin`, the safety margin for a first deadline. It can then get
    /// the lease before that has its whole TTL.
    pub(crate) async fn acquire_lease(
        &self,
        request: &AcquireLease,
        key: IdempotencyKey,
        early_margin: Option<Duration>,
    ) -> Result<Acquired, Error> {
        let limit = clamped(request.wait_ms);
        if limit.is_zero() {
            return Acquired::read(self.exchange(Call::idempotent_post(PATH, request).key(key)).await?);
        }

        let wait = Wait::new(self, limit);
        tokio::select! {
            biased;
            acquired = Box::pin(wait.for_lease(request, key, limit, early_margin)) => acquired,
            never = Box::pin(wait.report()) => match never {},
        }
    }
}

impl Wait<'_> {
    async fn for_lease(
        &self,
        request: &AcquireLease,
        key: IdempotencyKey,
        limit: Duration,
        early_margin: Option<Duration>,
    ) -> Result<Acquired, Error> {
        let started = self.client.link.clock.now();
        let mut result = self.request_lease(request, &key, limit, started, early_margin).await;

        while let Err(error) = &result
            && self.has_lost_position(error)
            && let Some(limit) = self.next_limit(error).await
        {
            // The first key would replay its outcome. The caller does not know this one, and cannot cancel it.
            let key = fresh_key();
            let unwanted = CancelOnDrop::new(self.client, request.run, key.clone());
            result = self.request_lease(request, &key, limit, started, early_margin).await;
            if !result.as_ref().is_err_and(Error::may_have_happened) {
                unwanted.disarm();
            }
        }
        result
    }

    async fn request_lease(
        &self,
        request: &AcquireLease,
        key: &IdempotencyKey,
        limit: Duration,
        started: BootInstant,
        early_margin: Option<Duration>,
    ) -> Result<Acquired, Error> {
        let mut request = request.clone();
        request.wait_ms = Some(millis(limit));
        let blocking = Call::idempotent_post(PATH, &request).key(key.clone());
        let reply = self.submit(blocking.clone().respond_async().prefer(BATCH_POLL)).await?;
        if reply.response.status != QUEUED {
            return Acquired::read(reply);
        }

        let (sent, mut queued) = (reply.sent, decode::<Lease>(reply.response)?);
        let (lease, run) = (queued.body.id, queued.body.run);
        let (followed, extension) =
            self.client.credit_wait(run, self.follow(lease, run, blocking, Some(key))).await;
        let granted = match followed {
            Ok(Followed::Polled(granted)) => granted,
            Ok(Followed::Blocked(_)) => None,
            Err(error) => {
                self.leave_if_overdue(lease, &error).await;
                return Err(error);
            }
        };
        if let Some(extension) = extension {
            drop(timeout(MAX_EXTENSION_DELAY, extension).await);
        }

        // The first deadline counts from the request, so after a long wait too little of it is left to start on.
        if let Some((granted, margin)) = granted.zip(early_margin)
            && self.client.link.clock.now().since(sent)
                < Duration::from_millis(granted.expires_in_ms).saturating_sub(margin) / 2
        {
            queued.body = *granted;
            return Ok(Acquired { response: queued, sent, waited: Duration::ZERO, early_margin });
        }

        // Only the first renewal gives the whole TTL. A deadline that counts from it is also free of the clocks' drift
        // during the wait.
        let mut renewal = RenewLease::new(None);
        renewal.grant = request.grant;
        let call = Call::idempotent_post(format!("{PATH}/{lease}/renew"), &renewal);
        match retry_rate_limited(self.client.deadline, || self.client.exchange(call.clone())).await {
            Ok(renewal) => Acquired::renewed(renewal, queued, started),
            Err(error) if is_transient(&error) => Err(in_doubt(Some(key), &error)),
            Err(error) => Err(error),
        }
    }

    /// Removes a waiter whose wait has ended on this client's clock, but perhaps not on the cluster's.
    async fn leave_if_overdue(&self, lease: LeaseId, error: &Error) {
        if self.until.elapsed() >= self.client.deadline
            && error.code() == Some(ErrorCode::WriteSetConflict)
            && let Err(error) = self.client.api().release(lease).await
        {
            tracing::debug!(%lease, %error, "failed to leave the queue; the waiter will expire");
        }
    }
}
