//! The background tasks that use the store: recording the fences stream, watching for a failover, delivering
//! receipts and evicting responses.
use super::{
    error::{BoxError, ConnectError},
    receipts,
    store::SharedStore,
};
use crate::{
    Guard,
    guard::{
        StoreTask,
        work::{TaskResult, Work},
    },
    telemetry::receipts::MAX_COUNT,
    transaction::calls::EndedMessages,
};
use ringfence_client::{Client, EventBatch};
use ringfence_protocol::api::TargetEvent;
use std::{
    error::Error,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::{sleep, timeout},
};

const RECEIPT_INTERVAL: Duration = Duration::from_millis(500);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which requests wait for a new snapshot. The cluster may be down, and a guard works without it.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A connection to a database that has failed over can stay open without ever responding.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const EVICTION_INTERVAL: Duration = Duration::from_secs(600);
/// One statement evicts a whole backlog.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of messages by which the stream can be ahead of the store.
const MAX_BACKLOG: usize = 1024;

type Ready = oneshot::Sender<Result<(), ConnectError>>;

#[derive(Debug, thiserror::Error)]
#[error("the store did not respond within {STORE_TIMEOUT:?}")]
struct StoreTimeout;

/// The result of the last check of the store.
#[derive(Debug, PartialEq, Eq)]
enum StoreState {
    Unknown,
    Failed,
    Instance(String),
}

/// The state of the outbox after a delivery.
#[derive(Debug, PartialEq, Eq)]
enum Backlog {
    /// There was no receipt.
    Empty,
    /// The receipts were delivered, or another process has claimed them.
    InProgress,
    /// The batch had no room for all receipts.
    Waiting,
}

pub(super) struct Connection<S> {
    guard: Guard,
    client: watch::Sender<Client>,
    store: Arc<S>,
    /// A store that works again may be a replica that lacks the latest events.
    store_recovered: Notify,
    snapshot_stored: Notify,
}

impl<S: SharedStore> Connection<S> {
    pub(super) fn new(guard: Guard, client: Client, store: Arc<S>) -> Self {
        Self {
            guard,
            client: watch::Sender::new(client),
            store,
            store_recovered: Notify::new(),
            snapshot_stored: Notify::new(),
        }
    }

    fn client(&self) -> Client {
        self.client.borrow().clone()
    }

    async fn run(&self, work: Work) -> TaskResult {
        let task = StoreTask { guard: self.guard.clone(), work };
        timeout(STORE_TIMEOUT, self.store.run(task)).await.map_err(|_| StoreTimeout)?
    }

    pub(super) async fn report_other_clusters(self: Arc<Self>) {
        if let Err(error) = self.run(Work::ReportClusters).await {
            tracing::warn!(%error, "failed to look for the records of other clusters");
        }
    }

    /// Follows the stream, from a new snapshot after every failure. Reports through `ready` how the first one ended.
    pub(super) async fn follow(self: Arc<Self>, build: impl Fn() -> Result<Client, BoxError>, ready: Ready) {
        let mut ready = Some(ready);
        loop {
            let (sender, receiver) = mpsc::channel(MAX_BACKLOG);
            let Err(error) = tokio::select! {
                ended = self.receive(&sender) => ended,
                ended = self.record(receiver, &mut ready) => ended,
                () = self.store_recovered.notified() => continue,
            };
            tracing::error!(%error, cause = ?error.source(), "revocations are not being applied; retrying");
            if matches!(error, ConnectError::Stream(_)) {
                sleep(RETRY_DELAY).await;
                match build() {
                    Ok(client) => drop(self.client.send_replace(client)),
                    Err(error) => tracing::error!(%error, "failed to read the token again"),
                }
            }
            if !matches!(&error, ConnectError::Store(cause) if cause.is::<StoreTimeout>()) {
                // `connect` may have stopped waiting.
                ready.take().map(|ready| ready.send(Err(error)));
            }
        }
    }

    async fn receive(&self, sender: &mpsc::Sender<EventBatch<TargetEvent>>) -> Result<!, ConnectError> {
        let mut stream = self.client().target_events(None);
        loop {
            let batch = stream.next().await.map_err(ConnectError::Stream)?;
            self.guard.unstored.note_policy(&batch.events);
            self.guard.unstored.update(&batch.events, false);
            sender.send(batch).await.ok();
        }
    }

