//! Prints an error with its next step, and chooses the exit code.
use super::{
    advice::Options, connection::ConnectionArgs, failure::Failure, output, runs::RunNames, runtime::runtime,
    show::optional,
};
use ringfence_client::{Error, Lost};
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{Conflict, LeaseState},
    problem::{Applied, Category, WaitsFor},
};
use std::process::ExitCode;

/// The longest retry delay of a transient error.
const BRIEF_WAIT_MS: u64 = 5000;

impl Failure {
    /// Returns the exit code: 1 failure, 2 usage, 3 conflict or stale, 4 not allowed, 5 no leader or
    /// unreachable. A command that fails to start gives 127 or 126, as in a shell.
    fn code(&self) -> u8 {
        match self {
            Self::Usage(_) => 2,
            Self::BrokenPipe => 141,
            Self::Local(_) | Self::Demo(_) => 1,
            Self::Lost { .. } | Self::GoesOn { .. } | Self::OtherFence { .. } | Self::Changed(..) => 3,
            Self::NoGateway(_) => 5,
            Self::Command { source, .. } if source.kind() == std::io::ErrorKind::NotFound => 127,
            Self::Command { .. } => 126,
            Self::Call(error) => match error.problem() {
                Some(problem) => problem_code(problem),
                None => error_code(error),
            },
        }
    }

    /// Prints the error and the next step, and returns the exit code. `repeat` selects the retry advice.
    pub fn report(&self, repeat: RetryMode) -> ExitCode {
        self.report_with(repeat, &RunNames::default())
    }

    /// Like [`Self::report`], and looks up the names of the runs that the request conflicts with.
    pub fn report_named(&self, repeat: RetryMode, target: &ConnectionArgs) -> ExitCode {
        let problem = if let Self::Call(error) = self { error.problem() } else { None };
        let Some(problem) = problem.filter(|it| it.conflicts.is_some() || it.cycle.is_some()) else {
            return self.report(repeat);
        };

        let runs = serde_json::json!([problem.conflicts, problem.cycle]).to_string();
        let names = runtime().map(|runtime| runtime.block_on(RunNames::load(target, &runs)));
        self.report_with(repeat, &names.unwrap_or_default())
    }

