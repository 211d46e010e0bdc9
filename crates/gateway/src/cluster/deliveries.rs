//! Confirmations that the final response to a write without a key was sent.
//!
//! The cluster treats an identical request as a retry until it has the confirmation. Each one travels with the next
//! write of this replica, and needs a log entry of its own only if no write follows soon.
use super::send;
use ringfence_client::{Call, Client};
use ringfence_protocol::{
    Fingerprint, OperationId, RunId,
    gateway::{GatewayDeliveries, GatewayObservations, MAX_DELIVERIES, WriteDelivery},
};
use std::{
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;

/// How long a confirmation waits for the next write. An identical request at another replica is delayed by as much.
const LINGER: Duration = Duration::from_millis(100);

#[derive(Default)]
struct Queue {
    deliveries: Vec<WriteDelivery>,
    due: Option<Instant>,
}

/// The confirmations that the cluster has not received.
#[derive(Default)]
pub(crate) struct Deliveries {
    queue: Mutex<Queue>,
    changed: Notify,
    /// The requests of this replica that wait for an identical one each hold a clone.
    followers: Arc<()>,
}

impl Deliveries {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, deliveries: impl IntoIterator<Item = WriteDelivery>, linger: Duration) {
        let (mut queue, due) = (self.queue(), Instant::now() + linger);
        queue.deliveries.extend(deliveries);
        queue.due = (!queue.deliveries.is_empty()).then(|| queue.due.map_or(due, |earlier| earlier.min(due)));
        drop(queue);
        self.changed.notify_one();
    }

    /// Removes confirmations to send. If that fails, [`Self::restore`] must follow.
    pub(crate) fn take(&self) -> Vec<WriteDelivery> {
        let mut queue = self.queue();
        let count = queue.deliveries.len().min(MAX_DELIVERIES);
        let taken = queue.deliveries.drain(..count).collect();
        queue.due = queue.due.filter(|_| !queue.deliveries.is_empty());
        taken
    }

    pub(crate) fn restore(&self, deliveries: Vec<WriteDelivery>) {
        self.add(deliveries, LINGER);
    }

    /// Sends confirmations at once for as long as the result is kept.
    pub(crate) fn hurry(&self) -> Arc<()> {
        self.add([], Duration::ZERO);
        Arc::clone(&self.followers)
    }

    /// Sends the queued confirmations. Returns whether none is left.
    pub(crate) async fn flush(&self, client: &Client) -> bool {
        loop {
            let deliveries = GatewayDeliveries { writes: self.take(), ..GatewayDeliveries::default() };
            if deliveries.writes.is_empty() {
                return true;
            }
            if let Err(error) = record(client, &deliveries).await {
                tracing::warn!(%error, "failed to confirm that responses were sent");
                if error.problem().is_none_or(|problem| problem.retryable) {
                    self.restore(deliveries.writes);
                }
                return false;
            }
        }
    }

    pub(crate) async fn flush_when_due(&self, client: &Client, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let due = self.queue().due;
            let changed = stop.run_until_cancelled(self.changed.notified());
            match due {
                None => changed.await.unwrap_or(()),
                Some(due) if due > Instant::now() => drop(timeout_at(due, changed).await),
                Some(_) if self.flush(client).await => {}
                Some(_) => sleep(LINGER).await,
            }
        }
    }
}

pub(crate) async fn record(
    client: &Client,
    deliveries: &GatewayDeliveries,
) -> Result<(), ringfence_client::Error> {
    let call = Call::idempotent_post("/v1/gateway/deliveries", deliveries);
    send(client, "deliveries", call).await.map(drop)
}

pub(crate) async fn observe(
    client: &Client,
    observations: &GatewayObservations,
) -> Result<(), ringfence_client::Error> {
    send(client, "observations", Call::idempotent_post("/v1/gateway/observations", observations))
        .await
        .map(drop)
}

/// A final response on its way to the client. Dropping it unsent makes the cluster expect a retry.
pub(crate) struct PendingDelivery {
    deliveries: Arc<Deliveries>,
    write: (RunId, Fingerprint, OperationId),
    was_sent: AtomicBool,
    request: OnceLock<u64>,
}

impl PendingDelivery {
    pub(crate) fn new(deliveries: &Arc<Deliveries>, write: (RunId, Fingerprint, OperationId)) -> Arc<Self> {
        Arc::new(Self {
            deliveries: Arc::clone(deliveries),
            write,
            was_sent: AtomicBool::new(false),
            request: OnceLock::new(),
        })
    }

    /// Names the request, so that its cancellation at any replica can override the confirmation.
    pub(crate) fn responds_to(&self, request: u64) {
        self.request.get_or_init(|| request);
    }

    /// Records that the response goes to a client that is still connected.
    pub(crate) fn confirm(self: Arc<Self>) {
        self.was_sent.store(true, Ordering::Relaxed);
    }
}

impl Drop for PendingDelivery {
    fn drop(&mut self) {
        let ((run, identity, operation), was_sent) = (self.write, *self.was_sent.get_mut());
        let is_awaited = !was_sent || Arc::strong_count(&self.deliveries.followers) > 1;
        let linger = if is_awaited { Duration::ZERO } else { LINGER };
        self.deliveries.add(
            [WriteDelivery { run, identity, operation, was_sent, request: self.request.take() }],
            linger,
        );
    }
}
