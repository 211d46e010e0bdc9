//! Request and response bodies for jobs.
use super::{Run, WriteSetEntry};
use crate::{ApprovalId, LeaseId, RunId, Scope, name::Reason};
use alloc::{boxed::Box, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/assignments`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CreateAssignment {
    /// Name of the job, which the caller uses for no other. The idempotency keys of its writes derive from it.
    pub job: Reason,
    /// The scopes to reserve.
    pub write_set: Vec<WriteSetEntry>,
    /// Further scopes, of which the first that is free is reserved too. The job keeps that member once a worker has
    /// taken it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pool: Vec<WriteSetEntry>,
    /// Number of members of the pool to reserve together, from 1 to its size. Default: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool_count: Option<u32>,
    /// Names of the worker or orchestrator tokens that may take the job, besides the caller's. A final `*`
    /// matches any rest. At most 64.
    #[serde(default, deserialize_with = "super::null_as_default")]
    #[cfg_attr(feature = "openapi", schema(nullable))]
    pub workers: Vec<String>,
    /// The `allow` list of each worker's run. Default: restricted only by policy.
    #[serde(default)]
    pub allow: Option<Vec<Scope>>,
    /// Time without a worker after which the job expires, in milliseconds, from 1,000 to 3,600,000. Default:
    /// 600,000 (10 minutes).
    #[serde(default)]
    pub expires_in_ms: Option<u64>,
    /// Maximum time to wait for the write set, in milliseconds, up to 2,592,000,000 (30 days). Default: 0.
    #[serde(default)]
    pub wait_ms: Option<u64>,
    /// Time for the whole job with all its attempts, counted from when its write set is reserved, in milliseconds, from
    /// 1,000 to 2,592,000,000 (30 days). Default: 86,400,000 (1 day).
    #[serde(default)]
    pub lifetime_ms: Option<u64>,
    /// Number of attempts in a row without progress after which the job stops until it is continued, from 1 to 100.
    /// Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(minimum = 1, maximum = 100))]
    pub max_attempts: Option<u32>,
    /// Must be `true`. Only for a rolling upgrade: without it, an earlier node assigns a job that has no history.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub strict: bool,
    /// Whether to reopen a job that has finished or was canceled, and to let it repeat the writes that a
    /// restore of a service's database has lost. Default: `false`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub redo: bool,
    /// If set, the caller also takes the job with these terms, unless the response has the status 202.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub take: Option<TakeAssignment>,
}

impl CreateAssignment {
    /// Creates a request with the default settings.
    #[must_use]
    pub const fn new(job: Reason, write_set: Vec<WriteSetEntry>) -> Self {
        Self {
            job,
            write_set,
            pool: Vec::new(),
            pool_count: None,
            workers: Vec::new(),
            allow: None,
            expires_in_ms: None,
            wait_ms: None,
            lifetime_ms: None,
            max_attempts: None,
            strict: true,
            redo: false,
            take: None,
        }
    }
}

/// Request body of `POST /v1/assignments/{assignment}/take`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TakeAssignment {
    /// Time until the worker's lease expires unless it is renewed, in milliseconds. Default: 10,000.
    #[serde(default)]
    pub ttl_ms: Option<u64>,
    /// Maximum time for which this worker can hold the lease, in milliseconds. Default: unlimited.
    #[serde(default)]
    pub max_hold_ms: Option<u64>,
    /// Maximum time without a renewal that reports progress, in milliseconds. Default: unlimited.
    #[serde(default)]
    pub stall_ms: Option<u64>,
    /// Whether the worker records its writes, which a job requires. The SDKs set this. Default: `false`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub strict: bool,
    /// The queue's own number for this attempt. The worker that holds the job is replaced only if it gave a
    /// lower number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue_attempt: Option<u64>,
    /// The name that the attempt records for its worker. The clients send `RINGFENCE_WORKER_NAME`, or else their host
    /// and process ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_name: Option<Reason>,
}

/// Request body of `POST /v1/assignments/{assignment}/finish`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct FinishAssignment {
    /// Whether to withdraw all of the job's requests for approval. Those of its gateway writes and run-once functions
    /// otherwise stay, so that a later call can continue them. Default: `false`.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub withdraw: bool,
    /// The calls that the job has given up or held, to store with it. At most 100.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unapplied_calls: Vec<super::UnappliedCall>,
    /// The number of those calls that are not `is_written_later`, if the list is incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapplied_count: Option<u64>,
}

/// Request body of `POST /v1/assignments/{assignment}/pause`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PauseAssignment {
    /// The requests that the job waits for. It is ready once any of them is no longer pending. At most 100.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub approvals: Vec<ApprovalId>,
}

/// Request body of `POST /v1/assignments/{assignment}/continue`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ContinueAssignment {
    /// Maximum time to wait for the write set, in milliseconds, up to 2,592,000,000 (30 days). Default: 0.
    pub wait_ms: Option<u64>,
}

/// A job whose write set is reserved for a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Assignment {
    /// The value to pass to a worker. It is the ID of the run that holds the write set while no worker does, and is
    /// not a credential.
    pub id: RunId,
    /// Name of the job.
    pub job: Reason,
    /// In a response with status 202, the waiting lease that will reserve the write set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<LeaseId>,
    /// In the response to a request with `take`, the worker's run with its credential and its lease.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<Run>>,
    /// Whether finishing the job has also ended the worker's run, as it does from feature level 18.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub has_ended_run: bool,
}

impl Assignment {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(id: RunId, job: Reason) -> Self {
        Self { id, job, reservation: None, run: None, has_ended_run: false }
    }
}
