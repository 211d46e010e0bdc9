//! The background task that acquires one lease, registers it for renewal and releases it.
//!
//! The task owns the lease from before the first request, so it can clean up even if the caller is dropped.
//! [`LeaseView`] determines validity, and the [renewer](super::renewer) sends renewals.
use super::{
    held::Ending,
    renewer::Change,
    timing::{Hold, Timing},
    view::LeaseView,
};
use crate::{
    call::fresh_key,
    cancel::{cancel_by_key, retry_rate_limited},
    client::Client,
    error::Error,
    lost::Lost,
    wait::Acquired,
};
use ringfence_protocol::{LeaseId, api::AcquireLease, idempotency::IdempotencyKey};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Maximum time to retry a cancellation, regardless of TTL, unless the client's deadline is longer.
const MAX_CANCEL_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct Task {
    client: Client,
    timing: Timing,
    request: AcquireLease,
    key: IdempotencyKey,
    /// Cancelled when the lease's owner is dropped.
    owner: CancellationToken,
    renewer: mpsc::Sender<Change>,
}

impl Task {
    pub(super) fn new(
        client: Client,
        hold: Hold,
        owner: CancellationToken,
        renewer: mpsc::Sender<Change>,
    ) -> Self {
        Self { client, timing: hold.timing, request: hold.lease, key: fresh_key(), owner, renewer }
    }

    /// Acquires, holds and releases the lease. Returns `None` if no usable lease was acquired.
    pub(super) async fn run(
        self,
        granted: oneshot::Sender<Result<LeaseView, Error>>,
    ) -> Option<Result<Ending, Error>> {
        if self.owner.is_cancelled() {
            return None;
        }
        let acquired = tokio::select! {
            biased;
            () = self.owner.cancelled() => None,
            // Dropping it stops all sends. The cluster rejects one that arrives after the cancellation.
            acquired = self.client.acquire_lease(&self.request, self.key.clone(), self.timing.early_margin) => Some(acquired),
        };
        let Some(acquired) = acquired else {
            self.withdraw().await;
            return None;
        };
        let lease = acquired.as_ref().ok().map(|acquired| acquired.response.body.id);
        match acquired.and_then(|acquired| self.admit(&acquired)) {
            Ok(view) => {
                // A closed receiver means that the owner was dropped, which is handled below.
                drop(granted.send(Ok(view.clone())));
                renew_until_dropped(&self.client, &view, self.timing, &self.owner, &self.renewer).await;
                Some(end_lease(&self.client, &view).await)
            }
            Err(error) => {
                let in_doubt = error.may_have_happened();
                drop(granted.send(Err(error)));
                match lease {
                    Some(lease) => release_best_effort(&self.client, lease).await,
                    None if in_doubt => self.withdraw().await,
                    None => {}
                }
                None
            }
        }
    }

    /// Creates the view of a granted lease, unless its deadline has passed.
    fn admit(&self, acquired: &Acquired) -> Result<LeaseView, Error> {
        let Acquired { response, sent, waited, early_margin } = acquired;
        let (lease, clock) = (&response.body, self.client.link.clock.clone());
        let stall = self.request.stall_ms.map(Duration::from_millis);
        let view =
            LeaseView::granted(lease, stall, (*sent, *waited), self.timing.margin, *early_margin, clock);
        let view = view.ok_or_else(|| Error::Unreadable {
            status: 201,
            detail: "the lease has no grant or fence".to_owned(),
        })?;
        if view.authority().is_ok() { Ok(view) } else { Err(Error::TooLate { lease: lease.id }) }
    }

    /// Cancels an abandoned request by key, because it may be granted, queued or in transit. Retries for the
    /// lease's TTL, up to a limit.
    async fn withdraw(self) {
        let within = self.timing.ttl.min(MAX_CANCEL_TIME).max(self.client.deadline);
        cancel_by_key(&self.client, self.request.run, self.key, within).await;
    }
}

/// Keeps the lease alive until it is lost or dropped. Returns only after the owner is dropped.
pub(super) async fn renew_until_dropped(
    client: &Client,
    view: &LeaseView,
    timing: Timing,
    owner: &CancellationToken,
    renewer: &mpsc::Sender<Change>,
) {
    let _unkept = KeepAliveGuard(view);
    let kept = Change::Keep { view: view.clone(), timing };
    if renewer.send(kept).await.is_err() {
        view.end(Lost::Unkept);
    }
    tokio::select! {
        biased;
        () = owner.cancelled() => {}
        () = view.until_lost() => {}
        never = client.revocations.watch(client, view) => match never {},
    }
    stop_renewing(renewer, view.id()).await;
    owner.cancelled().await;
    // A caller that was dropped before it got its handle has not done this, and the guard would report a loss.
    view.end(Lost::Released);
}

async fn end_lease(client: &Client, view: &LeaseView) -> Result<Ending, Error> {
    match view.lost() {
        Some(Lost::Released) | None => release_lease(client, view.id()).await,
        Some(lost) => {
            // The lease may still be live on the cluster. Release it so that waiters need not wait for
            // expiry.
            if matches!(lost, Lost::DeadlinePassed | Lost::NoProgress | Lost::LimitReached) {
                release_best_effort(client, view.id()).await;
            }
            Ok(Ending::WasLost(lost))
        }
    }
}

/// Stops renewing a lease. On return, no renewal for only this lease is in flight.
async fn stop_renewing(renewer: &mpsc::Sender<Change>, lease: LeaseId) {
    let (stopped, has_stopped) = oneshot::channel();
    if renewer.send(Change::Leave { lease, stopped }).await.is_ok() {
        // The sender signals completion by being dropped.
        drop(has_stopped.await);
    }
}

/// Drop guard that records the lease as lost if its task panics or the runtime shuts down.
struct KeepAliveGuard<'a>(&'a LeaseView);

impl Drop for KeepAliveGuard<'_> {
    fn drop(&mut self) {
        self.0.end(Lost::Unkept);
    }
}

async fn release_lease(client: &Client, lease: LeaseId) -> Result<Ending, Error> {
    let api = client.api();
    let response = retry_rate_limited(MAX_CANCEL_TIME, || api.release(lease)).await?;
    Ok(Ending::GivenBack(Box::new(response)))
}

/// Releases a lease and only logs a failure, after which the lease expires.
async fn release_best_effort(client: &Client, lease: LeaseId) {
    if let Err(error) = release_lease(client, lease).await {
        tracing::warn!(%lease, %error, "failed to release an unused lease; it will expire");
    }
}
