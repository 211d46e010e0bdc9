//! The decisions about a write: what to do with a claimed operation, and whether to resend. Nothing here does I/O.
use crate::{
    request::claim::{is_redirected, is_same_request},
    response::Buffered,
};
use ringfence_protocol::{
    OperationState,
    api::{ClaimOutcome, Operation},
    gateway::{AttemptOutcome, GatewayClaim, MARKER},
};
use std::time::Duration;
use tracing::debug;

/// Resends within one request. The agent's retry can cause more.
const MAX_RESENDS: u32 = 2;
/// The pause before the first resend. It grows by as much for each further one.
const RESEND_PAUSE: Duration = Duration::from_millis(100);

/// The relation between a request and the operation that its claim returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The operation was claimed for this request.
    Same,
    /// The request is the same, but the configuration now sends it elsewhere than its approver saw.
    Redirected,
    /// The request is the same, but another principal owns the operation, so its command is redacted.
    OtherPrincipal,
    /// The operation has the request's business key, but was claimed for another request.
    OtherRequest,
    /// The operation has the request's idempotency key, but was claimed for another request.
    KeyReused,
}

impl Relation {
    pub(crate) fn of(operation: &Operation, claim: &GatewayClaim) -> Self {
        if !is_same_request(operation, claim) {
            let shares_business_key = operation.outcome == Some(ClaimOutcome::Reused);
            return if shares_business_key { Self::OtherRequest } else { Self::KeyReused };
        }

        let is_redacted = operation.command.as_ref().is_none_or(|command| command.value()[MARKER].is_null());
        if is_redacted {
            Self::OtherPrincipal
        } else if is_redirected(operation, claim) {
            Self::Redirected
        } else {
            Self::Same
        }
    }
}

/// The next step of a write. Only `Execute` and `Recover` can send anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Execute,
    Recover,
    Replay,
    Reject(Rejection),
}

/// The reason for not sending a write now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejection {
    KeyReused,
    Redirected,
    BusinessKeyHeld,
    BusinessKeyUsed,
    Canceled,
    AwaitingApproval,
    InProgress,
    Unknown,
}

/// Chooses the next step. A request is never sent under the operation, and so the approval, of another.
pub(crate) const fn next_step(state: OperationState, relation: Relation) -> Step {
    use OperationState::{AwaitingApproval, Canceled, Failed, Queued, Succeeded, Unknown};
    match (state, relation) {
        (_, Relation::KeyReused) => Step::Reject(Rejection::KeyReused),
        (Succeeded | Failed, Relation::OtherRequest) => Step::Reject(Rejection::BusinessKeyUsed),
        (Succeeded | Failed, _) => Step::Replay,
        (Canceled, _) => Step::Reject(Rejection::Canceled),
        (Queued | AwaitingApproval, Relation::Redirected) => Step::Reject(Rejection::Redirected),
        (Queued | AwaitingApproval, Relation::OtherRequest) => Step::Reject(Rejection::BusinessKeyHeld),
        (AwaitingApproval, _) => Step::Reject(Rejection::AwaitingApproval),
        (Queued, Relation::Same) => Step::Execute,
        (Unknown, Relation::Same) => Step::Recover,
        (Unknown, _) => Step::Reject(Rejection::Unknown),
        _ => Step::Reject(Rejection::InProgress),
    }
}

/// Whether the cluster accepted the outcome of a first attempt. `state` is `None` if the report failed.
pub(super) const fn is_settled(outcome: AttemptOutcome, state: Option<OperationState>) -> bool {
    matches!(
        (outcome, state),
        (AttemptOutcome::Succeeded, Some(OperationState::Succeeded))
            | (AttemptOutcome::Failed, Some(OperationState::Failed))
            | (AttemptOutcome::NoEffect, Some(OperationState::Queued | OperationState::Canceled))
    )
}

/// The responses to a write of unknown outcome, and the resends that this request may still make.
pub(super) struct Resends {
    /// The first whole response that this request received.
    pub(super) first: Option<Buffered>,
    /// The response to the latest attempt.
    pub(super) last: Option<Buffered>,
    /// The response that says most about the write.
    pub(super) informative: Option<Buffered>,
    count: u32,
    wait_left: Duration,
}

impl Resends {
    /// `stored` is the response that an earlier request left with the operation.
    pub(super) const fn new(stored: Option<Buffered>, max_wait: Duration) -> Self {
        Self { first: None, last: None, informative: stored, count: 0, wait_left: max_wait }
    }

    pub(super) fn record(&mut self, response: Option<Buffered>) {
        let is_accepted =
            |response: &Option<Buffered>| response.as_ref().is_some_and(|it| it.status.as_u16() < 400);
        // An accepted request says more about the write than a later error.
        if response.is_some() && (is_accepted(&response) || !is_accepted(&self.informative)) {
            self.informative.clone_from(&response);
        }

        if self.first.is_none() {
            self.first = response.clone().filter(|response| response.is_complete);
        }
        self.last = response;
    }

