//! Verification keys for grants and approvals: a cached JWKS pinned to one cluster.
//!
//! Verification is offline. A token with an unknown key ID triggers a fetch, at most once per
//! [`REFETCH_INTERVAL`]. If the fetch fails, the cached keys stay in use. This crate has no HTTP client, so
//! the service supplies a [`KeySource`].
use crate::clock::{Clock, SystemClock};
use ringfence_protocol::{
    id::ClusterId,
    jws::{Jwks, JwsError, KeySet},
};
use serde::de::DeserializeOwned;
use std::{
    error::Error,
    fmt,
    pin::Pin,
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

/// Minimum interval between fetches triggered by unknown keys, so that forged tokens cannot flood the
/// cluster.
pub const REFETCH_INTERVAL: Duration = Duration::from_secs(5);

/// A future that resolves to the cluster's keys.
pub type Fetch<'a> = Pin<Box<dyn Future<Output = Result<Jwks, FetchError>> + Send + 'a>>;

/// A source of keys, typically `GET /.well-known/jwks.json` on any node. Implemented for `Fn() -> Future`
/// closures.
pub trait KeySource: Send + Sync {
    /// Fetches the cluster's keys. Implementations must time out, because requests wait for the result.
    fn fetch(&self) -> Fetch<'_>;
}

impl<F, Fetching> KeySource for F
where
    F: Fn() -> Fetching + Send + Sync,
    Fetching: Future<Output = Result<Jwks, FetchError>> + Send + 'static,
{
    fn fetch(&self) -> Fetch<'_> {
        Box::pin(self())
    }
}

/// An error fetching the keys.
#[derive(Debug, thiserror::Error)]
#[error("failed to fetch the cluster's keys")]
pub struct FetchError(#[source] Box<dyn Error + Send + Sync>);

impl FetchError {
    /// Wraps the underlying error.
    pub fn new(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(source.into())
    }
}

/// An error loading a key set.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeysError {
    /// The set has no key that can verify a grant.
    #[error("the key set has no Ed25519 key")]
    NoKeys,
    /// The set belongs to a cluster other than the pinned one.
    #[error(
        "the key set belongs to cluster {found}, expected {pinned}; check the JWKS URL and the pinned \
         cluster ID"
    )]
    OtherCluster {
        /// The cluster that this service trusts.
        pinned: ClusterId,
        /// The cluster ID in the key set.
        found: ClusterId,
    },
    /// The set has no cluster ID, and none was pinned.
    #[error("the key set has no cluster ID; supply one with `Keys::pinned`")]
    NoCluster,
    /// The fetch failed.
    #[error(transparent)]
    Fetch(#[from] FetchError),
}

/// The keys of one cluster, shared by all verifiers of a service.
pub struct Keys {
    cluster: ClusterId,
    set: RwLock<Arc<KeySet>>,
    source: Option<Box<dyn KeySource>>,
    clock: Arc<dyn Clock>,
    /// Start time of the last fetch for an unknown key. Locked during a fetch, so that concurrent callers
    /// share it.
    last_fetch: tokio::sync::Mutex<Option<Duration>>,
}

impl Keys {
    /// Creates a fixed key set pinned to `cluster`.
    ///
    /// # Errors
    /// Returns [`KeysError::NoKeys`] if no key is usable, or [`KeysError::OtherCluster`] if the cluster ID
    /// differs.
    pub fn pinned(cluster: ClusterId, jwks: &Jwks) -> Result<Self, KeysError> {
        Ok(Self {
            cluster,
            set: RwLock::new(Arc::new(checked(cluster, jwks)?)),
            source: None,
            clock: Arc::new(SystemClock::default()),
            last_fetch: tokio::sync::Mutex::default(),
        })
    }

    /// Fetches the keys and pins the cluster ID in the response (trust on first use).
    ///
    /// If the connection to the cluster is untrusted, use [`Keys::pinned`] with a configured cluster ID.
    ///
    /// # Errors
    /// Returns [`KeysError`] if the fetch fails or the set is unusable.
    pub async fn from_source(source: impl KeySource + 'static) -> Result<Self, KeysError> {
        let jwks = source.fetch().await?;
        let cluster = jwks.cluster.ok_or(KeysError::NoCluster)?;
        Ok(Self::pinned(cluster, &jwks)?.fetched_from(source))
    }

    /// Sets the source to fetch from when a token has an unknown key ID.
    #[must_use]
    pub fn fetched_from(mut self, source: impl KeySource + 'static) -> Self {
        self.source = Some(Box::new(source));
        self
    }

    /// Sets the clock used to rate-limit fetches.
    #[must_use]
    pub fn with_clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Returns the ID of the trusted cluster.
    #[must_use]
    pub const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Fetches the keys immediately, ignoring the rate limit.
    ///
    /// Call this every few minutes to pick up new keys before they are used and to drop removed ones.
    ///
    /// # Errors
    /// Returns [`KeysError`] and leaves the cached keys unchanged if the fetch fails or the set is unusable.
    pub async fn refresh(&self) -> Result<(), KeysError> {
        let Some(source) = &self.source else {
            return Ok(());
        };
        let set = checked(self.cluster, &source.fetch().await?)?;
        *self.set.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(set);
        Ok(())
    }

    /// Verifies a token of type `typ`, fetching the keys if its key ID is unknown.
    pub(crate) async fn verify<T: DeserializeOwned>(&self, typ: &str, token: &str) -> Result<T, JwsError> {
        let tried = self.current();
        match tried.verify(typ, token) {
            Err(JwsError::UnknownKey) if self.refetch_after(&tried).await => self.verify_cached(typ, token),
            outcome => outcome,
        }
    }

    /// Verifies a token of type `typ` using only cached keys.
    pub(crate) fn verify_cached<T: DeserializeOwned>(&self, typ: &str, token: &str) -> Result<T, JwsError> {
        self.current().verify(typ, token)
    }

    pub(crate) fn current(&self) -> Arc<KeySet> {
        self.set.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Refetches if the rate limit allows. Returns whether the keys may now differ from `tried`.
    async fn refetch_after(&self, tried: &Arc<KeySet>) -> bool {
        let mut last_fetch = self.last_fetch.lock().await;
        if !Arc::ptr_eq(tried, &self.current()) {
            return true;
        }
        let now = self.clock.elapsed();
        if last_fetch.is_some_and(|last| now.saturating_sub(last) < REFETCH_INTERVAL) {
            return false;
        }
        // Record the time first, so that a cancelled fetch still counts against the rate limit.
        *last_fetch = Some(now);
        self.source.is_some() && self.refresh().await.is_ok()
    }
}

fn checked(pinned: ClusterId, jwks: &Jwks) -> Result<KeySet, KeysError> {
    if let Some(found) = jwks.cluster.filter(|found| *found != pinned) {
        return Err(KeysError::OtherCluster { pinned, found });
    }
    let set = KeySet::new(jwks);
    if set.is_empty() { Err(KeysError::NoKeys) } else { Ok(set) }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys")
            .field("cluster", &self.cluster)
            .field("keys", &self.current())
            .finish_non_exhaustive()
    }
}
