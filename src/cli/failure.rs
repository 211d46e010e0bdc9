//! What a command can come to, in words for people and as an exit code.
use super::{
    output,
    show::{columns, optional},
};
use ringfence_client::{Error, Lost};
use ringfence_protocol::{
    ErrorCode, Fence, LeaseId, Problem,
    body::{Conflict, LeaseState},
    problem::{Applied, Category, WaitsFor},
};
use std::process::ExitCode;

/// The command did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// What was typed makes no sense.
    #[error("{0}")]
    Usage(String),
    /// Something on this machine.
    #[error("{0}")]
    Local(String),
    /// A call of the API.
    #[error(transparent)]
    Call(#[from] Error),
    /// The lease was lost while the command ran.
    #[error("the lease {lease} was lost, and the command was stopped: {lost}")]
    Lost {
        /// Which.
        lease: LeaseId,
        /// How.
        lost: Lost,
    },
    /// What runs under a lease can't be stopped.
    #[error(
        "the command, or what it has started, can't be stopped, and goes on: {lease} is not given back, and runs out by itself"
    )]
    GoesOn {
        /// Which.
        lease: LeaseId,
    },
    /// A lease was to be taken back, and the fence that was named is not its own.
    #[error("stale_fence: {lease} has the fence {}, and was not taken back", optional(.fence.as_ref()))]
    OtherFence {
        /// Which.
        lease: LeaseId,
        /// Its fence; none: it has not been granted.
        fence: Option<Fence>,
    },
    /// The command to run under a lease can't be started.
    #[error("`{command}` can't be started: {source}")]
    Command {
        /// What was to be started.
        command: String,
        /// Why it wasn't.
        source: std::io::Error,
    },
    /// The demo did not see what it should have.
    #[error("{0} of the demo's scenes failed")]
    Demo(usize),
}

impl Failure {
    pub(crate) fn local(what: &str, error: impl std::fmt::Display) -> Self {
        Self::Local(format!("{what}: {error}"))
    }

    /// 1 failed, 2 usage, 3 conflict or stale, 4 not allowed, 5 no leader or unreachable; for a command that can't be
    /// started what a shell says, 127 or 126.
    fn code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::Local(_) | Self::Demo(_) => 1,
            Self::Lost { .. } | Self::GoesOn { .. } | Self::OtherFence { .. } => 3,
            Self::Command { source, .. } if source.kind() == std::io::ErrorKind::NotFound => 127,
            Self::Command { .. } => 126,
            Self::Call(error) => match error.problem() {
                Some(problem) => problem_code(problem),
                None => error_code(error),
            },
        }
    }

    /// Says what happened and what to do next, and gives the exit code. `repeat` is how this command is repeated.
    pub(crate) fn report(&self, repeat: Repeat) -> ExitCode {
        output::note(&format!("error: {self}"));
        if let Self::Call(error) = self
            && let Some(problem) = error.problem()
        {
            explain(problem);
        }
        if let Some(next) = self.next(repeat) {
            output::note(&format!("next:  {next}"));
        }
        if let Self::Call(error) = self
            && let Some(request) = error.problem().and_then(|problem| problem.request_id.as_ref())
        {
            output::note(&format!("       (request {request})"));
        }
        ExitCode::from(self.code())
    }

    fn next(&self, repeat: Repeat) -> Option<String> {
        match self {
            Self::Call(error) => next_after(error, repeat),
            Self::Lost { lease, .. } => Some(format!(
                "`ringfence lease show {lease}` says when it ended; look at what was written before you begin anew"
            )),
            Self::GoesOn { .. } => Some(
                "it runs as another user (`sudo`?): stop it as that one before anybody begins anew. Better have it take the lease itself: \
                 `sudo ringfence lease exec …`"
                    .to_owned(),
            ),
            Self::OtherFence { lease, .. } => Some(format!(
                "look at who holds it with `ringfence lease show {lease}`, then repeat this with its fence"
            )),
            Self::Usage(_) | Self::Local(_) | Self::Command { .. } | Self::Demo(_) => None,
        }
    }
}

