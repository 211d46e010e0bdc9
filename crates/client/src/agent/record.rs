//! Intent records: an intended action with its key, last known status and attempt counts.
use super::rules::{Outcome, Rule};
use crate::error::Error;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    body::{AcquireLease, CompleteOperation, CreateOperation, Json, Lease, LeaseState, Operation},
    idempotency::IdempotencyKey,
    name::Version,
    problem::Category,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{fmt, iter::once, str::FromStr};

/// Maximum length of a slot, in bytes.
const MAX_SLOT_BYTES: usize = 128;
/// Prefixes that model providers use for tool call IDs.
const CALL_ID_PREFIXES: [&str; 3] = ["call_", "toolu_", "chatcmpl-"];

/// Stable name of an action within a task, such as `step-2/mail`.
///
/// Reuse the slot when a step runs again. Use a different slot for each distinct action, including an
/// intentional duplicate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(String);

/// Error parsing a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    /// The slot is empty, too long or contains control characters.
    #[error("a slot must be 1-{MAX_SLOT_BYTES} bytes on one line, without control characters")]
    Text,
    /// The slot is a tool call ID, which changes with every attempt.
    #[error("the slot is a tool call ID, which changes with every attempt; use the name of the task step")]
    CallId,
}

impl FromStr for Slot {
    type Err = SlotError;

    fn from_str(text: &str) -> Result<Self, SlotError> {
        if CALL_ID_PREFIXES.iter().any(|prefix| text.starts_with(prefix)) {
            return Err(SlotError::CallId);
        }
        let is_line = (1..=MAX_SLOT_BYTES).contains(&text.len()) && !text.chars().any(char::is_control);
        if is_line { Ok(Self(text.to_owned())) } else { Err(SlotError::Text) }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl Serialize for Slot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Slot {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// An intended request, exactly as every attempt sends it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// An operation to claim.
    Operation(CreateOperation),
    /// A lease to acquire.
    Lease(AcquireLease),
}

/// A `null` command deserializes as `None`.
fn non_null(command: Option<&Json>) -> Option<&Json> {
    command.filter(|command| command.as_str() != "null")
}

impl Intent {
    /// Returns whether two intents are equivalent, ignoring expected versions, the operation's lease and the
    /// wait time.
    pub(super) fn is_equivalent_to(&self, other: &Self) -> bool {
        let operation = |request: &CreateOperation| {
            let steps = request.steps.iter().cloned().map(|mut step| {
                step.expected_version = None;
                step
            });
            let steps = steps.collect();
            CreateOperation {
                expected_version: None,
                lease: None,
                steps,
                command: non_null(request.command.as_ref()).cloned(),
                ..request.clone()
            }
        };
        match (self, other) {
            (Self::Operation(one), Self::Operation(other)) => operation(one) == operation(other),
            (Self::Lease(one), Self::Lease(other)) => {
                AcquireLease { wait_ms: None, ..one.clone() }
                    == AcquireLease { wait_ms: None, ..other.clone() }
            }
            (Self::Operation(_), Self::Lease(_)) | (Self::Lease(_), Self::Operation(_)) => false,
        }
    }

    /// Returns whether the operation found under this intent's key matches the intent.
    pub(super) fn is_claimed_as(&self, operation: &Operation) -> bool {
        let Self::Operation(request) = self else { return false };
        (&request.resource, &request.action, non_null(request.command.as_ref()))
            == (&operation.resource, &operation.action, non_null(operation.command.as_ref()))
    }
}

/// Newly observed resource versions. An omitted version keeps its previous value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ObservedVersions {
    /// Version of the operation's own resource.
    pub whole: Option<Version>,
    /// Versions of the steps' resources, in step order. Omitted versions are unchanged.
    pub steps: Vec<Option<Version>>,
}

impl From<Option<Version>> for ObservedVersions {
    fn from(whole: Option<Version>) -> Self {
        Self { whole, steps: Vec::new() }
    }
}

impl ObservedVersions {
    pub(super) fn apply_to(self, request: &mut CreateOperation) {
        let steps = request.steps.iter_mut().map(|step| &mut step.expected_version);
        let known = once(&mut request.expected_version).chain(steps);
        for (known, now) in known.zip(once(self.whole).chain(self.steps)) {
            *known = now.or_else(|| known.take());
        }
    }
}

/// The latest response to an intent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LastResponse {
    /// The operation at the time of the response.
    Operation(Box<Operation>),
    /// The lease at the time of the response. Its grant is never persisted.
    Lease(Box<Lease>),
    /// An error response.
    Problem(Box<Problem>),
    /// No response, with the reason.
    Silence(String),
}

