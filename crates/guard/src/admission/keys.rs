//! The checks that make a write take effect once: its idempotency key, its business key, and the unresolved operations on
//! its resource.
use super::{
    records::Records,
    verdict::{Admission, Effect, Verdict},
};
use crate::{
    history::History,
    idempotency::{Record, RecordId, StoredResponse, attempt::Attempt, response::Outcome},
    realm::Realm,
    refusal::Reason,
};
use ringfence_protocol::OperationState;

/// Checks the existing record for the idempotency key. Returns `None` if the operation may be claimed again.
///
/// A fingerprint conflict takes precedence over "in progress", so that a client never waits for another
/// command's response.
pub(super) fn check_existing_record(
    record: &Record,
    admission: &Admission<'_>,
    now_unix_ms: u64,
) -> Option<Verdict> {
    let state = record.state_at(now_unix_ms);
    let business_keys = record.business_key.as_deref().zip(admission.attempt.command.business_key());
    if !admission.attempt.matches(record.fingerprint)
        || business_keys.is_some_and(|(first, now)| first != now)
    {
        return Some(Verdict::Refused(Reason::FingerprintConflict { state }));
    }
    if state.is_terminal() {
        return Some(completed_verdict(record, admission.retention_ms, now_unix_ms));
    }
    if state != OperationState::Unknown || !admission.effect.allows_reclaim() {
        return Some(Verdict::Refused(unresolved(record, now_unix_ms)));
    }
    // Wait for the deadline: an earlier lookup at the provider could miss a call that is still in flight.
    let left_ms = record.left_ms(now_unix_ms);
    left_ms.is_some().then_some(Verdict::Refused(Reason::OperationInProgress { left_ms }))
}

/// Without a decision, only a record for the same resource counts, so that clusters which share the store can have equal keys.
pub(super) fn check_key_in_other_clusters<R: Records>(
    rows: &mut R,
    history: &History,
    admission: &Admission<'_>,
    now_unix_ms: u64,
) -> Result<Option<Verdict>, R::Error> {
    let id = RecordId::of(admission.attempt);
    for (realm, is_adopted) in history.others(&id.realm) {
        let Some(record) = rows.find(&RecordId { realm, ..id.clone() })? else { continue };
        if is_adopted {
            // An unknown effect is never claimed again, because its provider knows it by another stable key.
            return Ok(check_existing_record(
                &record,
                &Admission { effect: Effect::Inside, ..*admission },
                now_unix_ms,
            ));
        }
        if record.request.resource == admission.attempt.command.request().resource {
            return Ok(Some(Verdict::Refused(Reason::OtherCluster(record.id.realm.cluster))));
        }
    }
    Ok(None)
}

fn completed_verdict(record: &Record, retention_ms: u64, now_unix_ms: u64) -> Verdict {
    let kept_until = record.ended_unix_ms.unwrap_or_default().saturating_add(retention_ms);
    match &record.response {
        StoredResponse::TooLarge => {
            Verdict::Refused(Reason::AnswerTooLarge { state: record.state, headers: Vec::new() })
        }
        StoredResponse::Kept(response) if now_unix_ms < kept_until => {
            Verdict::Done(record.replayed(response, Outcome::Replayed))
        }
        StoredResponse::Kept(_) | StoredResponse::Retired | StoredResponse::Nothing => {
            Verdict::Refused(Reason::KeyRetired { state: record.state })
        }
    }
}

fn unresolved(record: &Record, now_unix_ms: u64) -> Reason {
    if record.state_at(now_unix_ms) == OperationState::Unknown {
        return Reason::OutcomeUnknown;
    }
    let left = record.deadline_unix_ms.map(|deadline| deadline.saturating_sub(now_unix_ms));
    Reason::OperationInProgress { left_ms: left }
}

/// Like [`unresolved`], for the operation of another key, which the caller does not know.
fn blocked_by(other: &Record, now_unix_ms: u64) -> Reason {
    if other.state_at(now_unix_ms) != OperationState::Unknown {
        return unresolved(other, now_unix_ms);
    }
    Reason::BlockedByUnknown { principal: other.id.principal.clone(), key: other.id.key.clone() }
}

/// Checks for another operation with the same business key, or an unresolved one on the same resource.
///
/// Only an attempt whose key is new is also compared with the records of other clusters.
pub(super) fn check_conflicts<R: Records>(
    rows: &mut R,
    history: &History,
    attempt: &Attempt,
    is_new: bool,
    now_unix_ms: u64,
) -> Result<Option<Verdict>, R::Error> {
    let own = RecordId::of(attempt).realm;
    for (realm, is_adopted) in history.others(&own).filter(|_| is_new).chain([(own.clone(), true)]) {
        if let Some(verdict) = check_conflicts_in(rows, (&realm, is_adopted), attempt, now_unix_ms)? {
            return Ok(Some(verdict));
        }
    }
    Ok(None)
}

/// In a cluster that has not been adopted, only the business key counts.
fn check_conflicts_in<R: Records>(
    rows: &mut R,
    (realm, is_adopted): (&Realm, bool),
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Option<Verdict>, R::Error> {
    let id = RecordId::of(attempt);
    let request = attempt.command.request();
    if let Some(business_key) = attempt.command.business_key()
        && let Some(first) = rows.find_by_business_key(realm, request, business_key)?
        && first.id != id
    {
        if !is_adopted {
            return Ok(Some(Verdict::Refused(Reason::OtherCluster(realm.cluster))));
        }
        return reuse(rows, &first, attempt, now_unix_ms).map(Some);
    }
    let other = rows.unresolved_on(realm, &request.resource, &id)?.filter(|_| is_adopted);
    Ok(other.map(|other| Verdict::Refused(blocked_by(&other, now_unix_ms))))
}

fn reuse<R: Records>(
    rows: &mut R,
    first: &Record,
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Verdict, R::Error> {
    if first.is_unresolved() {
        return Ok(Verdict::Refused(blocked_by(first, now_unix_ms)));
    }
    Ok(match &first.response {
        StoredResponse::Kept(response) => {
            let record = first.reused_by(attempt, now_unix_ms);
            rows.save(&record)?;
            Verdict::Done(record.replayed(response, Outcome::Reused))
        }
        // The attempt is rejected, so no record is stored under the new key.
        StoredResponse::TooLarge => {
            Verdict::Refused(Reason::AnswerTooLarge { state: first.state, headers: Vec::new() })
        }
        StoredResponse::Retired | StoredResponse::Nothing => {
            Verdict::Refused(Reason::KeyRetired { state: first.state })
        }
    })
}
