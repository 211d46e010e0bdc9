//! Reads and writes on behalf of an authenticated request.
//!
//! A write is validated and proposed with the caller's identity, then authorized when it is applied. A read
//! is linearizable unless it sets `consistency=stale`, and is authorized against the same state that it
//! reads.
use super::query::Parameters;
use crate::{
    clock,
    http::{
        app::{App, ClusterIncarnation},
        handlers::metrics,
        middleware::{RequestMetadata, auth::Authentication, session},
        response::{ApiError, explained},
        routes::Route,
        signing::Issuer,
    },
    raft::{ChangeProgress, MemberChange},
};
use axum::{
    extract::FromRequestParts,
    http::{Method, Uri, request::Parts},
};
use futures_util::future::Either;
use ringfence_core::{
    Actor, ClientRequest, Now, OperationRefusal, Refusal, Reply, RequestKey, RequestKind, SessionHash, State,
    Subject,
};
use ringfence_protocol::{
    ErrorCode, RunId, Tenant, Timestamp,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};
use std::{sync::Arc, time::Duration};
use tokio::task::spawn_blocking;

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Includes all writes acknowledged before the request arrived.
    Linearizable,
    /// Uses the node's local state, which may lag.
    Stale,
}

/// One authenticated request.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) app: Arc<App>,
    authentication: Authentication,
    entry: Arc<RequestMetadata>,
    route: &'static Route,
    method: Method,
    uri: Uri,
    key: Option<IdempotencyKey>,
    prefers_async: bool,
    /// Whether the client will poll a queued request in a batch.
    pub(crate) polls_in_batches: bool,
    /// Whether the client accepts the grant of an uncollected lease, and will renew that in time.
    pub(crate) takes_early_grant: bool,
    prefers_compact: bool,
    /// Whether the caller is a gateway that reports the positions of reads.
    pub(crate) reports_positions: bool,
    /// Whether a lease in the response gets a signed grant.
    pub(crate) wants_grant: bool,
}

/// The outcome of a write.
#[derive(Debug)]
pub(crate) struct WriteOutcome {
    pub(crate) reply: Reply,
    /// Log index at which the request was applied.
    pub(crate) index: u64,
    /// Whether this replays an earlier request with the same idempotency key. `None` if no key was sent.
    pub(crate) replayed: Option<bool>,
}

impl FromRequestParts<Arc<App>> for Call {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, ApiError> {
        let entry = Arc::clone(RequestMetadata::of(parts)?);
        let unjudged = || {
            ApiError::internal("the handler requires a credential but its route is public", parts.uri.path())
        };
        let (route, authentication) = *entry.admitted.get().ok_or_else(unjudged)?;
        let key = if route.keyed { key(parts)? } else { None };
        Ok(Self {
            app: Arc::clone(app),
            authentication,
            entry,
            route,
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            key,
            prefers_async: prefers(parts, "respond-async"),
            polls_in_batches: prefers(parts, ringfence_protocol::api::BATCH_POLL),
            takes_early_grant: prefers(parts, ringfence_protocol::api::EARLY_GRANT),
            prefers_compact: prefers(parts, "compact-grant"),
            reports_positions: prefers(parts, ringfence_protocol::gateway::REPORTS_POSITIONS),
            wants_grant: true,
        })
    }
}

fn prefers(parts: &Parts, name: &str) -> bool {
    let values = parts.headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let mut preferences = values.flat_map(|value| value.split([',', ';']));
    preferences.any(|preference| preference.trim().eq_ignore_ascii_case(name))
}

/// Parses the optional `Idempotency-Key` header. Multiple headers are rejected as ambiguous.
fn key(parts: &Parts) -> Result<Option<IdempotencyKey>, ApiError> {
    let invalid = |detail: String| ApiError::new(ErrorCode::IdempotencyKeyInvalid, detail);
    let mut values = parts.headers.get_all(IDEMPOTENCY_KEY_HEADER).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(invalid("the request has multiple Idempotency-Key headers; send only one".to_owned()));
    }
    IdempotencyKey::from_header(value.as_bytes()).map(Some).map_err(|error| invalid(error.to_string()))
}

impl Call {
    /// Returns the wall-clock time at which the request arrived.
    pub(crate) fn received(&self) -> Timestamp {
        self.entry.received
    }

    /// Returns the signer for the grants in the response.
    pub(crate) fn issuer(&self) -> Issuer {
        Issuer {
            app: Arc::clone(&self.app),
            cluster: self.cluster_incarnation(),
            entry: Arc::clone(&self.entry),
            compact: self.prefers_compact,
        }
    }

