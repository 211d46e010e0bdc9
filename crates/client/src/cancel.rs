//! Cancellation of abandoned acquire requests by idempotency key.
use crate::{call::Call, client::Client, error::Error};
use ringfence_protocol::{ErrorCode, RunId, api::CancelLease, idempotency::IdempotencyKey};
use std::time::Duration;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};

/// Retries a rate-limited request after the indicated delay, for up to `within`. Background cleanup has no
/// caller to retry it.
pub(crate) async fn retry_rate_limited<T, F: Future<Output = Result<T, Error>>>(
    within: Duration,
    mut send: impl FnMut() -> F,
) -> Result<T, Error> {
    let until = Instant::now() + within;
    loop {
        let response = send().await;
        let refused = response.as_ref().err().and_then(Error::problem);
        let asked = refused.filter(|problem| problem.error == ErrorCode::RateLimited);
        let Some(wait_ms) = asked.map(|problem| problem.retry_after_ms.unwrap_or(1000)) else {
            return response;
        };
        let next = Instant::now() + Duration::from_millis(wait_ms);
        if next >= until {
            return response;
        }
        sleep_until(next).await;
    }
}

/// Cancels an acquire request by key, retrying for up to `within`.
///
/// A queued request leaves the queue, a held lease is released, and a request in transit is rejected on
/// arrival. If cancellation fails, the unpolled waiter is evicted or the lease expires.
pub(crate) async fn cancel_by_key(
    client: &Client,
    run: Option<RunId>,
    key: IdempotencyKey,
    within: Duration,
) {
    let body = CancelLease { key: key.as_str().to_owned(), run };
    let call = || Call::idempotent_post("/v1/leases/cancel", &body).within(within);
    if let Err(error) = retry_rate_limited(within, || client.send(call())).await {
        tracing::warn!(%error, "failed to cancel an abandoned lease request; it will expire");
    }
}

/// Drop guard that cancels an acquire request in the background.
#[derive(Debug)]
pub(crate) struct CancelOnDrop(Option<PendingCancel>);

#[derive(Debug)]
struct PendingCancel {
    client: Client,
    run: Option<RunId>,
    key: IdempotencyKey,
    runtime: Handle,
}

impl CancelOnDrop {
    /// Creates the guard for a request that is about to be sent. Does nothing outside a runtime, where no
    /// request can be sent.
    pub(crate) fn new(client: &Client, run: Option<RunId>, key: IdempotencyKey) -> Self {
        let runtime = Handle::try_current().ok();
        Self(runtime.map(|runtime| PendingCancel { client: client.clone(), run, key, runtime }))
    }

    /// Disarms the guard once the request has completed.
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let Some(PendingCancel { client, run, key, runtime }) = self.0.take() else {
            return;
        };
        let tasks = client.tasks.clone();
        let task = async move { cancel_by_key(&client, run, key, client.deadline).await };
        drop(tasks.spawn_on(task, &runtime));
    }
}
