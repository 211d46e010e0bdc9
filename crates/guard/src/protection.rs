//! Writes to tables that `ringfence.protect` has given triggers. The rules are in `sql/`.
use crate::{
    Attempt, Version, WriteResponse, effects::receipt::Written, idempotency::response::VERSION_HEADER,
};
use ringfence_protocol::{CHANGED_HEADER, ErrorCode, Problem};

/// The part of a protected write that the store has taken over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    /// Whether it will check the changed rows.
    pub(crate) is_tracked: bool,
    /// Whether it has compared the resource's version.
    pub(crate) is_compared: bool,
    /// Whether it will summarize the write if that needs approval.
    pub(crate) has_summary: bool,
    pub(crate) version: Option<Version>,
    /// The response's `Ringfence-Read-Position`.
    pub(crate) position: Option<String>,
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

impl Protection {
    /// Fails if the service relies on a check that the store does not make.
    pub(crate) fn require(&self, attempt: &Attempt) -> Result<(), Problem> {
        #[cfg(any(feature = "postgres", feature = "sqlx"))]
        if attempt.positions.is_some() && self.is_tracked && self.position.is_none() {
            return Err(Problem::new(
                ErrorCode::Internal,
                "the `ringfence` schema is too old for read positions; migrate it",
            ));
        }

        if attempt.has_summary && !self.has_summary {
            return Err(Problem::new(
                ErrorCode::Internal,
                "the `ringfence` schema is too old for summaries; migrate it",
            ));
        }

        // A create route has no version to compare.
        if !attempt.is_protected || self.is_compared || (self.is_tracked && attempt.expected.is_none()) {
            return Ok(());
        }
        let detail = format!(
            "no protected table has the resource {}; call `ringfence.protect` in PostgreSQL with a template that matches it",
            attempt.command.request().resource
        );
        Err(Problem::new(ErrorCode::Internal, detail))
    }
}

/// The version that a write to protected tables returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FinalVersion {
    pub(crate) version: Option<Version>,
    /// Whether the write gave its own resource that version.
    pub(crate) is_own_change: bool,
}

/// The result of checking the rows that a write has changed.
#[derive(Debug, Default)]
pub struct CheckedRows {
    pub(crate) version: FinalVersion,
    /// The resource that the write has created, if the version is that one's.
    pub(crate) created: Option<String>,
    pub(crate) written: Option<Written>,
    /// The response's `Ringfence-Changed`.
    pub(crate) changed: Option<String>,
}

/// Gives a response the list of its write's changes, in place of one from a nested write.
pub(crate) fn with_changed(mut response: WriteResponse, changed: Option<String>) -> WriteResponse {
    response.headers.retain(|(name, _)| !name.eq_ignore_ascii_case(CHANGED_HEADER));
    match changed {
        Some(changed) => response.with_header(CHANGED_HEADER, changed),
        None => response,
    }
}

impl FinalVersion {
    pub(crate) fn apply_to(self, mut response: WriteResponse) -> WriteResponse {
        let is_version =
            |name: &str| ["etag", VERSION_HEADER].iter().any(|own| name.eq_ignore_ascii_case(own));
        response.headers.retain(|(name, _)| !is_version(name));
        match self.version {
            Some(version) => response.at(version),
            None => response,
        }
    }
}
