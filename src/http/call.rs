//! One authenticated request on its way: to the log as a write, or to the state as a read.
//!
//! A write is a checked operation with the credential it came with; what it may do is decided when it is applied. A
//! read is linearizable unless it asks for `consistency=stale`, and its credential is judged on the very state that it
//! is answered from.
use super::{
    answer::Failure,
    app::{App, Life},
    auth::Session,
    edge::Entry,
    grant::Issuer,
    metrics,
    query::Parameters,
    routes::Route,
};
use crate::{
    clock,
    raft::{Changed, MemberChange},
};
use axum::{
    extract::FromRequestParts,
    http::{Method, request::Parts},
};
use ringfence_core::{
    Actor, ClientRequest, IntentRefusal, Now, Operation, Refusal, Reply, RequestKey, State, Subject,
};
use ringfence_protocol::{
    ErrorCode, RunId, Tenant, Timestamp,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};

use std::{sync::Arc, time::Duration};

/// How new the state has to be that a read is answered from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Consistency {
    /// At least as new as everything that was acknowledged before the request arrived.
    Linearizable,
    /// This node's own, whatever it has.
    Stale,
}

/// One authenticated request.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) app: Arc<App>,
    session: Session,
    entry: Arc<Entry>,
    route: &'static Route,
    method: Method,
    path: String,
    query: Option<String>,
    key: Option<IdempotencyKey>,
    prefers_async: bool,
    prefers_compact: bool,
}

/// What came of a write.
#[derive(Debug)]
pub(super) struct Written {
    pub(super) reply: Reply,
    /// The log index at which it was applied.
    pub(super) index: u64,
    /// Whether an earlier request with the same key did it; `None` where no key was sent.
    pub(super) replayed: Option<bool>,
}

impl FromRequestParts<Arc<App>> for Call {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &Arc<App>) -> Result<Self, Failure> {
        let entry = Arc::clone(Entry::of(parts)?);
        let unjudged = || {
            Failure::internal("a handler wants a credential where its route asks for none", parts.uri.path())
        };
        let (route, session) = *entry.admitted.get().ok_or_else(unjudged)?;
        let key = if route.keyed { key(parts)? } else { None };
        Ok(Self {
            app: Arc::clone(app),
            session,
            entry,
            route,
            method: parts.method.clone(),
            path: parts.uri.path().to_owned(),
            query: parts.uri.query().map(str::to_owned),
            key,
            prefers_async: prefers(parts, "respond-async"),
            prefers_compact: prefers(parts, "compact-grant"),
        })
    }
}

fn prefers(parts: &Parts, name: &str) -> bool {
    let values = parts.headers.get_all("prefer").iter().filter_map(|value| value.to_str().ok());
    let mut preferences = values.flat_map(|value| value.split([',', ';']));
    preferences.any(|preference| preference.trim().eq_ignore_ascii_case(name))
}

/// The `Idempotency-Key`, if there is one. Two of them are refused: nobody can say which one is meant.
fn key(parts: &Parts) -> Result<Option<IdempotencyKey>, Failure> {
    let invalid = |detail: String| Failure::new(ErrorCode::IdempotencyKeyInvalid, detail);
    let mut values = parts.headers.get_all(IDEMPOTENCY_KEY_HEADER).iter();
    let Some(value) = values.next() else {
        return Ok(None);
    };
    if values.next().is_some() {
        return Err(invalid("send one Idempotency-Key".to_owned()));
    }
    IdempotencyKey::from_header(value.as_bytes()).map(Some).map_err(|error| invalid(error.to_string()))
}

impl Call {
    /// When it arrived, by the wall clock.
    pub(super) fn received(&self) -> Timestamp {
        self.entry.received
    }

    /// Returns the signer for the grants in the response.
    pub(super) fn issuer(&self) -> Issuer {
        Issuer {
            app: Arc::clone(&self.app),
            life: self.life(),
            entry: Arc::clone(&self.entry),
            compact: self.prefers_compact,
        }
    }

    /// Whose credential it came with.
    pub(super) const fn actor(&self) -> Actor {
        self.session.actor
    }

    /// The life of the cluster that its credential is of.
    pub(super) const fn life(&self) -> Life {
        self.session.life
    }

    /// Whether the caller asks for an answer at once (RFC 7240 §4.1).
    pub(super) const fn prefers_async(&self) -> bool {
        self.prefers_async
    }

    /// From here on it waits for somebody else, at most so long.
    pub(super) fn waits(&self, limit: Duration) {
        self.entry.progress.waits(limit);
    }

