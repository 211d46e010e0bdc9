//! The background tasks that use the store: recording the fences stream, delivering receipts and evicting responses.
use super::{BoxError, Client, ConnectError, SharedStore, StoreTask, TaskResult, store::Work};
use crate::{Guard, receipt_for_cluster};
use ringfence_client::EventBatch;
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

/// The result of the last poll of the store.
#[derive(Debug, PartialEq, Eq)]
enum StoreState {
    Unknown,
    Failed,
    Instance(Option<String>),
}

pub(super) struct Connection<S> {
    guard: Guard,
    client: watch::Sender<Client>,
    store: Arc<S>,
    /// A store that works again may be a replica that lacks the latest events.
    store_recovered: Notify,
}

impl<S: SharedStore> Connection<S> {
    pub(super) fn new(guard: Guard, client: Client, store: Arc<S>) -> Self {
        Self { guard, client: watch::Sender::new(client), store, store_recovered: Notify::new() }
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
            if ends_snapshot {
                is_snapshot = false;
                ready.take().map(|ready| ready.send(Ok(())));
            }
        }
    }

    pub(super) async fn evict_responses(self: Arc<Self>) {
        loop {
            sleep(EVICTION_INTERVAL).await;
            let task = StoreTask { guard: self.guard.clone(), work: Work::Retire };
            let result = timeout(EVICTION_TIMEOUT, self.store.run(task)).await;
            if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                tracing::warn!(%error, "failed to evict stored responses; retrying");
            }
        }
    }

    pub(super) async fn deliver_receipts(self: Arc<Self>) {
        let mut store = StoreState::Unknown;
        loop {
            match self.deliver_batch(&mut store).await {
                Ok(0) => sleep(RECEIPT_INTERVAL).await,
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to deliver receipts; retrying");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Delivers at least once: a receipt stays in the outbox until the cluster has accepted it.
    async fn deliver_batch(&self, store: &mut StoreState) -> Result<usize, BoxError> {
        let instance = Arc::new(OnceLock::new());
        let pending = self.run(Work::ReadReceipts(Arc::clone(&instance))).await;
        let pending = pending.inspect_err(|_| *store = StoreState::Failed)?;

        // A pool reconnects silently, so a failover between two polls causes no error.
        let previous = std::mem::replace(store, StoreState::Instance(instance.get().cloned()));
        if previous != StoreState::Unknown && previous != *store {
            tracing::info!("the store may have lost events; reading a new snapshot");
            self.store_recovered.notify_one();
        }

        for message in &pending {
            if let Some(receipt) = receipt_for_cluster(&message.letter.body) {
                self.client().add_receipt(&receipt).await?;
            }
            self.run(Work::Acknowledge(message.number)).await?;
        }
        Ok(pending.len())
    }
}
