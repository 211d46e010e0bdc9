//! Writes to tables that `ringfence.protect` has given triggers. The rules are in `sql/`.
use crate::{
    effects::receipt::Written,
    headers::VERSION_HEADER,
    idempotency::{attempt::Attempt, response::WriteResponse},
    precondition::etag::Version,
};
use ringfence_protocol::{
    CHANGED_HEADER, CREATED_HEADER, ErrorCode, Problem, READ_POSITION_HEADER, RESOURCE_HEADER,
};

/// The part of a write that the store has taken over.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    /// Identifies the write in later calls to PostgreSQL. Other stores have none.
    pub(crate) handle: Option<String>,
    /// Whether it will check the changed rows.
    pub(crate) is_tracked: bool,
    /// Whether it has compared the resource's version.
    pub(crate) is_compared: bool,
    pub(crate) version: Option<Version>,
    /// The response's `Ringfence-Read-Position`.
    pub(crate) position: Option<String>,
}

impl Protection {
    /// Fails if the service relies on a check that the store does not make.
    pub(crate) fn require(&self, attempt: &Attempt) -> Result<(), Problem> {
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

/// The result of checking the rows that a write has changed.
#[derive(Debug, Default)]
pub struct CheckedRows {
    pub(crate) version: Option<Version>,
    /// The resource that the write has created, if the version is that one's.
    pub(crate) created: Option<String>,
    pub(crate) written: Option<Written>,
    /// The response's `Ringfence-Changed`.
    pub(crate) changed: Option<String>,
    /// The response's `Ringfence-Created`.
    pub(crate) created_resources: Option<String>,
}

/// Removes the headers that the check of a write's rows determines, and adds those that are known before it.
pub(crate) fn prepare_for_check(
    mut response: WriteResponse,
    attempt: &Attempt,
    position: Option<&str>,
) -> WriteResponse {
    remove_headers(&mut response, &[CHANGED_HEADER, CREATED_HEADER]);
    if !attempt.is_protected {
        return response;
    }

    remove_headers(&mut response, &["etag", VERSION_HEADER]);
    if let Some(position) = position {
        response = response.with_header(READ_POSITION_HEADER, position);
    }
    response
        .with_header("cache-control", "no-transform")
        .with_header(RESOURCE_HEADER, attempt.command.request().resource.as_str())
}

impl CheckedRows {
    /// Completes a response from [`prepare_for_check`], as `ringfence.finish_write` does with the stored one.
    pub(crate) fn add_to(&self, mut response: WriteResponse) -> WriteResponse {
        if let Some(changed) = &self.changed {
            response = response.with_header(CHANGED_HEADER, changed);
        }
        if let Some(created) = &self.created_resources {
            response = response.with_header(CREATED_HEADER, created);
        }
        if let Some(created) = &self.created {
            remove_headers(&mut response, &[RESOURCE_HEADER]);
            response = response.with_header(RESOURCE_HEADER, created);
        }
        if let Some(version) = self.version {
            response = response
                .with_header("etag", version.etag())
                .with_header(VERSION_HEADER, version.get().to_string());
        }
        response
    }
}

fn remove_headers(response: &mut WriteResponse, names: &[&str]) {
    response.headers.retain(|(name, _)| !names.iter().any(|removed| name.eq_ignore_ascii_case(removed)));
}
