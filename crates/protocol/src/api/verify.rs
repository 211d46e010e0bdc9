//! Request and response bodies for online grant verification.
use crate::{Action, Fence, LeaseId, Mode, ResourceId, RunId};
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// A request to check a write. With `key` and `fingerprint`, approval is enforced too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Verify {
    /// The grant from the `Ringfence-Grant` header.
    pub grant: String,
    /// The resource to write.
    pub resource: ResourceId,
    /// The action to perform.
    pub action: Action,
    /// The idempotency key of the write, without quotes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The fingerprint of the command, as the target computed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<crate::Fingerprint>,
    /// The version in the write's `If-Match`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_version: Option<String>,
    /// The approval statement from `Ringfence-Approval`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statement: Option<String>,
}

impl Verify {
    /// Creates a request that checks only the grant.
    #[must_use]
    pub const fn new(grant: String, resource: ResourceId, action: Action) -> Self {
        Self {
            grant,
            resource,
            action,
            key: None,
            fingerprint: None,
            expected_version: None,
            statement: None,
        }
    }
}

/// The result of a successful check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Verdict {
    /// Always `true`. A rejection is returned as an error response.
    pub allowed: bool,
    /// The run that holds the lease.
    pub run: RunId,
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fencing token.
    pub fence: Fence,
    /// The mode of the entry that covers the resource.
    pub mode: Mode,
    /// Time until the lease expires unless renewed, in milliseconds.
    pub expires_in_ms: u64,
    /// Present if the write needs an approval that this request did not ask the cluster to check.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub approval_required: bool,
}

impl Verdict {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(run: RunId, lease: LeaseId, fence: Fence, mode: Mode, expires_in_ms: u64) -> Self {
        Self { allowed: true, run, lease, fence, mode, expires_in_ms, approval_required: false }
    }
}
