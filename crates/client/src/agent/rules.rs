//! Attempt outcomes and their retry rules, for programs and language models.
//!
//! This is the only place that classifies a result as rejected, unknown or in progress, so each outcome has
//! exactly one rule.
use crate::error::Error;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    body::{ClaimOutcome, Operation},
    problem::Applied,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The request is new, and the caller is responsible for executing it.
    Created,
    /// The request was made before. The response shows its current state.
    Replayed,
    /// The request is being executed, awaits approval or is blocked.
    InProgress,
    /// The key or slot belongs to a different request.
    Changed,
    /// The request may have taken effect: no response arrived, or the operation started and its outcome is
    /// unknown.
    Unknown,
    /// The request was rejected and had no effect.
    Refused,
}

/// The meaning of an outcome and the next step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// The outcome that the rule applies to.
    pub outcome: Outcome,
    /// Explanation of the outcome.
    pub means: &'static str,
    /// Instructions for the caller.
    pub then: &'static str,
}

/// The retry rules for all outcomes.
///
/// Include the applicable rule in every response to a model, whose context may no longer contain the manual.
pub const RULES: [Rule; 6] = [
    Rule {
        outcome: Outcome::Created,
        means: "The request is new, and its action has not happened yet.",
        then: "Continue. Start an operation once it is `queued`; while it is `awaiting_approval`, retry with the same key.",
    },
    Rule {
        outcome: Outcome::Replayed,
        means: "The request was made before; this is its current state.",
        then: "If it has ended, use its result and never repeat it. If it is `queued`, continue with it.",
    },
    Rule {
        outcome: Outcome::InProgress,
        means: "The request is running, awaiting a decision or blocked.",
        then: "Wait, then retry with the same key. Do not create a new operation meanwhile.",
    },
    Rule {
        outcome: Outcome::Changed,
        means: "The key or slot belongs to a different request. Nothing was done.",
        then: "Stop. Use a new slot if this is a new operation; otherwise ask a person.",
    },
    Rule {
        outcome: Outcome::Unknown,
        means: "The action may have happened.",
        then: "Retry with the same key. Resend a write only with its key, and only to a service that supports idempotency keys; otherwise check what happened, or ask a person.",
    },
    Rule {
        outcome: Outcome::Refused,
        means: "The request was rejected and had no effect.",
        then: "Do not retry. Change the task or fix the cause, then claim a new operation in a new slot.",
    },
];

impl Outcome {
    /// Returns the name used in responses.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Replayed => "replayed",
            Self::InProgress => "in_progress",
            Self::Changed => "changed",
            Self::Unknown => "unknown",
            Self::Refused => "refused",
        }
    }

    /// Returns the retry rule for this outcome.
    #[must_use]
    pub const fn rule(self) -> &'static Rule {
        match self {
            Self::Created => &RULES[0],
            Self::Replayed => &RULES[1],
            Self::InProgress => &RULES[2],
            Self::Changed => &RULES[3],
            Self::Unknown => &RULES[4],
            Self::Refused => &RULES[5],
        }
    }

    /// Classifies an operation from the requester's point of view.
    ///
    /// An operation first created with another key (`reused`) is executed by its original requester.
    #[must_use]
    pub fn of_operation(operation: &Operation) -> Self {
        let (state, outcome) = (operation.state, operation.outcome);
        if state == OperationState::Unknown {
            Self::Unknown
        } else if state == OperationState::Canceled {
            // Canceled, denied or not approved in time, so there is no result.
            Self::Refused
        } else if state.is_terminal() {
            Self::Replayed
        } else if outcome == Some(ClaimOutcome::Created) {
            Self::Created
        } else if state == OperationState::Queued && outcome != Some(ClaimOutcome::Reused) {
            Self::Replayed
        } else {
            Self::InProgress
        }
    }

    /// Classifies a failed call.
    #[must_use]
    pub fn of_error(error: &Error) -> Self {
        match error {
            Error::Refused { problem, unanswered: None } => Self::of_problem(problem),
            // A rejection says nothing about an earlier attempt that got no response.
            Error::Refused { unanswered: Some(_), .. }
            | Error::Unreachable { .. }
            | Error::Unknown { .. }
            | Error::Unreadable { .. } => Self::Unknown,
            Error::TooLate { .. } | Error::Invalid(_) | Error::Lost(_) => Self::Refused,
        }
    }

    fn of_problem(problem: &Problem) -> Self {
        // An internal error can occur after the request took effect.
        let in_doubt = matches!(problem.error, ErrorCode::Internal | ErrorCode::OutcomeUnknown)
            || problem.applied == Some(Applied::Unknown);
        // A retired key belongs to a request whose outcome is no longer retained.
        if matches!(problem.error, ErrorCode::FingerprintConflict | ErrorCode::KeyRetired) {
            Self::Changed
        } else if in_doubt {
            Self::Unknown
        } else if problem.retryable {
            Self::InProgress
        } else {
            Self::Refused
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outcome_has_its_own_rule_and_name() {
        for rule in &RULES {
            assert_eq!(rule.outcome.rule(), rule);
            assert_eq!(serde_json::to_value(rule.outcome).unwrap(), rule.outcome.as_str());
        }
    }

    #[test]
    fn guide_matches_the_rule_table() {
        let guide = include_str!("../../../../docs/reference/superseded.md");
        for Rule { outcome, means, then } in &RULES {
            assert!(guide.contains(&format!("| `{outcome}` | {means} | {then} |\n")), "{outcome}");
        }
    }

    #[test]
    fn attempt_without_response_stays_unknown_after_a_rejection() {
        let problem = || Box::new(Problem::new(ErrorCode::Forbidden, "x"));
        let judged = Error::Refused { problem: problem(), unanswered: None };
        assert_eq!(Outcome::of_error(&judged), Outcome::Refused);
        let in_doubt = Error::Refused { problem: problem(), unanswered: Some(crate::fresh_key()) };
        assert_eq!(Outcome::of_error(&in_doubt), Outcome::Unknown);
    }

    #[test]
    fn every_error_code_has_a_rule() {
        for code in ErrorCode::ALL {
            let outcome = Outcome::of_problem(&Problem::new(*code, "x"));
            let expected = if matches!(code, ErrorCode::FingerprintConflict | ErrorCode::KeyRetired) {
                Outcome::Changed
            } else if matches!(
                code,
                ErrorCode::OutcomeUncertain | ErrorCode::OutcomeUnknown | ErrorCode::Internal
            ) {
                Outcome::Unknown
            } else if code.retryable() {
                Outcome::InProgress
            } else {
                Outcome::Refused
            };
            assert_eq!(outcome, expected, "{code}");
        }
    }
}
