//! The events that the worker of a job records in its history.
use super::{HistoryEntry, Nothing};
use crate::{Fingerprint, Name, Reason};
use alloc::{boxed::Box, string::String, vec::Vec};
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/assignments/{assignment}/history`.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UpdateHistory {
    /// A number that rises with each request of an attempt, and stays the same in a retry of that request.
    pub sequence: u64,
    /// The event to record.
    pub event: HistoryEvent,
    /// A step that is not in the history, and whose function the worker has therefore run without asking. It begins before
    /// the event, unless this attempt has begun it already.
    #[serde(default)]
    pub begin: Option<BeginStep>,
}

/// An event in a worker. A variant can only be appended.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum HistoryEvent {
    /// The job calls a step.
    Begin(BeginStep),
    /// A write is about to be sent.
    Send(SendWrite),
    /// The function of a step has returned or failed.
    End(EndStep),
    /// Responses or lookups have shown the outcomes of writes.
    Report(Vec<WriteFinding>),
    /// The attempt has the history, and its later writes are new.
    Resume(ResumeJob),
    /// The job has used the name of this step twice.
    Repeat(Reason),
    /// From now on, a gateway write that lacks a step's key is the write of the one running step.
    Adopt(Nothing),
    /// A window of reads begins or ends.
    Mark(Nothing),
}

/// The call of a step.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct BeginStep {
    /// Name of the step.
    pub step: Reason,
    /// A digest of the arguments that identify its effect.
    pub arguments: Fingerprint,
    /// Name of the step that this one undoes.
    #[serde(default)]
    pub undoes: Option<Reason>,
    /// Whether the step may run again after a stale rejection.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub rerunnable: bool,
    /// The tool call that the step stands for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tool: Option<Box<ToolCall>>,
    /// The windows of reads that the tool call's conversation has seen, each as two cursors.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<u64>>))]
    pub reads: Vec<(u64, u64)>,
    /// Whether the function may write past both the guard and the gateway.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub unguarded: bool,
}

impl BeginStep {
    /// Creates the call of a plain step.
    #[must_use]
    pub const fn new(step: Reason, arguments: Fingerprint, undoes: Option<Reason>) -> Self {
        Self { step, arguments, undoes, rerunnable: false, tool: None, reads: Vec::new(), unguarded: false }
    }
}

/// A model's call of a writing tool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ToolCall {
    /// Name of the tool.
    pub name: String,
    /// The path of a sub-agent. Empty for the main conversation.
    pub conversation: String,
    /// ID of the model's reply.
    pub reply: String,
    /// The arguments as a model is shown them, in up to 4,096 bytes.
    pub arguments: String,
}

/// The headers and query parameters that a lookup needs to reach the same database as its write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct WriteRoute {
    /// Headers, each as its name and its value.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<String>>))]
    pub headers: Vec<(String, String)>,
    /// Query parameters, as they were sent.
    pub query: Vec<String>,
    /// The parts that may be credentials, each as its name and a short digest. A parameter's name starts with `?`.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<Vec<String>>))]
    pub withheld: Vec<(String, String)>,
}

impl WriteRoute {
    /// Returns the size of all names and values, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let pairs = self.headers.iter().chain(&self.withheld).map(|(name, value)| name.len() + value.len());
        pairs.chain(self.query.iter().map(String::len)).map(|bytes| bytes.max(1)).sum()
    }
}

/// A write that has not been sent yet.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", default, deny_unknown_fields)]
pub struct SendWrite {
    /// The running step that makes the write. Omitted in a resumed attempt.
    pub step: Option<Reason>,
    /// In a resumed attempt, the write's key. In a step, the key of an operation that it is about to claim.
    pub key: Option<String>,
    /// In a resumed attempt, a name for the write.
    pub name: Option<Reason>,
    /// For a guarded service, the method, a space, and the URL without its user, password and query.
    pub target: Option<String>,
    /// The parts of that request that can decide which database gets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Box<WriteRoute>>,
}

/// The end of a step's function.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self", deny_unknown_fields)]
pub struct EndStep {
    /// Name of the step.
    pub step: Reason,
    /// The function's result as JSON text. Without it, or while its write is unknown, the step stays unfinished.
    #[serde(default)]
    pub result: Option<String>,
    /// The outcome of its write, if that has not been reported.
    #[serde(default)]
    pub finding: Option<WriteFinding>,
    /// If its last write was rejected as stale, the version that it required, or an empty string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stale: Option<String>,
    /// Whether the program declares that an unguarded function has failed without an effect.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub no_effect: bool,
    /// The read positions on which `result` can be based, as JSON text. A replay returns them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<String>,
}

impl EndStep {
    /// Creates the end of a plain step.
    #[must_use]
    pub const fn new(step: Reason, result: Option<String>, finding: Option<WriteFinding>) -> Self {
        Self { step, result, finding, stale: None, no_effect: false, read_positions: None }
    }
}

/// The start of a resumed attempt.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ResumeJob {
    /// `true` before a command starts, which can write where the history does not see it. `false` if it then fails to start.
    pub command: Option<bool>,
}

/// Evidence about one write.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct WriteFinding {
    /// The entry's `number`.
    pub number: u64,
    /// The entry's `sends` from before the request or lookup. Evidence about an earlier send is outdated.
    pub sends: u64,
    /// The kind of evidence.
    pub kind: FindingKind,
    /// HTTP status of the write's response.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(maximum = 65535))]
    pub status: Option<u16>,
    /// The `Ringfence-Guard` header of the response.
    #[serde(default)]
    pub guard: Option<Name>,
}

/// A kind of evidence about a write.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FindingKind {
    /// The service has a success for the key.
    Done,
    /// The latest request had no effect. An earlier one may still arrive.
    Rejected,
    /// The key belongs to a request that has failed for good or has not started, so another request needs a new key.
    Spent,
    /// The service has no record of the key, and now rejects the grants of earlier attempts.
    Absent,
    /// The service has no record of a write that was done.
    Lost,
}

/// Response body of `POST /v1/assignments/{assignment}/history`.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(remote = "Self")]
pub struct HistoryUpdate {
    /// The entry of the step or write. After `begin`, `null` means that there is nothing to undo, so the step must not run.
    pub entry: Option<HistoryEntry>,
    /// After `begin`, the result of a finished step, which must not run again.
    pub result: Option<String>,
    /// After a stale rejection, the steps that run again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reset: Vec<Reason>,
    /// After a stale rejection, the steps that may be stale and are not declared safe to run again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_by: Vec<Reason>,
    /// After `mark`, the position in the job's reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<u64>,
    /// With `result`, the read positions that its worker has stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_positions: Option<String>,
}