    /// Returns the pause before the next resend, or `None` to stop. `is_safe` is the cluster's permission to resend.
    pub(super) fn next_pause(&mut self, is_safe: bool) -> Option<Duration> {
        if !is_safe {
            debug!("the write is not resent: another send is not known to be safe");
            return None;
        }
        if self.informative.as_ref().is_some_and(|response| response.forbids_resend) {
            debug!("the write is not resent: the upstream's response rules that out");
            return None;
        }
        if self.count == MAX_RESENDS {
            debug!("the write is not resent: this request has used all of its resends");
            return None;
        }

        let requested = self.last.as_ref().and_then(Buffered::retry_after).unwrap_or_default();
        let Some(wait_left) = self.wait_left.checked_sub(requested) else {
            debug!("the write is not resent: the upstream asks for a pause beyond the wait limit");
            return None;
        };

        self.wait_left = wait_left;
        self.count += 1;
        Some(requested.max(RESEND_PAUSE * self.count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use OperationState::{AwaitingApproval, Canceled, Failed, Queued, Running, Succeeded, Unknown};

    const STATES: [OperationState; 7] =
        [AwaitingApproval, Queued, Running, Unknown, Succeeded, Failed, Canceled];
    const SECOND: Duration = Duration::from_secs(1);

    fn response(status: u16, retry_after: Option<&str>) -> Buffered {
        let headers = retry_after.map(|wait| (http::header::RETRY_AFTER, wait.parse().unwrap()));
        Buffered::new(status.try_into().unwrap(), headers.into_iter().collect(), None)
    }

    #[test]
    fn only_the_request_that_was_claimed_is_ever_sent() {
        use Relation::{KeyReused, OtherPrincipal, OtherRequest, Redirected, Same};
        let cases = STATES.into_iter().flat_map(|state| {
            [Same, Redirected, OtherPrincipal, OtherRequest, KeyReused]
                .map(|relation| (state, relation, next_step(state, relation)))
        });
        let sending: Vec<_> =
            cases.filter(|(.., step)| matches!(step, Step::Execute | Step::Recover)).collect();
        assert_eq!(sending, [(Queued, Same, Step::Execute), (Unknown, Same, Step::Recover)]);
    }

    #[test]
    fn a_finished_write_is_replayed_unless_its_key_was_reused() {
        for state in [Succeeded, Failed] {
            assert_eq!(next_step(state, Relation::Redirected), Step::Replay);
            assert_eq!(next_step(state, Relation::OtherRequest), Step::Reject(Rejection::BusinessKeyUsed));
            assert_eq!(next_step(state, Relation::KeyReused), Step::Reject(Rejection::KeyReused));
        }
    }

    #[test]
    fn an_outcome_that_the_cluster_did_not_record_settles_nothing() {
        use AttemptOutcome as Outcome;
        assert!(
            is_settled(Outcome::Succeeded, Some(Succeeded)) && is_settled(Outcome::NoEffect, Some(Queued))
        );
        for outcome in [Outcome::Succeeded, Outcome::Failed, Outcome::NoEffect] {
            assert!(!is_settled(outcome, None) && !is_settled(outcome, Some(Unknown)), "{outcome:?}");
        }
        assert!(STATES.iter().all(|state| !is_settled(Outcome::Unknown, Some(*state))));
    }

    #[test]
    fn a_write_is_resent_twice_and_only_while_that_is_safe() {
        let mut resends = Resends::new(None, SECOND);
        assert_eq!(resends.next_pause(false), None);
        assert_eq!(
            [(); 3].map(|()| resends.next_pause(true)),
            [Some(RESEND_PAUSE), Some(2 * RESEND_PAUSE), None]
        );
        let executed_preview = Buffered { forbids_resend: true, ..response(200, None) };
        assert_eq!(Resends::new(Some(executed_preview), SECOND).next_pause(true), None);
    }

    #[test]
    fn retry_after_is_honoured_within_the_wait_limit() {
        let mut resends = Resends::new(None, 3 * SECOND);
        resends.record(Some(response(503, Some("2"))));
        assert_eq!([(); 2].map(|()| resends.next_pause(true)), [Some(2 * SECOND), None]);
    }

    #[test]
    fn an_accepted_response_outlasts_later_errors() {
        let mut resends = Resends::new(None, SECOND);
        for (status, informative) in
            [(Some(500), 500), (Some(503), 503), (Some(202), 202), (Some(500), 202), (None, 202)]
        {
            resends.record(status.map(|status| response(status, None)));
            assert_eq!(resends.informative.as_ref().unwrap().status, informative);
            assert_eq!(resends.last.as_ref().map(|last| last.status.as_u16()), status);
        }
    }
}
