//! The check of a stored response's route.
use super::verdict::Verdict;
use crate::{
    Reason,
    idempotency::{
        attempt::Attempt,
        response::Outcome,
        route::{COMMAND_HEADER, HEADER},
    },
};

/// Returns whether a stored header is for the guard's own use.
fn is_private(name: &str) -> bool {
    matches!(name, HEADER | COMMAND_HEADER)
}

/// Rejects the replay of another route's response.
pub(crate) fn check(verdict: Verdict, attempt: &Attempt) -> Verdict {
    let Verdict::Done(mut done) = verdict else { return verdict };
    let routes = done.response.header(HEADER).zip(attempt.route.as_deref());
    // The extracted form of this request can be the whole of another, as when that one has `null` for an absent member.
    let commands = done.response.header(COMMAND_HEADER).zip(attempt.extracted_fingerprint);
    let is_other = routes.is_some_and(|(stored, own)| stored != own)
        || commands.is_some_and(|(stored, extracted)| stored == extracted.to_string());
    if done.outcome == Outcome::Replayed && is_other {
        return Verdict::Refused(Reason::FingerprintConflict { state: done.state });
    }
    done.response.headers.retain(|(name, _)| !is_private(name));
    Verdict::Done(done)
}
