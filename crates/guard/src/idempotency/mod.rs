//! Operation records: the request, holder and outcome stored for each idempotency key.
//!
//! Keys are scoped to a principal. The same key from another principal identifies a separate operation, so
//! keys neither leak nor collide between principals.
pub(crate) mod attempt;
pub(crate) mod command;
pub(crate) mod credentials;
pub(crate) mod extent;
pub(crate) mod forms;
pub mod key;
pub(crate) mod preview;
pub mod response;
pub(crate) mod route;
pub(crate) mod upgrade;

use crate::{
    precondition::{etag::Version, newest_of},
    realm::Realm,
};
use attempt::Attempt;
use command::Request;
use response::{Done, Outcome, WriteResponse};
use ringfence_protocol::{
    Fence, Fingerprint, LeaseId, OperationId, OperationState, Principal, ResourceId, RunId,
};
use sha2::{Digest, Sha256};

/// The primary key of an operation record.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// The cluster and tenant.
    pub realm: Realm,
    /// The principal that owns the key. An agent that restarts as a new run therefore finds the same record.
    pub principal: Principal,
    /// The idempotency key.
    pub key: Box<str>,
}

/// The current or most recent executor of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holder {
    /// The run.
    pub run: RunId,
    /// The run's lease.
    pub lease: LeaseId,
    /// The lease's fence.
    pub fence: Fence,
}

/// The stored response of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoredResponse {
    /// No response exists yet.
    Nothing,
    /// The response is available for replay.
    Kept(WriteResponse),
    /// The response was not stored, because it exceeded the size limit or was confidential.
    TooLarge,
    /// The response was evicted after the retention period.
    Retired,
}

/// A stored operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The primary key.
    pub id: RecordId,
    /// The command's fingerprint.
    pub fingerprint: Fingerprint,
    /// The resource and action.
    pub request: Request,
    /// The external ID used for deduplication, if any.
    pub business_key: Option<Box<str>>,
    /// The stored state.
    pub state: OperationState,
    /// Whether the operation executed or reused the result of another with the same business key.
    pub outcome: Outcome,
    /// The current or most recent executor.
    pub holder: Holder,
    /// The number of claims. Only the latest claim can settle the operation.
    pub begun: u32,
    /// The deadline of an external effect, in Unix milliseconds. After it, the outcome is unknown until
    /// settled or resolved.
    pub deadline_unix_ms: Option<u64>,
    /// The ID of the operation whose approval was used.
    pub approval: Option<OperationId>,
    /// The provider's ID for the operation, or the evidence from a manual resolution.
    pub reference: Option<Box<str>>,
    /// The resulting version, if the response had an `ETag`.
    pub made: Option<Version>,
    /// The names of the changed fields, as declared by the service, for stale-version errors. Values are
    /// never stored here.
    pub changed_fields: Vec<String>,
    /// The stored response.
    pub response: StoredResponse,
    /// The headers of a response that is not stored. PostgreSQL keeps those about the write's changes, and no store returns any.
    pub unstored_headers: Vec<(String, String)>,
    /// The completion time, in Unix milliseconds.
    pub ended_unix_ms: Option<u64>,
}

impl RecordId {
    pub(crate) fn of(attempt: &Attempt) -> Self {
        let claims = attempt.grant.claims();
        Self {
            realm: Realm { cluster: claims.iss, tenant: claims.tenant.clone() },
            principal: claims.principal.clone(),
            key: attempt.key.as_str().into(),
        }
    }
}

impl Record {
    /// Creates the record for an operation started by `attempt`.
    pub(crate) fn begun_by(attempt: &Attempt, deadline_unix_ms: Option<u64>) -> Self {
        let claims = attempt.grant.claims();
        Self {
            id: RecordId::of(attempt),
            fingerprint: attempt.fingerprint,
            request: attempt.command.request().clone(),
            business_key: attempt.command.business_key().map(Into::into),
            state: OperationState::Running,
            outcome: Outcome::Created,
            holder: Holder { run: claims.sub, lease: claims.lease, fence: claims.fence },
            begun: 1,
            deadline_unix_ms,
            approval: None,
            reference: None,
            made: None,
            changed_fields: Vec::new(),
            response: StoredResponse::Nothing,
            unstored_headers: Vec::new(),
            ended_unix_ms: None,
        }
    }

