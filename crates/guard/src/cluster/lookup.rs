//! The store's side of a lookup.
use super::store::{SharedStore, StoreTask, TaskResult, Work};
use crate::{
    Guard, GuardError, Record, Transaction, VerifiedGrant, Version,
    idempotency::route,
    idempotency::{RecordId, StoredResponse},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use ringfence_protocol::{
    ErrorCode, Mode, Problem, ResourceId,
    api::{Lookup, LookupRecord, LookupResult},
    idempotency::IdempotencyKey,
};
use std::{
    fmt,
    pin::Pin,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(10);

type Runner = dyn Fn(StoreTask) -> Pin<Box<dyn Future<Output = TaskResult> + Send>> + Send + Sync;

/// The store in which a guard answers lookups.
pub(crate) struct Lookups {
    /// Names the database, so that a worker knows which writes and lookups have reached the same one. It is random
    /// unless the store has an ID.
    id: Mutex<String>,
    first_read: tokio::sync::OnceCell<()>,
    run: Box<Runner>,
}

/// A lookup, and the place for its result.
#[derive(Debug)]
pub(super) struct PendingLookup {
    grant: VerifiedGrant,
    lookup: Lookup,
    /// The caller's account if the service has accounts, or an empty text if the caller has none.
    account: Option<String>,
    result: OnceLock<LookupResult>,
}

impl Guard {
    /// Lets `GuardLayer` answer the lookups of strict jobs from `store`, which must be the store of all its writes.
    /// [`Guard::connect`] does this itself.
    #[must_use]
    pub fn with_lookups(self, store: impl SharedStore) -> Self {
        self.with_shared_lookups(Arc::new(store))
    }

    pub(super) fn with_shared_lookups(mut self, store: Arc<impl SharedStore>) -> Self {
        let run: Box<Runner> = Box::new(move |task| {
            let store = Arc::clone(&store);
            Box::pin(async move { store.run(task).await })
        });
        let id = Mutex::new(ringfence_client::fresh_key().as_str().to_owned());
        self.lookups = Some(Arc::new(Lookups { id, first_read: tokio::sync::OnceCell::new(), run }));
        self
    }

    /// Returns the value of `Ringfence-Guard`, if the guard answers lookups.
    #[doc(hidden)]
    pub async fn database_id(&self) -> Option<String> {
        let lookups = self.lookups.as_ref()?;
        let read = || async {
            let task = StoreTask { guard: self.clone(), work: Work::ReadId };
            if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, (lookups.run)(task)).await {
                tracing::debug!(%error, "failed to read the database's ID");
            }
        };
        lookups.first_read.get_or_init(read).await;
        Some(lookups.id.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    pub(super) fn set_database_id(&self, id: Option<String>) {
        if let Some((lookups, id)) = self.lookups.as_ref().zip(id) {
            *lookups.id.lock().unwrap_or_else(PoisonError::into_inner) = id;
        }
    }

    #[doc(hidden)]
    pub async fn look_up(&self, grant: VerifiedGrant, lookup: Lookup) -> Result<LookupResult, Problem> {
        self.look_up_as(None, grant, lookup).await
    }

    /// Reads the version of a protected resource from the store of the lookups.
    #[doc(hidden)]
    pub async fn version_of(&self, resource: ResourceId) -> Option<Version> {
        self.read_version(resource).await.flatten()
    }

    /// Returns whether a protected resource certainly has no row.
    #[doc(hidden)]
    pub async fn is_absent(&self, resource: ResourceId) -> bool {
        self.read_version(resource).await == Some(None)
    }

    /// Returns `None` if the store has failed.
    async fn read_version(&self, resource: ResourceId) -> Option<Option<Version>> {
        let version = Arc::new(OnceLock::new());
        let task = StoreTask { guard: self.clone(), work: Work::ReadVersion(resource, Arc::clone(&version)) };
        let result = tokio::time::timeout(TIMEOUT, (self.lookups.as_ref()?.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to read a version, so the response has no ETag");
        }
        version.get().copied()
    }

    /// Raises the high-water marks for a grant in the store of the lookups.
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    pub(crate) async fn raise_marks(&self, grant: VerifiedGrant) {
        let Some(lookups) = &self.lookups else { return };
        let task = StoreTask { guard: self.clone(), work: Work::Observe(grant) };
        let result = tokio::time::timeout(TIMEOUT, (lookups.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to record the fence of a failed write");
        }
    }

    /// Takes a read position from the store of the lookups. That of a `direct` read names its resource and version.
    #[doc(hidden)]
    pub async fn read_position(&self, direct: Option<ResourceId>) -> Option<String> {
        let position = Arc::new(OnceLock::new());
        let task = StoreTask { guard: self.clone(), work: Work::ReadPosition(direct, Arc::clone(&position)) };
        let result = tokio::time::timeout(TIMEOUT, (self.lookups.as_ref()?.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to take a read position");
        }
        position.get()?.clone()
    }

    /// Reads `ringfence.resource_tables` from the store of the lookups. Returns `None` if the store has failed.
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    pub(crate) async fn resource_tables(&self, resource: Option<ResourceId>) -> Option<serde_json::Value> {
        let tables = Arc::new(OnceLock::new());
        let task = StoreTask { guard: self.clone(), work: Work::ReadTables(resource, Arc::clone(&tables)) };
        let result = tokio::time::timeout(TIMEOUT, (self.lookups.as_ref()?.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to list the tables of a resource");
        }
        tables.get()?.clone()
    }

    /// Lists the templates of the protected tables in the store of the lookups. Returns `None` if the store has failed.
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    pub(crate) async fn protected_resources(&self) -> Option<serde_json::Value> {
        let templates = Arc::new(OnceLock::new());
        let task = StoreTask { guard: self.clone(), work: Work::ReadTemplates(Arc::clone(&templates)) };
        let result = tokio::time::timeout(TIMEOUT, (self.lookups.as_ref()?.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to list the protected tables");
        }
        templates.get()?.clone()
    }

    pub(crate) async fn look_up_as(
        &self,
        account: Option<String>,
        grant: VerifiedGrant,
        lookup: Lookup,
    ) -> Result<LookupResult, Problem> {
        let lookups = self.lookups.as_ref().ok_or_else(|| {
            Problem::new(
                ErrorCode::NotFound,
                "this guard does not answer lookups; call `Guard::with_lookups`",
            )
        })?;
        if self.expiry.has_expired(grant.claims().exp, self.now_unix_ms()) {
            return Err(Problem::new(
                ErrorCode::GrantExpired,
                "the grant has expired; send the lease's latest grant",
            ));
        }

        let pending = Arc::new(PendingLookup { grant, lookup, account, result: OnceLock::new() });
        let task = StoreTask { guard: self.clone(), work: Work::LookUp(Arc::clone(&pending)) };
        if let Ok(Err(error)) = tokio::time::timeout(TIMEOUT, (lookups.run)(task)).await {
            tracing::warn!(%error, "failed to look up the writes of a job");
        }
        pending.result.get().cloned().ok_or_else(|| {
            Problem::new(ErrorCode::Busy, "the database is busy or unavailable; retry the lookup")
        })
    }
}

impl PendingLookup {
    pub(super) async fn run<S: Transaction>(
        &self,
        guard: &Guard,
        mut transaction: S,
    ) -> Result<(), GuardError<S::Error>> {
        // Raising the marks waits for an earlier holder's open write, and rejects its later ones. Optimistic holders do not
        // exclude each other, so that takes an exclusive scope.
        let claims = self.grant.claims();
        transaction.observe(claims).await?;
        transaction.require_durable_commit().await?;
        let mut result = LookupResult {
            fenced: claims.scopes.iter().any(|it| it.m == Mode::Exclusive),
            ..LookupResult::default()
        };

        for key in self.lookup.keys.iter().filter(|key| IdempotencyKey::from_text(key).is_ok()) {
            let id = RecordId {
                realm: guard.realm().clone(),
                principal: claims.principal.clone(),
                key: key.as_str().into(),
            };
            if let Some(record) = transaction.record(&id).await? {
                let mut described = self.describe(guard, &record);
                // Another account still gets the state, because its worker would otherwise repeat the write.
                if let Some(caller) = &self.account
                    && described.body.is_some()
                    && transaction.account_of(&id).await?.is_some_and(|owner| owner != *caller)
                {
                    (described.headers, described.body) = (None, None);
                }
                result.records.insert(key.clone(), described);
            }
        }

        // Another server or a copy may have taken the database's place since the last read.
        guard.set_database_id(transaction.database_id().await?);
        transaction.commit().await?;
        self.result.get_or_init(|| result);
        Ok(())
    }

    fn describe(&self, guard: &Guard, record: &Record) -> LookupRecord {
        let now_unix_ms = guard.now_unix_ms();
        let stored =
            if let StoredResponse::Kept(response) = &record.response { Some(response) } else { None };

        let is_covered = self.grant.claims().scopes.iter().any(|it| it.s.covers(&record.request.resource));
        let is_retained = record
            .ended_unix_ms
            .is_some_and(|at| now_unix_ms < at.saturating_add(guard.retention().retention_ms));
        let shown = stored
            .filter(|_| self.lookup.responses && is_covered && is_retained)
            .map(crate::WriteResponse::to_stored);

        LookupRecord {
            state: record.state_at(now_unix_ms),
            status: stored.map(|response| response.status),
            body: shown.as_ref().map(|response| BASE64_STANDARD.encode(&response.body)),
            headers: shown.map(|response| {
                response.headers.into_iter().filter(|(name, _)| !route::is_private(name)).collect()
            }),
        }
    }
}

impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups").field("id", &self.id).finish_non_exhaustive()
    }
}
