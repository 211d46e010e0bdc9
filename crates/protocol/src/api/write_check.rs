//! The result of the gateway's check for lost updates, as an operation records it.
use crate::{OperationId, Reason, ResourceId, RunId, Scope, Timestamp};
use alloc::{string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// The findings of the check for lost updates about a write that was sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct WriteCheck {
    /// The change that the write replaced, because its upstream only warns.
    pub unseen_change: Option<UnseenChange>,
    /// Whether this is the run's first write of an object after a rejection or `run accept`.
    pub conflict: bool,
    /// The steps of the check that the upstream did not allow.
    pub skipped: Vec<SkippedStep>,
}

/// A step of the check for lost updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SkippedStep {
    /// Reading the object before the write.
    Read,
    /// Making the write conditional on that version.
    Pin,
}

/// The origin of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ChangeOrigin {
    /// A write of another run.
    Run,
    /// A call of another run that failed, but may have had an effect.
    FailedCall,
    /// A writer that does not use the gateway.
    Outside,
    /// The records have overflowed, so a change cannot be ruled out.
    Unknown,
}

/// A change of an object that a run has not seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UnseenChange {
    /// The object.
    pub resource: ResourceId,
    /// The origin of the change.
    pub origin: ChangeOrigin,
    /// The run that made it.
    pub run: Option<RunId>,
    /// The name of that run.
    pub run_name: Option<Reason>,
    /// The operation that made it.
    pub operation: Option<OperationId>,
    /// The parent or child that the operation wrote, if not the object itself.
    pub written: Option<ResourceId>,
    /// The time of the change, if it is known.
    pub at: Option<Timestamp>,
    /// Up to eight of the changed fields that the write would alter.
    pub fields: Vec<String>,
    /// The MCP tools whose results are outdated.
    pub tools: Vec<String>,
    /// The number of further objects of the write that have also changed.
    pub further_objects: u32,
}

impl UnseenChange {
    /// Creates a change of which only the origin is known.
    #[doc(hidden)]
    #[must_use]
    pub const fn new(resource: ResourceId, origin: ChangeOrigin) -> Self {
        Self {
            resource,
            origin,
            run: None,
            run_name: None,
            operation: None,
            written: None,
            at: None,
            fields: Vec::new(),
            tools: Vec::new(),
            further_objects: 0,
        }
    }
}

/// Request body of `POST /v1/runs/{run}/accept`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AcceptChanges {
    /// The objects whose present state the run may replace.
    pub scope: Scope,
}
