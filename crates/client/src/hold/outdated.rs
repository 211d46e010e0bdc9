//! A guard's rejection of a grant from before a change of policy or a failover.
//!
//! Nothing was written, and the lease's next renewal would bring a valid grant. But with a long TTL, that can be minutes
//! away, so the write asks for that renewal and is resent.
use bytes::Bytes;
use http::{Response, StatusCode};
use ringfence_protocol::ErrorCode;
use serde_json::Value;

/// A renewal that is already in progress can bring another outdated grant.
pub(crate) const MAX_GRANT_RENEWALS: usize = 3;

pub(crate) fn wants_newer_grant(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && serde_json::from_slice::<Value>(response.body())
            .is_ok_and(|problem| problem["error"] == ErrorCode::Busy.as_str() && problem["field"] == "grant")
}
