//! An attempt at an operation: a grant, an idempotency key and a command.
use super::command::Command;
use crate::{
    precondition::Expected,
    verify::{VerifiedApproval, VerifiedGrant},
};
use ringfence_protocol::{Fingerprint, Problem, idempotency::IdempotencyKey};
use std::sync::{Arc, OnceLock};

/// One attempt at an operation.
///
/// All attempts at an operation share an idempotency key, but each may use a newer grant.
#[derive(Debug, Clone)]
pub struct Attempt {
    pub(crate) grant: VerifiedGrant,
    pub(crate) key: IdempotencyKey,
    pub(crate) command: Command,
    pub(crate) fingerprint: Fingerprint,
    /// The other fingerprints that the key's record can have. No approval is accepted for them.
    pub(crate) other_fingerprints: Vec<Fingerprint>,
    /// The one among them that only a record from before 0.2.0 may have.
    pub(crate) extracted_fingerprint: Option<Fingerprint>,
    pub(crate) origin: Origin,
    pub(crate) expected: Option<Expected>,
    pub(crate) approval: Option<VerifiedApproval>,
    pub(crate) preview: bool,
    pub(crate) alone: bool,
    pub(crate) is_protected: bool,
    /// Whether its handler is an application's own, which may use a second connection or the session's advisory locks.
    pub(crate) is_watched: bool,
    /// Whether it continues the claim of an effect route, whose handler has passed the checks and has committed.
    pub(crate) is_resumed: bool,
    /// Whether the handler runs before an approval, so that the request for it can have a summary.
    pub(crate) has_summary: bool,
    /// Whether its response may be stored despite `Cache-Control: no-store`.
    pub(crate) stores_response: bool,
    /// The error from online verification or from the route's declarations. It rejects the write, but not a replay.
    pub(crate) doubt: Option<Box<Problem>>,
    pub(crate) trace: Trace,
    /// The digest of the HTTP route, if the layer built the attempt.
    pub(crate) route: Option<String>,
    /// The application's account that sent the request, to which its key then belongs.
    #[cfg(any(feature = "postgres", feature = "sqlx"))]
    pub(crate) account: Option<String>,
    /// The fingerprint of a command that the caller knows to be denied, and that therefore needs no dry run.
    #[cfg(any(feature = "postgres", feature = "sqlx"))]
    pub(crate) denied: Option<String>,
    #[cfg(any(feature = "postgres", feature = "sqlx"))]
    pub(crate) positions: Option<Positions>,
}

impl Attempt {
    /// Creates an attempt on behalf of the grant's holder.
    #[must_use]
    pub fn new(grant: VerifiedGrant, key: IdempotencyKey, command: Command) -> Self {
        let fingerprint = command.fingerprint(&grant.claims().tenant);
        let (expected, approval, trace) = (None, None, Trace::default());
        let (preview, alone, doubt) = (false, false, None);
        Self {
            grant,
            key,
            command,
            fingerprint,
            other_fingerprints: Vec::new(),
            extracted_fingerprint: None,
            origin: Origin::default(),
            expected,
            approval,
            preview,
            alone,
            doubt,
            trace,
            route: None,
            #[cfg(any(feature = "postgres", feature = "sqlx"))]
            account: None,
            #[cfg(any(feature = "postgres", feature = "sqlx"))]
            denied: None,
            #[cfg(any(feature = "postgres", feature = "sqlx"))]
            positions: None,
            is_protected: false,
            is_watched: false,
            is_resumed: false,
            has_summary: false,
            stores_response: false,
        }
    }

    /// Sets the expected version. An approval that binds a version must match it.
    #[must_use]
    pub fn expecting(mut self, expected: Expected) -> Self {
        self.expected = Some(expected);
        self
    }

    /// Attaches an approval.
    #[must_use]
    pub fn approved(mut self, approval: VerifiedApproval) -> Self {
        self.approval = Some(approval);
        self
    }

    /// Makes the attempt a dry run. Everything the service writes in the transaction is rolled back.
    #[must_use]
    pub const fn as_preview(mut self) -> Self {
        self.preview = true;
        self
    }

    /// Blocks other writes to the grant's scopes until this write commits.
    ///
    /// Use this for invariants that span rows, such as "at most two credentials", which concurrent writers
    /// could otherwise violate through write skew. SQLite always serializes writers.
    #[must_use]
    pub const fn alone(mut self) -> Self {
        self.alone = true;
        self
    }

    /// Leaves versions to the database, for a resource in a table on which `ringfence.protect` was called.
    ///
    /// The guard then compares the expected version, and adds the new one to the response. The service's statements need
    /// no version. If no protected table has the resource, or the effect is external, the attempt fails with `internal`.
    #[must_use]
    pub const fn protected(mut self) -> Self {
        self.is_protected = true;
        self
    }

    /// Attaches request metadata for the receipt.
    #[must_use]
    pub fn traced(mut self, trace: Trace) -> Self {
        self.trace = trace;
        self
    }

    /// Returns the client's grant.
    #[must_use]
    pub const fn grant(&self) -> &VerifiedGrant {
        &self.grant
    }

    /// Returns the command.
    #[must_use]
    pub const fn command(&self) -> &Command {
        &self.command
    }

    /// Returns the command's fingerprint, before the guard conceals its credentials or adds its route.
    #[must_use]
    pub const fn fingerprint(&self) -> Fingerprint {
        self.fingerprint
    }

    /// Returns the expected version, if any.
    #[must_use]
    pub const fn expected(&self) -> Option<&Expected> {
        self.expected.as_ref()
    }
}

/// Request metadata for a receipt.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trace {
    /// The request ID.
    pub request_id: Option<String>,
    /// The HTTP method.
    pub method: Option<String>,
    /// The request path.
    pub route: Option<String>,
}

/// The read positions of a write to a service that uses them, and what its route does with them.
#[cfg(any(feature = "postgres", feature = "sqlx"))]
#[derive(Debug, Clone)]
pub(crate) struct Positions {
    /// The request's header, which may be empty.
    pub(crate) header: String,
    pub(crate) is_checked: bool,
    pub(crate) needs_direct_read: bool,
    pub(crate) disregards_independent: bool,
}

/// The facts about an HTTP request from which the other forms of its command follow.
#[derive(Debug, Clone, Default)]
pub(crate) struct Origin {
    /// The method and the fixed part of the path, as in `POST flags/enable`.
    pub(crate) route: Option<String>,
    /// Whether another route has the same resource and action. `None` if the routes are not known.
    pub(crate) is_shared: Option<bool>,
    /// A key in the resource that the route does not accept unless the attempt is protected.
    pub(crate) unusual_key: Option<String>,
    /// The command that `GuardedRouter` took from its extractor before 0.2.0. It can lack an input.
    pub(crate) extracted: Option<Command>,
    /// Receives the approver's form, with which the layer describes its response.
    pub(crate) shown: Option<Arc<OnceLock<Command>>>,
}