    /// Returns the authenticated actor.
    pub(crate) const fn actor(&self) -> Actor {
        self.authentication.actor
    }

    /// Returns the session or sign-in code, if the credential is one.
    pub(crate) const fn session(&self) -> Option<SessionHash> {
        self.authentication.session
    }

    /// Returns the cluster ID and incarnation that authenticated the request.
    pub(crate) const fn cluster_incarnation(&self) -> ClusterIncarnation {
        self.authentication.cluster
    }

    /// Returns whether the client sent `Prefer: respond-async` (RFC 7240 §4.1).
    pub(crate) const fn prefers_async(&self) -> bool {
        self.prefers_async
    }

    /// Records the request as waiting, which releases its permit and extends its deadline by `limit`.
    pub(crate) fn start_waiting(&self, limit: Duration) {
        self.entry.progress.start_waiting(limit);
    }

    /// Returns the query parameters, whose names have already been validated for the route.
    pub(crate) fn parameters(&self) -> Result<Parameters, ApiError> {
        Parameters::parse(self.uri.query())
    }

    /// Returns the named run, defaulting to the caller's own.
    pub(crate) const fn effective_run(&self, named: Option<RunId>) -> Option<RunId> {
        match (named, self.authentication.actor) {
            (None, Actor::Run(run)) => Some(run),
            (named, Actor::Run(_) | Actor::Token(_) | Actor::Operator) => named,
        }
    }

    /// Changes the membership or leader. The change may take effect even if the future is dropped.
    pub(crate) async fn change_members(&self, change: MemberChange) -> Result<ChangeProgress, ApiError> {
        self.entry.progress.note_proposed();
        Ok(self.app.consensus.change_members(change).await?)
    }

    /// Returns the `Idempotency-Key`, or an error if it is missing.
    pub(crate) fn require_key(&self) -> Result<&IdempotencyKey, ApiError> {
        self.key.as_ref().ok_or_else(|| ApiError::refused(OperationRefusal::KeyMissing.into()))
    }

    /// Returns the caller's tenant. The tenant never changes, so a stale read suffices unless the local state
    /// lacks the credential.
    pub(crate) async fn tenant(&self) -> Result<Tenant, ApiError> {
        let tenant = |_: &State, subject: &Subject, _: Now| Ok(subject.tenant.clone());
        let found = match self.read(Consistency::Stale, tenant).await {
            Ok(found) => found,
            Err(_) => self.read(Consistency::Linearizable, tenant).await?,
        };
        found.0.ok_or_else(|| {
            ApiError::new(
                ErrorCode::Forbidden,
                "the operator token has no tenant; use a role token or run credential",
            )
        })
    }

    /// Waits for the feature level that the request needs. Older members could not decode its log entry.
    async fn wait_for_level(&self, operation: &RequestKind) -> Result<(), ApiError> {
        if self.app.consensus.reaches_level(operation.level()).await {
            return Ok(());
        }
        let detail = format!(
            "this request needs feature level {}; upgrade all members and remove `cluster.max_feature_level` from their configuration",
            operation.level()
        );
        Err(ApiError::new(ErrorCode::InvalidTransition, detail))
    }

    /// Proposes a request to the log and waits for its outcome.
    ///
    /// The request may take effect even if the future is dropped.
    pub(crate) fn write(
        &self,
        operation: RequestKind,
    ) -> impl Future<Output = Result<WriteOutcome, ApiError>> {
        self.write_as(self.actor(), operation)
    }

    /// Like [`Self::write`], for an actor that the caller may act as.
    pub(crate) fn write_as(
        &self,
        actor: Actor,
        operation: RequestKind,
    ) -> impl Future<Output = Result<WriteOutcome, ApiError>> {
        self.propose(actor, self.key.as_ref(), operation)
    }

    /// Like [`Self::write`], for a further write of a request whose idempotency key belongs to another.
    pub(crate) fn write_without_key(
        &self,
        operation: RequestKind,
    ) -> impl Future<Output = Result<WriteOutcome, ApiError>> {
        self.propose(self.actor(), None, operation)
    }

