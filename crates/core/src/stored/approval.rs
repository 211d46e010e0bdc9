//! The stored form of an approval.
use alloc::string::String;
use ringfence_protocol::{
    OperationId, Principal, Reason, ResourceId, RunId, Tenant, Timestamp,
    api::{ApprovalState, RunAllowance},
    name::Version,
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ApprovalRecord {
    pub(crate) tenant: Tenant,
    pub(crate) about: ApprovalSubject,
    pub(crate) state: ApprovalState,
    pub(crate) requested_at: Timestamp,
    pub(crate) expires_at: Timestamp,
    pub(crate) until_ms: u64,
    pub(crate) effect: Option<String>,
    pub(crate) reversible: Option<bool>,
    pub(crate) expected_version: Option<Version>,
    pub(crate) decision: Option<Decision>,
    /// The resource change that superseded the approval, if any.
    pub(crate) moved: Option<StaleResource>,
    /// The reason for the freeze that superseded the approval, if any.
    pub(crate) freeze: Option<Reason>,
}

/// An approver's decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Decision {
    pub(crate) by: Principal,
    pub(crate) reason: Option<Reason>,
    /// Whether the decision came from an allowance.
    pub(crate) beforehand: bool,
}

/// The subject of an approval: an operation or a run's allowance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ApprovalSubject {
    Operation(OperationId, Option<RunId>),
    Run(RunAllowance),
}

/// A changed resource and its previously expected version, if any.
pub(crate) type StaleResource = (ResourceId, Option<Version>);