/// Last known status of an intent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct IntentStatus {
    /// Outcome of the last attempt.
    pub outcome: Outcome,
    /// The latest response.
    pub heard: LastResponse,
}

impl IntentStatus {
    pub(super) fn of_operation(operation: Operation) -> Self {
        let outcome = Outcome::of_operation(&operation);
        Self { outcome, heard: LastResponse::Operation(Box::new(operation)) }
    }

    pub(super) fn of_error(error: &Error) -> Self {
        let silence = || LastResponse::Silence(error.to_string());
        let last_response =
            error.problem().map_or_else(silence, |problem| LastResponse::Problem(Box::new(problem.clone())));
        Self { outcome: Outcome::of_error(error), heard: last_response }
    }
}

/// Persistent record of one intended action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntentRecord {
    /// Sequence number in the intent store, starting at 1.
    pub number: u64,
    /// The `Idempotency-Key` for both the cluster and the target. Generated before the first attempt and
    /// never changed.
    #[serde(with = "key_text")]
    pub key: IdempotencyKey,
    /// The slot within the task. `None` for a lease.
    pub slot: Option<Slot>,
    /// The request to send.
    pub intent: Intent,
    /// Number of claim or acquire attempts, incremented before each is sent.
    pub attempts: u32,
    /// Number of write attempts at the target, incremented before each is sent.
    pub sendings: u32,
    /// Whether a write may have reached the target without a response.
    pub in_doubt: bool,
    /// Results of the completed writes, in order. A multi-step operation has several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written: Vec<CompleteOperation>,
    /// Outcome at the target, once known. The cluster may not have received it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<CompleteOperation>,
    /// Last known status. `None` until an attempt has an outcome.
    pub standing: Option<IntentStatus>,
}

impl IntentRecord {
    /// Returns whether the intent is known to have ended. An unknown outcome is not final.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        let Some(IntentStatus { outcome, heard: last_response }) = &self.standing else { return false };
        match (outcome, last_response) {
            // The rejection concerned the credential, so a retry with another credential may succeed.
            (Outcome::Refused, LastResponse::Problem(problem))
                if problem.category == Category::Unauthorized || problem.error == ErrorCode::RunEnded =>
            {
                false
            }
            (Outcome::Refused | Outcome::Changed, _) => true,
            (_, LastResponse::Operation(operation)) => operation.state.is_terminal(),
            (_, LastResponse::Lease(lease)) => lease.state == LeaseState::Ended,
            (_, LastResponse::Problem(_) | LastResponse::Silence(_)) => false,
        }
    }

    /// Returns whether the last acquire failed with a conflict, so that its key can be reused with a
    /// different wait time.
    pub(super) fn is_key_reusable(&self) -> bool {
        matches!(&self.standing, Some(IntentStatus { outcome: Outcome::InProgress, heard: LastResponse::Problem(problem) })
            if problem.error == ErrorCode::WriteSetConflict)
    }

    /// Returns whether the last response was `lease_ended`.
    pub(super) fn had_ended(&self) -> bool {
        let last_response = self.standing.as_ref().map(|standing| &standing.heard);
        matches!(last_response, Some(LastResponse::Problem(problem)) if problem.error == ErrorCode::LeaseEnded)
    }

    /// Returns whether the intent ended without effect, which frees its slot.
    pub(super) fn ended_without_effect(&self) -> bool {
        let succeeded =
            self.operation().is_some_and(|operation| operation.state == OperationState::Succeeded);
        self.has_ended() && !succeeded
    }

    /// Returns the outcome of the last attempt. An interrupted attempt is unknown.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.standing.as_ref().map_or(Outcome::Unknown, |standing| standing.outcome)
    }

    /// Returns the retry rule for the current outcome.
    #[must_use]
    pub fn rule(&self) -> &'static Rule {
        self.outcome().rule()
    }

    /// Returns the last known state of the operation.
    #[must_use]
    pub fn operation(&self) -> Option<&Operation> {
        match &self.standing.as_ref()?.heard {
            LastResponse::Operation(operation) => Some(operation),
            LastResponse::Lease(_) | LastResponse::Problem(_) | LastResponse::Silence(_) => None,
        }
    }
}

mod key_text {
    use super::{Deserialize, Deserializer, IdempotencyKey, Serializer, de};

    pub(super) fn serialize<S: Serializer>(key: &IdempotencyKey, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(key.as_str())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<IdempotencyKey, D::Error> {
        IdempotencyKey::from_text(&String::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}
