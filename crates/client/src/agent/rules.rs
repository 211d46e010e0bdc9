//! What an attempt can come to, and what whoever made it does next: the rules of repeating, for programs and for models.
//!
//! A result is never a mere "error": what was refused, what never got an answer and what somebody else is at are told
//! apart here and nowhere else, so that each has one rule.
use crate::error::Error;
use ringfence_protocol::{
    ErrorCode, OperationState, Problem,
    body::{ClaimOutcome, Operation},
    problem::Applied,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What an attempt came to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It is new, and the caller's to carry out.
    Created,
    /// It was asked for before: this is what became of it.
    Replayed,
    /// It isn't over: somebody is at it, has to decide, or is in the way.
    InProgress,
    /// The key or the slot stands for something else.
    Changed,
    /// There was no answer, so it may have happened; or it was begun and nobody knows how it ended.
    Unknown,
    /// It was judged, and did not happen.
    Refused,
}

/// What an outcome means, and what to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Rule {
    /// Of which outcome.
    pub outcome: Outcome,
    /// What is known.
    pub means: &'static str,
    /// What to do, and what not.
    pub then: &'static str,
}

/// The whole contract. It belongs in every answer that a model reads: what is only in a manual is forgotten by then.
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
    /// The word that it has in answers.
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

    /// What to do next.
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

    /// How an operation stands for whoever asked for it.
    ///
    /// One that another key made first (`reused`) is somebody else's to carry out.
    #[must_use]
    pub fn of_operation(operation: &Operation) -> Self {
        let (state, outcome) = (operation.state, operation.outcome);
        if state == OperationState::Unknown {
            Self::Unknown
        } else if state == OperationState::Canceled {
            // Called off, denied, or nobody decided in time: there is no result to use.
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

    /// What a call that gave no result comes to.
    #[must_use]
    pub fn of_error(error: &Error) -> Self {
        match error {
            Error::Refused { problem, unanswered: None } => Self::of_problem(problem),
            // An earlier try got no answer: this refusal says nothing about that one.
            Error::Refused { unanswered: Some(_), .. }
            | Error::Unreachable { .. }
            | Error::Unknown { .. }
            | Error::Unreadable { .. } => Self::Unknown,
            Error::TooLate { .. } | Error::Invalid(_) => Self::Refused,
        }
    }

    fn of_problem(problem: &Problem) -> Self {
        // What broke inside may have broken after it was done.
        let in_doubt = matches!(problem.error, ErrorCode::Internal | ErrorCode::OutcomeUnknown)
            || problem.applied == Some(Applied::Unknown);
        // A key that is past retention stands for something of which nobody knows any more what came of it.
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
    fn each_outcome_has_its_own_rule_and_word() {
        for rule in &RULES {
            assert_eq!(rule.outcome.rule(), rule);
            assert_eq!(serde_json::to_value(rule.outcome).unwrap(), rule.outcome.as_str());
        }
    }

    #[test]
    fn the_guide_has_the_same_table() {
        let guide = include_str!("../../../../docs/guides/mcp.md");
        for Rule { outcome, means, then } in &RULES {
            assert!(guide.contains(&format!("| `{outcome}` | {means} | {then} |\n")), "{outcome}");
        }
    }

    #[test]
    fn what_never_got_an_answer_is_unknown_whatever_was_said_later() {
        let problem = || Box::new(Problem::new(ErrorCode::Forbidden, "x"));
        let judged = Error::Refused { problem: problem(), unanswered: None };
        assert_eq!(Outcome::of_error(&judged), Outcome::Refused);
        let in_doubt = Error::Refused { problem: problem(), unanswered: Some(crate::fresh_key()) };
        assert_eq!(Outcome::of_error(&in_doubt), Outcome::Unknown);
    }

    #[test]
    fn every_refusal_of_the_api_has_a_rule() {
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