/// How a command is repeated so that nothing is done twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// As it was typed.
    AsTyped,
    /// With the key that the first attempt had: a new one would ask for something new.
    WithItsKey,
}

fn problem_code(problem: &Problem) -> u8 {
    match problem.category {
        Category::Unauthorized | Category::Forbidden => 4,
        Category::Stale | Category::Conflict => 3,
        // 429 and reached limits are busy too, but nobody else's write stands in the way.
        Category::Busy | Category::Gone if matches!(problem.status, 409 | 410) => 3,
        Category::Invalid | Category::NotFound | Category::Internal | Category::Busy | Category::Gone => 1,
        Category::Unavailable => 5,
    }
}

fn error_code(error: &Error) -> u8 {
    match error {
        Error::Unreachable { .. } | Error::Unknown { .. } => 5,
        Error::TooLate { .. } => 3,
        Error::Invalid(_) => 2,
        Error::Refused { .. } | Error::Unreadable { .. } | _ => 1,
    }
}

fn next_after(error: &Error, repeat: Repeat) -> Option<String> {
    let unanswered = match error {
        Error::Unreachable { .. } => {
            return Some("check that the nodes run and that --url or RINGFENCE_URL names them".to_owned());
        }
        Error::Unknown { key, .. } => Some(key.as_ref()),
        Error::Refused { unanswered: Some(key), .. } => Some(Some(key)),
        Error::Refused { .. } | Error::TooLate { .. } | Error::Unreadable { .. } | Error::Invalid(_) | _ => {
            None
        }
    };
    match (unanswered, repeat) {
        (Some(Some(key)), Repeat::WithItsKey) => Some(format!(
            "an earlier try got no answer; repeat it with --idempotency-key {} to find out",
            key.as_str()
        )),
        (Some(_), _) => Some("an earlier try got no answer; repeat the same command to find out".to_owned()),
        (None, _) => error.problem().map(|problem| {
            // What the API says of its keys is no option of every command, and nothing was done.
            let is_to_come_again = matches!(problem.error, ErrorCode::NoLeader | ErrorCode::Overloaded)
                && problem.retry_after_ms <= Some(5000);
            let next =
                if is_to_come_again { "repeat the command in a moment" } else { problem.error.advice() };
            next.to_owned()
        }),
    }
}

fn explain(problem: &Problem) {
    if let Some(field) = &problem.field {
        output::note(&format!("field: {field}"));
    }
    if let Some(conflicts) = &problem.conflicts {
        output::note(&holders(conflicts));
    }
    if let Some(position) = problem.queue_position {
        output::note(&format!("place: {position} in the queue, when its time to wait was over"));
    }
    if let Some(cycle) = &problem.cycle {
        output::note(&circle(cycle));
    }
    if problem.conflicts_truncated == Some(true) {
        output::note("(there are more)");
    }
    if problem.applied == Some(Applied::Unknown) {
        output::note("state: it may have happened");
    }
}

fn holders(conflicts: &[Conflict]) -> String {
    let row = |conflict: &Conflict| {
        vec![
            format!("{}:{}", conflict.held_scope, conflict.held_mode),
            in_the_way(conflict.state).to_owned(),
            conflict.run.to_string(),
            conflict.lease.to_string(),
            optional(conflict.fence.as_ref()),
            optional(conflict.purpose.as_ref()),
            conflict.held_since.to_string(),
            conflict.expires_in_ms.to_string(),
        ]
    };
    let header = ["IN THE WAY", "STATE", "RUN", "LEASE", "FENCE", "PURPOSE", "SINCE", "EXPIRES IN MS"];
    columns(&header, conflicts.iter().map(row).collect())
}

/// A lease that is over is in the way only by its lock delay.
const fn in_the_way(state: LeaseState) -> &'static str {
    match state {
        LeaseState::Ended => "lock_delay",
        LeaseState::Held | LeaseState::Waiting | _ => state.as_str(),
    }
}

