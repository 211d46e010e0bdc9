//! The connection between a guard and its cluster: keys, the fences stream and receipts. See [`Guard::connect`].
mod connection;
mod environment;
mod error;
pub(crate) mod lookup;
mod receipts;
mod starting;
mod store;

pub use crate::guard::{StoreTask, work::TaskResult};
pub use error::ConnectError;
pub use ringfence_client::Client;
pub use starting::StartingGuard;
pub use store::SharedStore;

use crate::{
    Guard, Keys, Verifier,
    verify::keys::{FetchError, KeysError},
};
use connection::Connection;
use ringfence_client::Call;
use ringfence_protocol::{Tenant, jws::Jwks};
use std::{error::Error, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{sleep, timeout},
};

/// Time that [`Guard::connect`] waits for the stream's snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between key refreshes, and so the time for which a removed signing key stays trusted.
const KEY_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// Fetches the cluster's public keys once, for a service that has no token.
///
/// A guard with fixed keys learns of no revocation, change of policy or new key. Prefer [`Guard::connect`].
///
/// # Errors
/// Fails if no node responds with valid keys.
pub async fn fixed_keys(client: &Client) -> Result<Keys, KeysError> {
    let jwks = fetch_keys(client.clone()).await?;
    Keys::pinned(jwks.cluster.ok_or(KeysError::NoCluster)?, &jwks)
}

async fn fetch_keys(client: Client) -> Result<Jwks, FetchError> {
    let response = client.ask::<Jwks>(Call::get("/.well-known/jwks.json")).await;
    response.map(|response| response.body).map_err(FetchError::new)
}

impl Guard {
    /// Creates a guard that is connected to its cluster. `client` needs a `target` token **of `tenant`**.
    ///
    /// Until the last clone of the guard is dropped, background tasks refresh the keys, apply revocations and withdrawn
    /// approvals to `store`, evict old responses, and deliver the receipts that [`Guard::with_receipts`] enables. They log
    /// failures and retry. The guard also answers [lookups](Guard::with_lookups) from `store`. While
    /// there are no requests and no events, it sends no query.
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
        Self::connect_with(move || Ok(client.clone()), tenant, store).await
    }

    /// Like [`Guard::connect`], but calls `build` again whenever the cluster rejects the client's token. A cluster restore
    /// invalidates tokens, so read the token from its file in that function.
    ///
    /// # Errors
    /// [`ConnectError`].
    pub async fn connect_with(
        build: impl Fn() -> Result<Client, Box<dyn Error + Send + Sync>> + Send + 'static,
        tenant: Tenant,
        store: impl SharedStore,
    ) -> Result<Self, ConnectError> {
        let client = build().map_err(ConnectError::Client)?;
        let source = client.clone();
        let keys = Arc::new(Keys::from_source(move || fetch_keys(source.clone())).await?);
        let guard = Self::new(Verifier::new(Arc::clone(&keys), tenant));
        let store = Arc::new(store);
        let (connection, mut tasks) =
            (Arc::new(Connection::new(guard.clone(), client, Arc::clone(&store))), JoinSet::new());
        let (ready, snapshot) = oneshot::channel();
        tasks.spawn(Arc::clone(&connection).follow(build, ready));
        tasks.spawn(Arc::clone(&connection).report_other_clusters());
        tasks.spawn(Arc::clone(&connection).evict_responses());
        tasks.spawn(Arc::clone(&connection).watch_store());
        tasks.spawn(connection.deliver_receipts());
        tasks.spawn(refresh(keys));
        match timeout(SNAPSHOT_TIMEOUT, snapshot).await {
            Ok(Ok(result)) => result?,
            Ok(Err(_)) | Err(_) => {
                tracing::warn!("the fences stream is not ready; retrying in the background");
            }
        }
        Ok(guard.with_tasks(tasks).with_shared_lookups(store))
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
