//! The attempts and the history of an assigned job.
use super::{ToolCall, WriteRoute, WriteSetEntry};
use crate::{
    ApprovalId, Fence, Fingerprint, Name, OperationId, Principal, Reason, ResourceId, RunId, Timestamp,
};
use alloc::{boxed::Box, format, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// State of an assigned job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JobState {
    /// The job waits for admission or for its write set.
    Waiting,
    /// The write set is reserved for the next worker.
    Reserved,
    /// A worker holds the write set.
    Taken,
    /// A worker has finished the job.
    Finished,
    /// The job was canceled or revoked, or the cluster was restored.
    Canceled,
    /// No worker took the job in time, or its lifetime has passed.
    Expired,
    /// A worker has paused the job. A node sends this as `expired` with `is_paused`, which the client converts.
    #[serde(skip_deserializing, rename = "expired")]
    Paused,
}

impl JobState {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Reserved => "reserved",
            Self::Taken => "taken",
            Self::Finished => "finished",
            Self::Canceled => "canceled",
            Self::Expired => "expired",
            Self::Paused => "paused",
        }
    }
}

impl core::str::FromStr for JobState {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::Waiting, Self::Reserved, Self::Taken, Self::Finished, Self::Canceled, Self::Expired]
            .into_iter()
            .find(|state| state.as_str() == text)
            .ok_or("expected waiting, reserved, taken, finished, canceled or expired")
    }
}

/// A job with its attempts and its history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct JobDetails {
    /// ID of the job.
    pub id: RunId,
    /// Name of the job.
    pub job: Reason,
    /// Current state.
    pub state: JobState,
    /// Whether the job has a history of its writes. True unless an earlier release assigned the job without one.
    pub strict: bool,
    /// The principal that assigned the job.
    pub created_by: Principal,
    /// Time at which the job was assigned.
    pub created_at: Timestamp,
    /// The scopes that the job holds. Empty unless it is reserved or taken.
    pub write_set: Vec<WriteSetEntry>,
    /// The latest 20 attempts, oldest first.
    pub attempts: Vec<JobAttempt>,
    /// Whether the history can lack writes, as after a command has worked on the job or the cluster was restored.
    pub may_be_incomplete: bool,
    /// The job's steps and writes, oldest first. Empty in a list.
    pub history: Vec<HistoryEntry>,
    /// The job's latest ID, if `id` is an earlier one.
    pub continued_by: Option<RunId>,
    /// Whether a worker has paused the job. Its `state` is then `expired`, and assigning it again continues it.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_paused: bool,
    /// The reason that the job needs a person, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attention: Option<JobAttention>,
    /// The runs of the attempts that have written, and that `attempts` no longer lists. Empty in a list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_runs: Vec<RunId>,
    /// The number of attempts in a row without an applied write, once that is 3 or more. The job then counts as stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_attempts: Option<u64>,
    /// The requests for approval that the job's last pause has named.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waits_for: Vec<ApprovalId>,
    /// Whether one of those is no longer pending, and the job has to be continued and sent to a worker.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_ready: bool,
    /// The number of calls that the finished job has left undone. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied_count: Option<u64>,
    /// Up to 100 calls that it has not applied, including those that are `is_written_later`. Omitted in a list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unapplied_calls: Vec<UnappliedCall>,
    /// The reason that the job holds its write set and does nothing with it. The job then counts as stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck_because: Option<super::StuckBecause>,
    /// The number of attempts in a row without progress after which the job stops. Omitted once it is finished or canceled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_attempts: Option<u32>,
    /// Whether the job has reached `max_attempts`, and cannot be taken until it is continued. It then counts as stuck. Its
    /// `state` is `reserved` if it keeps its write set, and otherwise `expired`.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_stopped: bool,
}

/// An agent's writing call that a finished job has not applied.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct UnappliedCall {
    /// The name of the tool, in 1 to 256 bytes.
    pub tool: String,
    /// The start of the arguments as JSON text, in at most 1,000 bytes.
    pub arguments: String,
    /// The reason that the call was not applied, such as `denied`, `approved` or `held`.
    pub state: String,
    /// The approver's reason for a denial, in at most 256 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether the same tool has written the call's resource later, which may have replaced the call.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_written_later: bool,
}

impl JobDetails {
    #[doc(hidden)]
    #[must_use]
    pub fn new(run: super::Run, state: JobState) -> Self {
        Self {
            id: run.id,
            job: run.name,
            state,
            strict: false,
            created_by: run.created_by,
            created_at: run.created_at,
            write_set: Vec::new(),
            attempts: Vec::new(),
            may_be_incomplete: false,
            history: Vec::new(),
            continued_by: None,
            is_paused: false,
            attention: None,
            earlier_runs: Vec::new(),
            idle_attempts: None,
            waits_for: Vec::new(),
            is_ready: false,
            unapplied_count: None,
            unapplied_calls: Vec::new(),
            stuck_because: None,
            max_attempts: None,
            is_stopped: false,
        }
    }

