//! The store's side of a lookup.
use super::store::SharedStore;
use crate::{
    Guard, GuardError, Record, Transaction, VerifiedGrant, Version, WriteResponse,
    guard::{
        Lookups, Runner, StoreTask,
        work::{PendingLookup, Work},
    },
    idempotency::{RecordId, StoredResponse},
    transaction::calls::{BegunRead, LookupRequest, ReadRequest},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use ringfence_protocol::{
    ErrorCode, Mode, Problem, ResourceId,
    api::{Lookup, LookupRecord, LookupResult},
    idempotency::IdempotencyKey,
};
use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};

const TIMEOUT: Duration = Duration::from_secs(10);

impl Guard {
    /// Lets `GuardLayer` answer the lookups of jobs from `store`, which must be the store of all its writes.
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
        let begun =
            self.begin_read(ReadRequest { resource: Some(resource), ..ReadRequest::default() }).await?;
        Some(begun.version.and_then(Version::new))
    }

    /// Reads what must precede a read's handler from the store of the lookups. Returns `None` if the store has failed, or if
    /// no protected table has the resource.
    pub(crate) async fn begin_read(&self, read: ReadRequest) -> Option<BegunRead> {
        let begun = Arc::new(OnceLock::new());
        let task = StoreTask { guard: self.clone(), work: Work::BeginRead(read, Arc::clone(&begun)) };
        let result = tokio::time::timeout(TIMEOUT, (self.lookups.as_ref()?.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to take the version or the position of a read");
        }
        begun.get().cloned()
    }

    /// Raises the high-water marks for a grant in the store of the lookups.
    #[cfg(all(feature = "axum", any(feature = "postgres", feature = "sqlx")))]
    pub(crate) async fn raise_fences(&self, grant: VerifiedGrant) {
        let Some(lookups) = &self.lookups else { return };
        let task = StoreTask { guard: self.clone(), work: Work::Observe(grant) };
        let result = tokio::time::timeout(TIMEOUT, (lookups.run)(task)).await;
        if let Err(error) = result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            tracing::warn!(%error, "failed to record the fence of a failed write");
        }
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
        let keys = self.lookup.keys.iter().filter(|key| IdempotencyKey::from_text(key).is_ok());
        let request = LookupRequest {
            grant: &self.grant,
            keys: keys.cloned().collect(),
            responses: self.lookup.responses,
            account: self.account.as_deref(),
            retention_ms: guard.retention().retention_ms,
            now_unix_ms: guard.now_unix_ms(),
        };
        let mut result = match transaction.look_up(&request).await? {
            Some(result) => result,
            None => self.search(guard, &mut transaction, request.keys).await?,
        };

        // The store also has headers for the guard's own use.
        for headers in result.records.values_mut().filter_map(|record| record.headers.as_mut()) {
            let stored = WriteResponse { headers: std::mem::take(headers), ..WriteResponse::new(200) };
            *headers = stored.to_stored().headers;
        }

        // Another server or a copy may have taken the database's place since the last read.
        guard.set_database_id(transaction.database_id().await?);
        transaction.commit().await?;
        self.result.get_or_init(|| result);
        Ok(())
    }

    /// Answers the lookup in a store that has no function for that.
    async fn search<S: Transaction>(
        &self,
        guard: &Guard,
        transaction: &mut S,
        keys: Vec<String>,
    ) -> Result<LookupResult, GuardError<S::Error>> {
        // Raising the high-water marks waits for an earlier holder's open write, and rejects its later ones. Optimistic
        // holders do not exclude each other, so that takes an exclusive scope.
        let claims = self.grant.claims();
        transaction.observe(claims).await?;
        transaction.require_durable_commit().await?;
        let mut result = LookupResult {
            fenced: claims.scopes.iter().any(|it| it.m == Mode::Exclusive),
            ..LookupResult::default()
        };

        for key in keys {
            let id = RecordId {
                realm: guard.realm().clone(),
                principal: claims.principal.clone(),
                key: key.as_str().into(),
            };
            if let Some(record) = transaction.record(&id).await? {
                result.records.insert(key, self.describe(guard, &record));
            }
        }
        Ok(result)
    }

    fn describe(&self, guard: &Guard, record: &Record) -> LookupRecord {
        let now_unix_ms = guard.now_unix_ms();
        let stored =
            if let StoredResponse::Kept(response) = &record.response { Some(response) } else { None };

        let is_covered = self.grant.claims().scopes.iter().any(|it| it.s.covers(&record.request.resource));
        let is_retained = record
            .ended_unix_ms
            .is_some_and(|at| now_unix_ms < at.saturating_add(guard.retention().retention_ms));
        let shown = stored.filter(|_| self.lookup.responses && is_covered && is_retained);

        LookupRecord {
            state: record.state_at(now_unix_ms),
            status: stored.map(|response| response.status),
            body: shown.map(|response| BASE64_STANDARD.encode(&response.body)),
            headers: shown.map(|response| response.headers.clone()),
        }
    }
}