fn circle(cycle: &[WaitsFor]) -> String {
    let row = |step: &WaitsFor| {
        let (run, waits_for) = (step.run.to_string(), step.waits_for.to_string());
        vec![run, waits_for, step.lease.to_string(), step.scope.to_string()]
    };
    columns(&["RUN", "WAITS FOR", "LEASE", "SCOPE"], cycle.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::{RunId, idempotency::IdempotencyKey};

    fn code(error: ErrorCode) -> u8 {
        let problem = Box::new(Problem::new(error, "x"));
        Failure::Call(Error::Refused { problem, unanswered: None }).code()
    }

    #[test]
    fn a_refusal_has_the_exit_code_of_its_kind() {
        for (error, expected) in [
            (ErrorCode::InvalidField, 1),
            (ErrorCode::NotFound, 1),
            (ErrorCode::RateLimited, 1),
            (ErrorCode::LimitExceeded, 1),
            (ErrorCode::WriteSetConflict, 3),
            (ErrorCode::AlreadyHeld, 3),
            (ErrorCode::Deadlock, 3),
            (ErrorCode::Canceled, 3),
            (ErrorCode::StaleFence, 3),
            (ErrorCode::LeaseEnded, 3),
            (ErrorCode::StaleVersion, 3),
            (ErrorCode::FingerprintConflict, 3),
            (ErrorCode::OperationInProgress, 3),
            (ErrorCode::Unauthenticated, 4),
            (ErrorCode::CredentialRevoked, 4),
            (ErrorCode::Forbidden, 4),
            (ErrorCode::OutsideAllowance, 4),
            (ErrorCode::NoLeader, 5),
            (ErrorCode::OutcomeUncertain, 5),
        ] {
            assert_eq!(code(error), expected, "{error}");
        }
    }

    #[test]
    fn a_command_is_said_to_be_repeated_with_the_key_that_it_had_only_where_it_takes_one() {
        let key: IdempotencyKey = IdempotencyKey::from_text("k-1").unwrap();
        let unknown = |key| Failure::Call(Error::Unknown { key, tries: 1, last: String::new() });
        let next = |failure: Failure, repeat| failure.next(repeat).unwrap();
        assert!(next(unknown(Some(key.clone())), Repeat::WithItsKey).contains("--idempotency-key k-1"));
        for (key, repeat) in [(Some(key), Repeat::AsTyped), (None, Repeat::WithItsKey)] {
            assert!(next(unknown(key), repeat).ends_with("repeat the same command to find out"));
        }
        let problem = Box::new(Problem::new(ErrorCode::NoLeader, "x"));
        let refused = Failure::Call(Error::Refused { problem, unanswered: None });
        assert_eq!(next(refused, Repeat::AsTyped), "repeat the command in a moment");
    }

    #[test]
    fn a_circle_of_runs_is_shown_step_by_step() {
        let step = |run, waits_for| WaitsFor {
            run: RunId::from_bits(run),
            waits_for: RunId::from_bits(waits_for),
            lease: LeaseId::from_bits(waits_for),
            scope: "release/prod-eu".parse().unwrap(),
        };
        let shown = circle(&[step(1, 2), step(2, 1)]);
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines.len(), 3, "{shown}");
        let words: Vec<&str> = lines[2].split_whitespace().collect();
        let (run, other) = (RunId::from_bits(2).to_string(), RunId::from_bits(1).to_string());
        assert_eq!(words, [&*run, &*other, &*LeaseId::from_bits(1).to_string(), "release/prod-eu"]);
    }

    #[test]
    fn no_answer_is_told_apart_from_a_refusal() {
        let last = String::new();
        assert_eq!(Failure::Call(Error::Unreachable { tries: 1, last: last.clone() }).code(), 5);
        assert_eq!(Failure::Call(Error::Unknown { key: None, tries: 1, last }).code(), 5);
        let source = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(Failure::Command { command: "x".into(), source }.code(), 127);
    }
}