    /// Returns whether the job needs a person, or makes no progress.
    #[must_use]
    pub const fn is_stuck(&self) -> bool {
        self.is_stopped
            || self.attention.is_some()
            || self.idle_attempts.is_some()
            || self.stuck_because.is_some()
    }

    /// Returns the state as a list of jobs shows it, which tells a paused job from an expired one.
    #[must_use]
    pub const fn status(&self) -> JobFilter {
        if self.is_paused { JobFilter::Paused } else { JobFilter::State(self.state) }
    }
}

/// One worker's attempt at a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct JobAttempt {
    /// Number of the attempt, starting at 1.
    pub number: u64,
    /// The worker's run.
    pub run: RunId,
    /// The token that took the job.
    pub worker: Principal,
    /// The fencing token of the worker's lease.
    pub fence: Fence,
    /// Time of the takeover.
    pub started_at: Timestamp,
    /// The queue's own number for this attempt, if the worker gave one.
    pub queue_attempt: Option<u64>,
    /// Whether the worker has resumed the job.
    pub is_resumed: bool,
    /// Reason that the worker's run ended, in the words of the caller that ended it.
    pub reason: Option<Reason>,
    /// The name that the worker gave itself, by default its host and process ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_name: Option<Reason>,
    /// The way in which the attempt ended. Omitted while it runs, and for an attempt of an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<AttemptEnd>,
    /// Time of that end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Timestamp>,
}

/// The way in which an attempt at a job ended. A variant can only be appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttemptEnd {
    /// The worker finished the job.
    Finished,
    /// The worker paused the job.
    Paused,
    /// The worker's run was ended, or its lease released, before the job was finished.
    Failed,
    /// A later delivery of the job took it over.
    Replaced,
    /// The worker stopped renewing its lease, as after a crash.
    Expired,
    /// The worker reported no progress within its `stall_ms`.
    Stalled,
    /// The worker reached its `max_hold_ms`.
    MaxHold,
    /// The worker's run or lease was revoked.
    Revoked,
    /// The job was canceled, or reached the end of its lifetime.
    JobEnded,
}

impl JobAttempt {
    /// Describes the end of the attempt, such as `stopped renewing its lease`. Returns `None` while it runs.
    #[doc(hidden)]
    #[must_use]
    pub fn describe_end(&self) -> Option<String> {
        let Some(end) = self.end else { return self.reason.as_ref().map(|reason| reason.as_str().into()) };
        let text = match end {
            AttemptEnd::Finished => "finished the job",
            AttemptEnd::Paused => "paused the job",
            AttemptEnd::Replaced => "was replaced by a later delivery",
            AttemptEnd::Expired => "stopped renewing its lease",
            AttemptEnd::Stalled => "made no progress",
            AttemptEnd::MaxHold => "reached its time limit",
            AttemptEnd::JobEnded => "the job was canceled or expired",
            AttemptEnd::Revoked => "revoked",
            AttemptEnd::Failed => "failed",
        };

        // For the other ends, the run's reason repeats the same.
        let is_explained = matches!(end, AttemptEnd::Failed | AttemptEnd::Revoked);
        let reason = self.reason.as_ref().filter(|reason| is_explained && reason.as_str() != text);
        Some(reason.map_or_else(|| text.into(), |reason| format!("{text}: {reason}")))
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn new(
        number: u64,
        run: RunId,
        worker: Principal,
        fence: Fence,
        started_at: Timestamp,
    ) -> Self {
        Self {
            number,
            run,
            worker,
            fence,
            started_at,
            queue_attempt: None,
            is_resumed: false,
            reason: None,
            worker_name: None,
            end: None,
            ended_at: None,
        }
    }
}

/// Outcome of a write in a job's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum HistoryOutcome {
    /// No write has taken effect, and none that an earlier attempt sent can still do so.
    #[default]
    NotDone,
    /// The write may have taken effect, or may still do so.
    Unknown,
    /// The write has taken effect.
    Done,
    /// An SSH command or MCP tool ran and reported an error. It may have done part of its work.
    Failed,
    /// The write took effect, but a restore of the service's database has removed it.
    Lost,
}