    /// Returns the idempotency key that an external effect has sent to its provider.
    #[must_use]
    pub fn stable_key(&self) -> String {
        stable_key(&self.id)
    }

    /// Returns the effective state. An external effect still running at its deadline is `unknown`.
    #[must_use]
    pub fn state_at(&self, now_unix_ms: u64) -> OperationState {
        let late = self.deadline_unix_ms.is_some_and(|deadline| now_unix_ms >= deadline);
        if self.state == OperationState::Running && late { OperationState::Unknown } else { self.state }
    }

    /// Returns the milliseconds until the deadline, or `None` if there is none or it has passed.
    pub(crate) fn left_ms(&self, now_unix_ms: u64) -> Option<u64> {
        self.deadline_unix_ms?.checked_sub(now_unix_ms).filter(|left| *left > 0)
    }

    /// Returns whether the operation may still change the resource.
    #[must_use]
    pub const fn is_unresolved(&self) -> bool {
        !self.state.is_terminal()
    }

    /// Copies the result into a record for an attempt with the same business key and a different idempotency
    /// key.
    pub(crate) fn reused_by(&self, attempt: &Attempt, now_unix_ms: u64) -> Self {
        Self {
            state: self.state,
            outcome: Outcome::Reused,
            reference: self.reference.clone(),
            response: self.response.clone(),
            ended_unix_ms: Some(now_unix_ms),
            ..Self::begun_by(attempt, None)
        }
    }

    /// Returns whether this operation owns its business key. Reused and failed operations do not.
    #[must_use]
    pub fn holds_business_key(&self) -> bool {
        self.outcome == Outcome::Created && self.state != OperationState::Failed
    }

    /// Completes the record, storing the response unless it is confidential or its body exceeds `limit` bytes.
    pub(crate) fn ended(
        &mut self,
        state: OperationState,
        response: &WriteResponse,
        limit: usize,
        ignores_no_store: bool,
        now_unix_ms: u64,
    ) {
        let kept = response.to_stored();
        self.state = state;
        self.made =
            response.header("etag").filter(|_| state == OperationState::Succeeded).and_then(newest_of);
        self.ended_unix_ms = Some(now_unix_ms);
        self.response = if kept.body.len() > limit || kept.is_confidential(ignores_no_store) {
            self.unstored_headers = kept.headers;
            StoredResponse::TooLarge
        } else {
            StoredResponse::Kept(kept)
        };
    }

    /// Returns whether this claim still owns the stored record `kept`.
    ///
    /// A transactional write has no stored record yet. An external effect has one unless its key was
    /// released. The claim count then restarts, so the deadline is also compared.
    pub(crate) fn is_current(&self, kept: Option<&Self>) -> bool {
        let turn = |record: &Self| (record.begun, record.deadline_unix_ms);
        kept.map_or(self.deadline_unix_ms.is_none(), |kept| turn(kept) == turn(self) && kept.is_unresolved())
    }

    pub(crate) fn replayed(&self, response: &WriteResponse, outcome: Outcome) -> Done {
        Done { outcome, state: self.state, response: response.clone() }
    }

    /// Returns whether the operation targets this resource.
    pub(crate) fn concerns(&self, realm: &Realm, resource: &ResourceId) -> bool {
        self.id.realm == *realm && self.request.resource == *resource
    }
}

/// Hashes the cluster, tenant, principal and key. Length prefixes keep the parts unambiguous.
pub(crate) fn stable_key(id: &RecordId) -> String {
    let RecordId { realm, principal, key } = id;
    let mut hash = Sha256::new_with_prefix(b"ringfence/stable-key/1\n");
    for part in [&*realm.cluster.to_string(), realm.tenant.as_str(), principal.as_str(), key] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex::encode(&hash.finalize()[..16])
}