    async fn propose(
        &self,
        actor: Actor,
        key: Option<&IdempotencyKey>,
        operation: RequestKind,
    ) -> Result<WriteOutcome, ApiError> {
        operation.check().map_err(ApiError::refused)?;
        self.wait_for_level(&operation).await?;
        let key = key.map(|key| RequestKey {
            key: key.as_str().to_owned(),
            fingerprint: operation.fingerprint(
                self.method.as_str(),
                self.uri.path(),
                self.effective_run(None),
            ),
        });
        let is_keyed = key.is_some();
        let request_id = (!is_renewal(&operation)).then(|| self.entry.id.clone());
        let request = ClientRequest { actor, key, operation, request_id, lookup: None };
        self.entry.progress.note_proposed();
        let (reply, index) = self.app.consensus.propose(request).await?;
        let done = reply.map_err(|refusal| self.refused(refusal).at(index))?;
        if matches!(&done.reply, Reply::Lease(granted) if !granted.required_approvals.is_empty()) {
            // The grant's approval rules are read from the local state, which must not be older than the lease.
            self.app.consensus.wait_applied(index).await.map_err(|_| crate::raft::Unavailable::Uncertain)?;
        }
        if done.replayed {
            metrics::replay(self.route.path);
        }
        Ok(WriteOutcome { reply: done.reply, index, replayed: is_keyed.then_some(done.replayed) })
    }

    /// Converts a rejection, and adds to its sentence what only the state knows.
    pub(crate) fn refused(&self, refusal: Refusal) -> ApiError {
        self.app.consensus.read(|state, _| explained(state, refusal)).into()
    }

    /// Reads the state as the caller. Returns the value and the state's log index.
    pub(crate) async fn read<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&State, &Subject, Now) -> Result<T, Refusal>,
    ) -> Result<(T, u64), ApiError> {
        let confirmed_ms = match consistency {
            Consistency::Linearizable => Some(self.app.read_barrier().await?.log_ms),
            Consistency::Stale => None,
        };
        let wall = clock::wall();
        self.app.consensus.read(|state, index| {
            if let Some(hash) = &self.authentication.session {
                state.session(hash, wall).map_err(|refusal| session::ended(&refusal))?;
            }
            let log_ms = confirmed_ms.unwrap_or(0).max(state.log_ms());
            let read = state
                .subject(&self.authentication.actor)
                .and_then(|subject| read(state, &subject, Now { log_ms, wall }));
            read.map(|value| (value, index)).map_err(|refusal| ApiError::refused(refusal).at(index))
        })
    }

    /// Whether the caller is the run that has started an operation without the gateway.
    pub(crate) fn is_executor_of(&self, operation: &ringfence_protocol::api::Operation) -> bool {
        operation.kind() != ringfence_protocol::gateway::OperationKind::Gateway
            && operation
                .executor
                .is_some_and(|executor| self.authentication.actor == Actor::Run(executor.run))
    }

    /// Like [`Self::read`], for a read whose work grows with the state. It runs on the blocking pool, on a copy-on-write
    /// clone, so that it delays neither log entries nor Raft heartbeats.
    pub(crate) async fn read_offloaded<T: Send + 'static>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&State, &Subject, Now) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<(T, u64), ApiError> {
        self.read_offloaded_unless(consistency, |_, _| false, read).await
    }

    /// Like [`Self::read_offloaded`], but reads inline if `is_short`. The clone and the other thread would then cost more
    /// than the rest of the request.
    pub(crate) async fn read_offloaded_unless<T: Send + 'static>(
        &self,
        consistency: Consistency,
        is_short: impl FnOnce(&State, &Subject) -> bool,
        read: impl FnOnce(&State, &Subject, Now) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<(T, u64), ApiError> {
        let started = self.read(consistency, |state, subject, now| {
            if is_short(state, subject) {
                return read(state, subject, now).map(Either::Left);
            }
            let (state, subject) = (state.clone(), subject.clone());
            Ok(Either::Right(spawn_blocking(move || read(&state, &subject, now))))
        });
        let (offloaded, index) = match started.await? {
            (Either::Left(value), index) => return Ok((value, index)),
            (Either::Right(offloaded), index) => (offloaded, index),
        };

        let read = offloaded.await.map_err(|error| ApiError::internal("failed to read the state", error))?;
        read.map(|value| (value, index)).map_err(|refusal| ApiError::refused(refusal).at(index))
    }
}

/// Returns whether the request is a renewal. Renewals are so frequent that their request IDs are omitted to
/// save log space.
const fn is_renewal(operation: &RequestKind) -> bool {
    matches!(
        operation,
        RequestKind::Renew { .. } | RequestKind::RenewMany { .. } | RequestKind::Heartbeat { .. }
    )
}
