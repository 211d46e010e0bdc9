//! The connection between a guard and its cluster: keys, the fences stream and receipts. See [`Guard::connect`].
mod store;

pub use ringfence_client::Client;
pub use store::{SharedStore, StoreTask, TaskResult};

use crate::{
    Guard, Keys, Verifier, receipt_for_cluster,
    verify::keys::{FetchError, KeysError},
};
use ringfence_client::{Call, Follow};
use ringfence_protocol::{Tenant, body::TargetEvent, jws::Jwks};
use std::{error::Error, sync::Arc, time::Duration};
use store::Work;
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};

/// Time that [`Guard::connect`] waits for the stream's snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);
const RECEIPT_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Interval between key refreshes, and so the time for which a removed signing key stays trusted.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

type BoxError = Box<dyn Error + Send + Sync>;

/// An error from [`Guard::connect`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The cluster's public keys could not be fetched.
    #[error("failed to fetch the cluster's keys; check the node URLs and the CA certificate")]
    Keys(#[from] KeysError),
    /// The cluster rejected the request for the fences stream.
    #[error("failed to follow the fences stream ({0}); use a token with the `target` role")]
    Stream(ringfence_client::Error),
    /// The store failed.
    #[error("failed to record the fences stream; check that the database is reachable and migrated")]
    Store(#[source] BoxError),
}

/// Fetches the cluster's public keys, now and whenever a grant names an unknown one. Needs no token.
///
/// # Errors
/// Fails if no node responds with valid keys.
pub async fn keys(client: Client) -> Result<Keys, KeysError> {
    Keys::from_source(move || {
        let client = client.clone();
        async move {
            client
                .ask::<Jwks>(Call::get("/.well-known/jwks.json"))
                .await
                .map(|response| response.body)
                .map_err(FetchError::new)
        }
    })
    .await
}

impl Guard {
    /// Creates a guard that is connected to its cluster. `client` needs a `target` token **of `tenant`**.
    ///
    /// Until the last clone of the guard is dropped, background tasks refresh the keys, apply revocations and withdrawn
    /// approvals to `store`, and deliver the receipts that [`Guard::with_receipts`] enables. They log failures and retry.
    ///
    /// Returns once the cluster's current leases are in the store, or after 10 s if the cluster has no quorum.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect(
        client: Client,
        tenant: Tenant,
        store: impl SharedStore,
    ) -> Result<Self, ConnectError> {
        let keys = Arc::new(keys(client.clone()).await?);
        let guard = Self::new(Verifier::new(Arc::clone(&keys), tenant));
        let (connection, mut tasks) =
            (Arc::new(Connection { guard: guard.clone(), client, store }), JoinSet::new());
        let (ready, snapshot) = oneshot::channel();
        tasks.spawn(Arc::clone(&connection).follow(ready));
        tasks.spawn(connection.deliver_receipts());
        tasks.spawn(refresh(keys));
        match timeout(SNAPSHOT_TIMEOUT, snapshot).await {
            Ok(Ok(result)) => result?,
            Ok(Err(_)) | Err(_) => {
                tracing::warn!("the fences stream is not ready; retrying in the background");
            }
        }
        Ok(guard.with_tasks(tasks))
    }
}

async fn refresh(keys: Arc<Keys>) {
    loop {
        sleep(KEY_REFRESH_INTERVAL).await;
        if let Err(error) = keys.refresh().await {
            tracing::warn!(%error, "failed to refresh the cluster's keys; using the cached ones");
        }
    }
}

struct Connection<S> {
    guard: Guard,
    client: Client,
    store: S,
}

impl<S: SharedStore> Connection<S> {
    async fn run(&self, work: Work) -> TaskResult {
        self.store.run(StoreTask { guard: self.guard.clone(), work }).await
    }

    /// Follows the stream, and reports through `ready` how its first snapshot ended.
    async fn follow(self: Arc<Self>, ready: oneshot::Sender<Result<(), ConnectError>>) {
        let (mut ready, mut revision) = (Some(ready), None);
        let mut stream = self.client.target_events(None);
        loop {
            let result =
                self.apply_revision(&mut stream, revision.is_none()).await.map(|next| revision = Some(next));
            if let Err(error) = &result {
                tracing::error!(%error, cause = ?error.source(), "revocations are not being applied; retrying");
                stream = self.client.target_events(revision.clone());
                sleep(RETRY_DELAY).await;
            }
            // `connect` may have stopped waiting.
            ready.take().map(|ready| ready.send(result));
        }
    }

    /// Applies all messages of the next revision, and returns it.
    async fn apply_revision(
        &self,
        stream: &mut Follow<TargetEvent>,
        is_snapshot: bool,
    ) -> Result<String, ConnectError> {
        loop {
            let batch = stream.next().await.map_err(ConnectError::Stream)?;
            let work =
                if is_snapshot && batch.revision.is_some() { Work::FinishSnapshot } else { Work::Apply };
            if is_snapshot || !batch.events.is_empty() {
                self.run(work(batch.events)).await.map_err(ConnectError::Store)?;
            }
            if let Some(revision) = batch.revision {
                return Ok(revision);
            }
        }
    }

    async fn deliver_receipts(self: Arc<Self>) {
        loop {
            match self.deliver_batch().await {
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
    async fn deliver_batch(&self) -> Result<usize, BoxError> {
        let pending = self.run(Work::ReadReceipts).await?;
        for message in &pending {
            if let Some(receipt) = receipt_for_cluster(&message.letter.body) {
                self.client.add_receipt(&receipt).await?;
            }
            self.run(Work::Acknowledge(message.number)).await?;
        }
        Ok(pending.len())
    }
}