/// A step, or a write of a resumed attempt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct HistoryEntry {
    /// Position in the history, starting at 1.
    pub number: u64,
    /// Name of the step, or the name that a resumed attempt gave to the write.
    pub name: Option<Reason>,
    /// The idempotency key.
    pub key: String,
    /// The method and the URL without its query, or the action of an operation. `null` if nothing was written.
    pub target: Option<String>,
    /// The operation that makes the write. `null` for a direct request to a guarded service.
    pub operation: Option<OperationId>,
    /// The resource of that operation.
    pub resource: Option<ResourceId>,
    /// The attempt that last sent the write, or else that created the entry.
    pub attempt: u64,
    /// The last attempt that called the step. `null` if this is not a step.
    pub called_in: Option<u64>,
    /// Outcome of the write.
    pub outcome: HistoryOutcome,
    /// HTTP status of the response that decided the outcome.
    pub status: Option<u16>,
    /// Whether a gateway may still report the outcome.
    pub is_in_flight: bool,
    /// Number of times that the write was sent to a guarded service.
    pub sends: u64,
    /// The `Ringfence-Guard` header of the response. Writes with the same value are in one database.
    pub guard: Option<Name>,
    /// Whether the step has returned a result.
    pub is_finished: bool,
    /// The entry that this step undoes.
    pub undoes: Option<u64>,
    /// The entry that has undone this step.
    pub undone_by: Option<u64>,
    /// The parts of the request that can decide which database gets the write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Box<WriteRoute>>,
    /// The decision of a person about the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolution: Option<StepResolution>,
    /// Whether the step's last write was rejected as stale.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_stale: bool,
    /// Whether the step's last call made a write without the SDK that was rejected, or a second write.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub is_rejected: bool,
    /// The tool call that the step stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool: Option<Box<ToolCall>>,
    /// The digest of that call's arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arguments: Option<Fingerprint>,
    /// A number that rises each time that a tool call of the job starts to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
    /// The operation that carries the approval of a direct request to a guarded service. Only a read of the job has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval_operation: Option<OperationId>,
}

/// The `state` parameter of `GET /v1/assignments`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobFilter {
    /// The jobs in this state that are not paused.
    State(JobState),
    /// The paused jobs.
    Paused,
    /// The jobs that need a person, or make no progress.
    Stuck,
    /// The jobs that have paused for an approval, and can continue.
    Ready,
}

impl JobFilter {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::State(state) => state.as_str(),
            Self::Paused => "paused",
            Self::Stuck => "stuck",
            Self::Ready => "ready",
        }
    }

    /// Whether a job passes the filter.
    #[must_use]
    pub fn matches(self, job: &JobDetails) -> bool {
        match self {
            Self::Stuck => job.is_stuck(),
            Self::Ready => job.is_ready,
            Self::State(_) | Self::Paused => self == job.status(),
        }
    }
}

impl From<JobState> for JobFilter {
    fn from(state: JobState) -> Self {
        if state == JobState::Paused { Self::Paused } else { Self::State(state) }
    }
}

impl core::str::FromStr for JobFilter {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "paused" => Ok(Self::Paused),
            "stuck" => Ok(Self::Stuck),
            "ready" => Ok(Self::Ready),
            state => state.parse().map(Self::State).map_err(
                |_| "expected waiting, reserved, taken, paused, stuck, ready, finished, canceled or expired",
            ),
        }
    }
}

/// The reason that a job needs a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct JobAttention {
    /// The kind of problem.
    pub cause: AttentionCause,
    /// The step that has it.
    pub step: Option<Reason>,
}

impl JobAttention {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(cause: AttentionCause, step: Option<Reason>) -> Self {
        Self { cause, step }
    }
}

/// A kind of problem that retrying a job does not solve.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AttentionCause {
    /// The job expired after some of its writes.
    Expired,
    /// The step has run with other arguments.
    OtherArguments,
    /// An attempt has used the step's name twice.
    RepeatedName,
    /// The step's result is stale, and the step cannot run again by itself.
    StaleStep,
    /// The outcome of the step's write cannot be determined.
    UnknownWrite,
    /// A restore of the service's database has lost the step's write.
    LostWrite,
}

impl AttentionCause {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Expired => "expired",
            Self::OtherArguments => "other_arguments",
            Self::RepeatedName => "repeated_name",
            Self::StaleStep => "stale_step",
            Self::UnknownWrite => "unknown_write",
            Self::LostWrite => "lost_write",
        }
    }
}

/// The decision of a person about a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum StepResolution {
    /// The step is replayed, whatever its arguments.
    Done,
    /// The step runs again.
    Again,
}

/// Request body of `POST /v1/assignments/{assignment}/resolve`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ResolveStep {
    /// Name of the step, or the number of an entry in the history.
    pub step: Reason,
    /// The decision.
    pub outcome: StepResolution,
    /// The evidence for the decision, in up to 1,024 bytes. The audit journal records it.
    pub evidence: String,
    /// With `done`, the step's result as JSON text. Default: the result that it has, or else `null`.
    #[serde(default)]
    pub result: Option<String>,
}

impl ResolveStep {
    /// Creates a request without a result.
    #[must_use]
    pub const fn new(step: Reason, outcome: StepResolution, evidence: String) -> Self {
        Self { step, outcome, evidence, result: None }
    }
}