    fn report_with(&self, repeat: RetryMode, names: &RunNames) -> ExitCode {
        if let Self::BrokenPipe = self {
            return ExitCode::from(self.code());
        }
        // A full table shares the code `overloaded`, whose name and advice would mislead.
        if let Self::Call(error) = self
            && let Some(problem) = error.problem()
            && problem.error == ErrorCode::Overloaded
            && problem.retry_after_ms > Some(BRIEF_WAIT_MS)
            && !error.may_have_happened()
        {
            output::note(&format!("error: {}", problem.detail));
            return ExitCode::from(self.code());
        }
        if let Self::Call(error) = self
            && let Some(problem) = error.problem()
        {
            output::note(&format!("error: {}", Options::current().reword(problem)));
            explain(problem, names);
        } else if let Self::Call(Error::Invalid(_)) = self {
            output::note(&super::advice::in_own_terms(&format!("error: {self}")));
        } else {
            output::note(&format!("error: {self}"));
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

    fn next(&self, repeat: RetryMode) -> Option<String> {
        match self {
            Self::Call(error) => next_step(error, repeat),
            Self::Lost { lost: Lost::LimitReached, .. } if !Options::current().is_given("max-hold") => Some(
                "the run or job has reached the end of its lifetime; check what was written, and retry with a \
                 longer --lifetime, or use `ringfence run extend` in time"
                    .to_owned(),
            ),
            Self::Lost { lease, .. } => Some(format!(
                "run `ringfence lease show {lease}` to see when the lease ended, and check what \
                 was written before you retry"
            )),
            Self::GoesOn { .. } => Some(
                "the process probably runs as another user; stop it as that user before another \
                 holder starts. To avoid this with sudo, use `sudo ringfence lease exec …`"
                    .to_owned(),
            ),
            Self::OtherFence { lease, .. } => Some(format!(
                "check the holder with `ringfence lease show {lease}`, then retry with that fence"
            )),
            Self::Usage(_)
            | Self::Local(_)
            | Self::Command { .. }
            | Self::NoGateway(_)
            | Self::Changed(..)
            | Self::BrokenPipe
            | Self::Demo(_) => None,
        }
    }
}

/// The way to retry a command without applying it twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryMode {
    /// Run the same command again.
    AsTyped,
    /// Pass the idempotency key of the first request. A new key would make a new request.
    WithItsKey,
}

fn problem_code(problem: &Problem) -> u8 {
    match problem.category {
        Category::Unauthorized | Category::Forbidden => 4,
        Category::Stale | Category::Conflict => 3,
        // Rate and capacity limits are also `Busy`, but they are not conflicts.
        Category::Busy | Category::Gone if matches!(problem.status, 409 | 410) => 3,
        Category::Invalid | Category::NotFound | Category::Internal | Category::Busy | Category::Gone => 1,
        Category::Unavailable => 5,
    }
}

fn error_code(error: &Error) -> u8 {
    match error {
        Error::Unreachable { .. } | Error::Unknown { .. } => 5,
        Error::TooLate { .. } | Error::Lost(_) => 3,
        Error::Invalid(_) => 2,
        Error::Refused { .. } | Error::Unreadable { .. } | _ => 1,
    }
}

fn next_step(error: &Error, repeat: RetryMode) -> Option<String> {
    let uncertain_key = match error {
        Error::Unreachable { last, .. } => {
            let otherwise = "check that the nodes are running and that --url or RINGFENCE_URL points to them; `ringfence up` starts a local cluster";
            return Some(
                certificate_advice(last).or_else(|| address_advice(last)).unwrap_or(otherwise).to_owned(),
            );
        }
        Error::Unknown { key, .. } => Some(key.as_ref()),
        Error::Refused { unanswered: Some(key), .. } => Some(Some(key)),
        Error::Refused { .. }
        | Error::TooLate { .. }
        | Error::Unreadable { .. }
        | Error::Invalid(_)
        | Error::Lost(_)
        | _ => None,
    };
    match (uncertain_key, repeat) {
        (Some(Some(key)), RetryMode::WithItsKey) => Some(format!(
            "an earlier request got no response; retry with --idempotency-key {} to learn the outcome",
            key.as_str()
        )),
        (Some(_), _) => {
            Some("an earlier request got no response; retry the same command to learn the outcome".to_owned())
        }
        (None, _) => error.problem().map(|problem| {
            // The API's advice mentions idempotency keys, which not every command accepts. Nothing was
            // applied, so a plain retry is safe.
            let is_to_come_again = matches!(problem.error, ErrorCode::NoLeader | ErrorCode::Overloaded)
                && problem.retry_after_ms <= Some(BRIEF_WAIT_MS);
            if is_to_come_again {
                "retry the command in a moment".to_owned()
            } else {
                Options::current().next_step(problem)
            }
        }),
    }
}

fn explain(problem: &Problem, names: &RunNames) {
    if let Some(field) = problem.field.as_ref().filter(|field| {
        // An option does not say which member of its JSON value is wrong.
        let is_member = field.split_once('.').is_some_and(|(name, _)| !name.starts_with("write_set"));
        is_member
            || problem.error != ErrorCode::InvalidField
            || Options::current().at_fault(problem).is_none()
    }) {
        output::note(&format!("field: {field}"));
    }
    if let Some(conflicts) = &problem.conflicts {
        output::note(&holders(conflicts, names));
    }
    if let Some(position) = problem.queue_position {
        output::note(&format!("queue position at timeout: {position}"));
    }
    if let Some(cycle) = &problem.cycle {
        output::note(&deadlock_table(cycle, names));
    }
    if problem.conflicts_truncated == Some(true) {
        output::note("(more conflicts are not shown)");
    }
    if problem.applied == Some(Applied::Unknown) {
        output::note("state: unknown; the request may have been applied");
    }
}

fn holders(conflicts: &[Conflict], names: &RunNames) -> String {
    let row = |conflict: &Conflict| {
        vec![
            format!("{}:{}", conflict.held_scope, conflict.held_mode),
            blocker_state(conflict.state).to_owned(),
            conflict.run.to_string(),
            conflict.lease.to_string(),
            optional(conflict.fence.as_ref()),
            optional(conflict.purpose.as_ref()),
            conflict.held_since.to_string(),
            conflict.expires_in_ms.to_string(),
        ]
    };
    let header = ["CONFLICTS WITH", "STATE", "RUN", "LEASE", "FENCE", "PURPOSE", "SINCE", "EXPIRES IN MS"];
    names.columns(&header, conflicts.iter().map(row).collect())
}

/// Returns the state label of a conflicting lease. An ended lease conflicts only during its lock delay.
const fn blocker_state(state: LeaseState) -> &'static str {
    match state {
        LeaseState::Ended => "lock_delay",
        LeaseState::Held | LeaseState::Waiting | _ => state.as_str(),
    }
}

