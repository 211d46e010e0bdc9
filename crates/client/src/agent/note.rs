//! A note: one intended action with its key, what is known of it, and how often it was sent.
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

/// The most bytes of a slot.
const MAX_SLOT_BYTES: usize = 128;
/// What the ids of tool calls begin with, at those who serve models.
const CALL_IDS: [&str; 3] = ["call_", "toolu_", "chatcmpl-"];

/// The place of an action within its task, such as `step-2/mail`: the same whenever that step is done again, another one
/// for another action, though it be the very same thing done twice on purpose.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(String);

/// Why a text is no slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SlotError {
    /// It is empty, too long, or no line.
    #[error("a slot is 1-{MAX_SLOT_BYTES} bytes on one line, without control characters")]
    Text,
    /// It names an utterance of a model, and the next attempt would have another one.
    #[error(
        "this is the id of a tool call, which is another one at the next attempt: name the step of the task"
    )]
    CallId,
}

impl FromStr for Slot {
    type Err = SlotError;

    fn from_str(text: &str) -> Result<Self, SlotError> {
        if CALL_IDS.iter().any(|prefix| text.starts_with(prefix)) {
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

/// What is meant to happen, exactly as it is sent, each time.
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
    /// Whether both mean the same. What was seen, the lease to work under and the time to wait change no meaning.
    pub(super) fn means(&self, other: &Self) -> bool {
        let operation = |wish: &CreateOperation| {
            let steps = wish.steps.iter().cloned().map(|mut step| {
                step.expected_version = None;
                step
            });
            let steps = steps.collect();
            CreateOperation {
                expected_version: None,
                lease: None,
                steps,
                command: non_null(wish.command.as_ref()).cloned(),
                ..wish.clone()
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

    /// Whether an operation that has this intent's key is this intent.
    pub(super) fn is_claimed_as(&self, operation: &Operation) -> bool {
        let Self::Operation(wish) = self else { return false };
        (&wish.resource, &wish.action, non_null(wish.command.as_ref()))
            == (&operation.resource, &operation.action, non_null(operation.command.as_ref()))
    }
}

/// The versions that are seen by now. Where none is named, what was seen before stands.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Seen {
    /// Of what the operation itself is about.
    pub whole: Option<Version>,
    /// Of what its steps are about, in their order. Those that are left out stay as they were.
    pub steps: Vec<Option<Version>>,
}

impl From<Option<Version>> for Seen {
    fn from(whole: Option<Version>) -> Self {
        Self { whole, steps: Vec::new() }
    }
}

impl Seen {
    pub(super) fn tell(self, wish: &mut CreateOperation) {
        let steps = wish.steps.iter_mut().map(|step| &mut step.expected_version);
        let known = once(&mut wish.expected_version).chain(steps);
        for (known, now) in known.zip(once(self.whole).chain(self.steps)) {
            *known = now.or_else(|| known.take());
        }
    }
}

/// What was heard last of an intent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Heard {
    /// The operation, as it was.
    Operation(Box<Operation>),
    /// The lease, as it was. Its grant is in the answer alone, and never in a file.
    Lease(Box<Lease>),
    /// A refusal.
    Problem(Box<Problem>),
    /// No answer; what was met instead.
    Silence(String),
}

/// How an intent stands, as far as it is known here.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Standing {
    /// What the last attempt came to.
    pub outcome: Outcome,
    /// What was heard.
    pub heard: Heard,
}

impl Standing {
    pub(super) fn of_operation(operation: Operation) -> Self {
        let outcome = Outcome::of_operation(&operation);
        Self { outcome, heard: Heard::Operation(Box::new(operation)) }
    }

    pub(super) fn of_error(error: &Error) -> Self {
        let silence = || Heard::Silence(error.to_string());
        let heard = error.problem().map_or_else(silence, |problem| Heard::Problem(Box::new(problem.clone())));
        Self { outcome: Outcome::of_error(error), heard }
    }
}

/// One intended action, as it is kept.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Note {
    /// Its place in the notebook, from 1.
    pub number: u64,
    /// The `Idempotency-Key` of every attempt, here and at the target. Made before the first one, never changed.
    #[serde(with = "key_text")]
    pub key: IdempotencyKey,
    /// Its place within the task; a lease has none.
    pub slot: Option<Slot>,
    /// What is sent.
    pub intent: Intent,
    /// How many claims or acquires began, counted before each.
    pub attempts: u32,
    /// How many writes to the target began, counted before each.
    pub sendings: u32,
    /// Whether one of those may have arrived without an answer.
    pub in_doubt: bool,
    /// What came of those that were answered, in order: of an operation with steps there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub written: Vec<CompleteOperation>,
    /// What came of it at the target, from when that was known: the cluster may not have heard of it yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<CompleteOperation>,
    /// How it stands; `None`: no attempt of it has come to anything yet.
    pub standing: Option<Standing>,
}

impl Note {
    /// Whether nothing more will come of it, as far as it is known here. What isn't known is not over.
    #[must_use]
    pub fn is_over(&self) -> bool {
        let Some(Standing { outcome, heard }) = &self.standing else { return false };
        match (outcome, heard) {
            // That was about who asked, and not about what for: whoever comes next has another credential.
            (Outcome::Refused, Heard::Problem(problem))
                if problem.category == Category::Unauthorized || problem.error == ErrorCode::RunEnded =>
            {
                false
            }
            (Outcome::Refused | Outcome::Changed, _) => true,
            (_, Heard::Operation(operation)) => operation.state.is_terminal(),
            (_, Heard::Lease(lease)) => lease.state == LeaseState::Ended,
            (_, Heard::Problem(_) | Heard::Silence(_)) => false,
        }
    }

    /// Whether it was a lease that somebody else had: nothing came of the last attempt, and its key may be used with another time to wait.
    pub(super) fn has_its_key_free(&self) -> bool {
        matches!(&self.standing, Some(Standing { outcome: Outcome::InProgress, heard: Heard::Problem(problem) })
            if problem.error == ErrorCode::WriteSetConflict)
    }

    /// Whether it was a lease that is over.
    pub(super) fn had_ended(&self) -> bool {
        let heard = self.standing.as_ref().map(|standing| &standing.heard);
        matches!(heard, Some(Heard::Problem(problem)) if problem.error == ErrorCode::LeaseEnded)
    }

    /// Whether it is over and had no effect: then its slot may get another intent.
    pub(super) fn came_to_nothing(&self) -> bool {
        let succeeded =
            self.operation().is_some_and(|operation| operation.state == OperationState::Succeeded);
        self.is_over() && !succeeded
    }

    /// What the last attempt came to. One that was cut short may have happened.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        self.standing.as_ref().map_or(Outcome::Unknown, |standing| standing.outcome)
    }

    /// What to do next.
    #[must_use]
    pub fn rule(&self) -> &'static Rule {
        self.outcome().rule()
    }

    /// The operation, as it was heard of last.
    #[must_use]
    pub fn operation(&self) -> Option<&Operation> {
        match &self.standing.as_ref()?.heard {
            Heard::Operation(operation) => Some(operation),
            Heard::Lease(_) | Heard::Problem(_) | Heard::Silence(_) => None,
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