    /// Its query parameters; only those that the route knows.
    pub(super) fn parameters(&self) -> Result<Parameters, Failure> {
        Parameters::parse(self.query.as_deref())
    }

    /// The run that an operation is for where the body names none: the caller's own.
    pub(super) const fn effective_run(&self, named: Option<RunId>) -> Option<RunId> {
        match (named, self.session.actor) {
            (None, Actor::Run(run)) => Some(run),
            (named, Actor::Run(_) | Actor::Token(_) | Actor::Operator) => named,
        }
    }

    /// Changes the cluster's members or who leads it. From here on it may take effect, even if nobody waits any more.
    pub(super) async fn change_members(&self, change: MemberChange) -> Result<Changed, Failure> {
        self.entry.progress.proposed();
        Ok(self.app.consensus.change_members(change).await?)
    }

    /// Refuses a request without an `Idempotency-Key`.
    pub(super) fn need_key(&self) -> Result<&IdempotencyKey, Failure> {
        self.key.as_ref().ok_or_else(|| Failure::refused(IntentRefusal::KeyMissing.into()))
    }

    /// The caller's tenant, which never changes; this node's state may not have the credential yet.
    pub(super) async fn tenant(&self) -> Result<Tenant, Failure> {
        let tenant = |_: &State, subject: &Subject, _: Now| Ok(subject.tenant.clone());
        let found = match self.read(Consistency::Stale, tenant).await {
            Ok(found) => found,
            Err(_) => self.read(Consistency::Linearizable, tenant).await?,
        };
        found.0.ok_or_else(|| Failure::new(ErrorCode::Forbidden, "the operator belongs to no tenant"))
    }

    /// Waits until all members know what is asked for: an older one could not even read it in the log.
    async fn wait_for_level(&self, operation: &Operation) -> Result<(), Failure> {
        if self.app.consensus.reaches_level(operation.level()).await {
            return Ok(());
        }
        let detail = format!(
            "this request needs feature level {}; upgrade all members and remove `cluster.max_feature_level` from their configuration",
            operation.level()
        );
        Err(Failure::new(ErrorCode::InvalidTransition, detail))
    }

    /// Puts an operation into the log and waits for what it gave.
    ///
    /// From here on the request may take effect, even if nobody waits any more.
    pub(super) async fn write(&self, operation: Operation) -> Result<Written, Failure> {
        operation.check().map_err(Failure::refused)?;
        self.wait_for_level(&operation).await?;
        let key = self.key.as_ref().map(|key| RequestKey {
            key: key.as_str().to_owned(),
            fingerprint: operation.fingerprint(self.method.as_str(), &self.path, self.effective_run(None)),
        });
        let is_keyed = key.is_some();
        let request_id = (!only_keeps_up(&operation)).then(|| self.entry.id.clone());
        let request = ClientRequest { actor: self.session.actor, key, operation, request_id };
        self.entry.progress.proposed();
        let (reply, index) = self.app.consensus.propose(request).await?;
        let done = reply.map_err(|refusal| Failure::refused(refusal).at(index))?;
        if matches!(&done.reply, Reply::Intent(reply) if matches!(**reply, ringfence_core::IntentReply::Lease(..)))
        {
            // The grant's approval rules are read from the local state, which must not be older than the lease.
            self.app.consensus.wait_applied(index).await.map_err(|_| crate::raft::Unavailable::Uncertain)?;
        }
        if done.replayed {
            metrics::replay(self.route.path);
        }
        Ok(Written { reply: done.reply, index, replayed: is_keyed.then_some(done.replayed) })
    }

    /// Reads the state with the caller's credential; gives back the index of the state too.
    pub(super) async fn read<T>(
        &self,
        consistency: Consistency,
        read: impl FnOnce(&State, &Subject, Now) -> Result<T, Refusal>,
    ) -> Result<(T, u64), Failure> {
        let confirmed_ms = match consistency {
            Consistency::Linearizable => Some(self.app.confirm().await?.log_ms),
            Consistency::Stale => None,
        };
        let wall = clock::wall();
        self.app.consensus.read(|state, index| {
            let log_ms = confirmed_ms.unwrap_or(0).max(state.log_ms());
            let read = state
                .subject(&self.session.actor)
                .and_then(|subject| read(state, &subject, Now { log_ms, wall }));
            read.map(|value| (value, index)).map_err(|refusal| Failure::refused(refusal).at(index))
        })
    }
}

/// There are so many of these that what each takes in the log counts.
const fn only_keeps_up(operation: &Operation) -> bool {
    matches!(operation, Operation::Renew { .. } | Operation::RenewMany { .. } | Operation::Heartbeat { .. })
}