fn deadlock_table(cycle: &[WaitsFor], names: &RunNames) -> String {
    let row = |step: &WaitsFor| {
        let (run, waits_for) = (step.run.to_string(), step.waits_for.to_string());
        vec![run, waits_for, step.lease.to_string(), step.scope.to_string()]
    };
    names.columns(&["RUN", "WAITS FOR", "LEASE", "SCOPE"], cycle.iter().map(row).collect())
}

/// Returns the next step if a connection error suggests the wrong scheme or port.
pub fn address_advice(error: &str) -> Option<&'static str> {
    let advice = [
        ("InvalidContentType", "the port does not use TLS; use an http:// URL"),
        (
            "CertificateRequired",
            "use the API port, not the peer port; if the API requires a client certificate, set --client-cert-file",
        ),
        (
            "no response",
            "check that the nodes are running, and that the URL has their API port and not the peer port",
        ),
    ];
    advice.into_iter().find(|(cause, _)| error.contains(cause)).map(|(_, next)| next)
}

/// Returns the next step if a connection error is about the node's certificate.
pub fn certificate_advice(error: &str) -> Option<&'static str> {
    let (_, cause) = error.split_once("invalid peer certificate")?;
    Some(if cause.contains("not valid for name") || cause.contains("NotValidForName") {
        "use a host name that the certificate lists, or add this one with `ringfence cluster issue --node ID=HOST --renew`"
    } else if cause.to_ascii_lowercase().contains("expired") {
        "renew the node's certificate with `ringfence cluster issue --node ID --renew`, or correct the clock"
    } else {
        "use the CA file of this cluster (--ca-file, or ca.pem in the profile), and check the clock"
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::LeaseId;
    use ringfence_protocol::{RunId, idempotency::IdempotencyKey};

    fn code(error: ErrorCode) -> u8 {
        let problem = Box::new(Problem::new(error, "x"));
        Failure::Call(Error::Refused { problem, unanswered: None }).code()
    }

    #[test]
    fn exit_code_matches_the_error_category() {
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
    fn retry_advice_names_the_key_only_if_the_command_accepts_one() {
        let key: IdempotencyKey = IdempotencyKey::from_text("k-1").unwrap();
        let unknown = |key| Failure::Call(Error::Unknown { key, tries: 1, last: String::new() });
        let next = |failure: Failure, repeat| failure.next(repeat).unwrap();
        assert!(next(unknown(Some(key.clone())), RetryMode::WithItsKey).contains("--idempotency-key k-1"));
        for (key, repeat) in [(Some(key), RetryMode::AsTyped), (None, RetryMode::WithItsKey)] {
            assert!(next(unknown(key), repeat).ends_with("retry the same command to learn the outcome"));
        }
        let problem = Box::new(Problem::new(ErrorCode::NoLeader, "x"));
        let refused = Failure::Call(Error::Refused { problem, unanswered: None });
        assert_eq!(next(refused, RetryMode::AsTyped), "retry the command in a moment");
    }

    #[test]
    fn deadlock_table_shows_each_wait_for_edge() {
        let step = |run, waits_for| WaitsFor {
            run: RunId::from_bits(run),
            waits_for: RunId::from_bits(waits_for),
            lease: LeaseId::from_bits(waits_for),
            scope: "release/prod-eu".parse().unwrap(),
        };
        let shown = deadlock_table(&[step(1, 2), step(2, 1)], &RunNames::default());
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(lines.len(), 3, "{shown}");
        let words: Vec<&str> = lines[2].split_whitespace().collect();
        let (run, other) = (RunId::from_bits(2).to_string(), RunId::from_bits(1).to_string());
        assert_eq!(words, [&*run, &*other, &*LeaseId::from_bits(1).to_string(), "release/prod-eu", "-"]);
    }

    #[test]
    fn missing_response_is_distinguished_from_a_rejection() {
        let last = String::new();
        assert_eq!(Failure::Call(Error::Unreachable { tries: 1, last: last.clone() }).code(), 5);
        assert_eq!(Failure::Call(Error::Unknown { key: None, tries: 1, last }).code(), 5);
        let source = std::io::Error::from(std::io::ErrorKind::NotFound);
        assert_eq!(Failure::Command { command: "x".into(), source }.code(), 127);
    }
}