    async fn record(
        &self,
        mut batches: mpsc::Receiver<EventBatch<TargetEvent>>,
        ready: &mut Option<Ready>,
    ) -> Result<!, ConnectError> {
        let mut is_snapshot = true;
        loop {
            let batch = batches.recv().await.expect("the sender outlives this call");
            let ends_snapshot = is_snapshot && batch.revision.is_some();
            let work = if ends_snapshot { Work::FinishSnapshot } else { Work::Apply };
            if (is_snapshot || !batch.events.is_empty())
                && let Err(error) = self.run(work(batch.events.clone())).await
            {
                // The stream is still read during this pause.
                sleep(RETRY_DELAY).await;
                return Err(ConnectError::Store(error));
            }
            self.guard.unstored.update(&batch.events, true);
            if !batch.events.is_empty() {
                self.guard.note_activity();
            }
            if ends_snapshot {
                is_snapshot = false;
                self.snapshot_stored.notify_waiters();
                ready.take().map(|ready| ready.send(Ok(())));
            }
        }
    }

    /// Starts a new snapshot whenever the store may have lost events. A pool reconnects silently, so a failover between two
    /// checks causes no error.
    pub(super) async fn watch_store(self: Arc<Self>) {
        let activity = &self.guard.activity;
        let mut previous = StoreState::Unknown;
        loop {
            let instance = Arc::new(OnceLock::new());
            let current = match (self.run(Work::ReadInstance(Arc::clone(&instance))).await, instance.get()) {
                (Ok(_), Some(instance)) => StoreState::Instance(instance.clone()),
                // Nothing can take the place of an in-process store.
                (Ok(_), None) => return,
                (Err(error), _) => {
                    tracing::warn!(%error, "failed to check the store; retrying");
                    StoreState::Failed
                }
            };

            if current != StoreState::Failed && previous != StoreState::Unknown && previous != current {
                tracing::info!("the store may have lost events; reading a new snapshot");
                activity.may_lack_events.send_replace(true);
                let stored = self.snapshot_stored.notified();
                self.store_recovered.notify_one();
                drop(timeout(SNAPSHOT_WAIT, stored).await);
            }
            activity.may_lack_events.send_replace(false);
            previous = current;

            if previous == StoreState::Failed {
                sleep(RETRY_DELAY).await;
                continue;
            }
            sleep(CHECK_INTERVAL).await;
            tokio::select! {
                biased;
                () = activity.store_check.notified() => {}
                () = std::future::ready(()) => {
                    activity.may_lack_events.send_replace(true);
                    activity.store_check.notified().await;
                }
            }
        }
    }

    pub(super) async fn evict_responses(self: Arc<Self>) {
        let activity = &self.guard.activity;
        loop {
            sleep(EVICTION_INTERVAL).await;
            let task = StoreTask { guard: self.guard.clone(), work: Work::Retire };
            let result = timeout(EVICTION_TIMEOUT, self.store.run(task)).await;

            // A write in a larger transaction may have committed its receipt after the last delivery.
            activity.delivery.notify_one();
            match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(_) => activity.eviction.notified().await,
                Err(error) => tracing::warn!(%error, "failed to evict stored responses; retrying"),
            }
        }
    }

    pub(super) async fn deliver_receipts(self: Arc<Self>) {
        let mut was_empty = false;
        loop {
            match self.deliver_batch().await {
                Ok(Backlog::Waiting) => was_empty = false,
                // A write that is part of a larger transaction wakes this task before its commit, so it looks twice.
                Ok(Backlog::Empty) if was_empty => {
                    self.guard.activity.delivery.notified().await;
                    was_empty = false;
                }
                Ok(backlog) => {
                    was_empty = backlog == Backlog::Empty;
                    sleep(RECEIPT_INTERVAL).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to deliver receipts; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Delivers at least once: a receipt stays in the outbox until the cluster has accepted it.
    async fn deliver_batch(&self) -> Result<Backlog, BoxError> {
        let count = Arc::new(OnceLock::new());
        let claimed = self.run(Work::ClaimReceipts(Arc::clone(&count))).await?;
        let pending = count.get().map_or(0, |count| *count as usize);
        if claimed.is_empty() {
            return Ok(if pending == 0 { Backlog::Empty } else { Backlog::InProgress });
        }

        let mut ended = EndedMessages::default();
        let sent = receipts::send(&self.client(), &claimed, &mut ended).await;
        if !(ended.delivered.is_empty() && ended.invalid.is_empty()) {
            self.run(Work::EndReceipts(ended)).await?;
        }
        sent?;

        let has_more = pending > claimed.len() || pending == MAX_COUNT as usize;
        Ok(if has_more { Backlog::Waiting } else { Backlog::InProgress })
    }
}
