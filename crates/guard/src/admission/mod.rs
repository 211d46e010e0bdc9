//! Admission checks for in-process stores: the idempotency key, [`decide`], the business key, unresolved
//! operations on the resource, and the approval.
//!
//! The checks run within the write's transaction. The functions in `sql/` implement the same order for
//! PostgreSQL, and one test suite covers both.
use crate::{
    clock::Clock,
    fence::{
        Expiry, Permit, decide,
        high_water_marks::{HighWaterMarks, Realm, observe_grant},
    },
    history::local::History,
    idempotency::{
        Record, RecordId, Records, StoredResponse,
        attempt::Attempt,
        response::{Done, Outcome},
    },
    refusal::{Reason, StaleCause},
    verify::approval,
};
use ringfence_protocol::{
    OperationState,
    body::{Authority, StepKeys},
    claims::GrantClaims,
};
use std::borrow::Cow;

/// The largest timestamp that a store can represent.
const MAX_TIMESTAMP_MS: u64 = i64::MAX.cast_unsigned();

/// The inputs to a store's admission check.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Admission<'a> {
    /// The attempt.
    pub attempt: &'a Attempt,
    /// Whether the effect is transactional or external.
    pub effect: Effect,
    /// The grant expiry policy.
    pub expiry: Expiry,
    /// Response retention period, in milliseconds.
    pub retention_ms: u64,
    /// The time source. Read within the transaction, because a grant can expire while waiting for the store.
    pub clock: &'a dyn Clock,
}

/// The location of an operation's effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// In the store, committed atomically with the operation record.
    Inside,
    /// In an external system. The operation is durably claimed, then executed, then recorded.
    Outside {
        /// Time limit in milliseconds, after which the outcome is unknown.
        deadline_ms: u64,
        /// Whether the service can look up an unknown outcome, and may therefore claim the operation again.
        lookup: bool,
    },
}

/// The result of a store's admission check.
#[derive(Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// The write may proceed in this transaction.
    Permitted {
        /// The permission to write.
        permit: Permit,
        /// The operation record to store with the write.
        record: Box<Record>,
    },
    /// The operation has already completed.
    Done(Done),
    /// The attempt is rejected.
    Refused(Reason),
}

/// Checks an attempt. Raises its grant's high-water marks regardless of the verdict.
pub(crate) fn check_admission<R, E>(rows: &mut R, admission: &Admission<'_>) -> Result<Verdict, E>
where
    R: HighWaterMarks<Error = E> + Records<Error = E>,
{
    let attempt = admission.attempt;
    let (mut seen, history) = (observe_grant(rows, attempt.grant.claims())?, rows.history()?);
    history.raise(attempt.grant.claims(), &mut seen);
    let holds_fence = rows.bind_fence(attempt.grant.claims())?;
    let now_unix_ms = admission.clock.unix_ms();
    let found = rows.find(&RecordId::of(attempt))?;
    if let Some(verdict) =
        found.as_ref().and_then(|record| check_existing_record(record, admission, now_unix_ms))
    {
        return Ok(verdict);
    }
    if found.is_none()
        && let Some(verdict) = check_key_in_other_clusters(rows, &history, admission, now_unix_ms)?
    {
        return Ok(verdict);
    }
    let claims = effective_claims(attempt);
    let mut permit = match decide(&claims, &seen, attempt.command.request(), admission.expiry, now_unix_ms) {
        Ok(permit) => permit,
        Err(refusal) => return Ok(Verdict::Refused(refusal.reason)),
    };
    match attempt.check_extent() {
        Ok(needs_approval) => permit.needs_approval |= needs_approval,
        Err(reason) => return Ok(Verdict::Refused(reason)),
    }
    if !holds_fence {
        let fence = claims.fence;
        return Ok(Verdict::Refused(Reason::StaleFence { fence, newer: StaleCause::Duplicate { fence } }));
    }
    permit.version_floor = history.version_floor;
    let own = RecordId::of(attempt).realm;
    for (realm, is_adopted) in history.others(&own).filter(|_| found.is_none()).chain([(own.clone(), true)]) {
        if let Some(verdict) = check_conflicts(rows, (&realm, is_adopted), attempt, now_unix_ms)? {
            return Ok(verdict);
        }
    }
    let mut record = Record::begun_by(attempt, admission.effect.deadline_after(now_unix_ms));
    record.begun += found.map_or(0, |earlier| earlier.begun);
    if permit.needs_approval() {
        match check_approval(rows, attempt, now_unix_ms)? {
            Ok(operation) => record.approval = Some(operation),
            Err(reason) => return Ok(Verdict::Refused(reason)),
        }
    }
    if let Some(reason) = check_compensation(rows, attempt)? {
        return Ok(Verdict::Refused(reason));
    }
    if record.deadline_unix_ms.is_some() {
        rows.save(&record)?;
    }
    Ok(Verdict::Permitted { permit, record: Box::new(record) })
}

impl Effect {
    const fn deadline_after(self, now_unix_ms: u64) -> Option<u64> {
        match self {
            Self::Inside => None,
            Self::Outside { deadline_ms, .. } => {
                // Databases store the deadline as a signed integer.
                let deadline = now_unix_ms.saturating_add(deadline_ms);
                Some(if deadline > MAX_TIMESTAMP_MS { MAX_TIMESTAMP_MS } else { deadline })
            }
        }
    }

    const fn allows_reclaim(self) -> bool {
        matches!(self, Self::Outside { lookup: true, .. })
    }
}

/// Returns the effective claims: a preview needs no write authority, and an exempt write needs no approval.
fn effective_claims(attempt: &Attempt) -> Cow<'_, GrantClaims> {
    let (mut claims, request) = (Cow::Borrowed(attempt.grant.claims()), attempt.command.request());
    if attempt.preview {
        claims.to_mut().authority = Authority::Write;
    }
    if attempt.grant.0.exempts(&request.resource, &request.action) {
        claims.to_mut().scopes.iter_mut().for_each(|entry| entry.apr.clear());
    }
    claims
}

/// Checks the existing record for the idempotency key. Returns `None` if the operation may be claimed again.
///
/// A fingerprint conflict takes precedence over "in progress", so that a client never waits for another
/// command's response.
fn check_existing_record(record: &Record, admission: &Admission<'_>, now_unix_ms: u64) -> Option<Verdict> {
    let state = record.state_at(now_unix_ms);
    let business_keys = record.business_key.as_deref().zip(admission.attempt.command.business_key());
    if record.fingerprint != admission.attempt.fingerprint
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
fn check_key_in_other_clusters<R: Records>(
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
    match &record.answer {
        StoredResponse::TooLarge => Verdict::Refused(Reason::AnswerTooLarge { state: record.state }),
        StoredResponse::Answer(response) if now_unix_ms < kept_until => {
            Verdict::Done(record.replayed(response, Outcome::Replayed))
        }
        StoredResponse::Answer(_) | StoredResponse::Retired | StoredResponse::Nothing => {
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

/// Checks for another operation with the same business key, or an unresolved one on the same resource.
/// In a cluster that has not been adopted, only the business key counts.
fn check_conflicts<R: Records>(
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
    Ok(other.map(|other| Verdict::Refused(unresolved(&other, now_unix_ms))))
}

fn reuse<R: Records>(
    rows: &mut R,
    first: &Record,
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Verdict, R::Error> {
    if first.is_unresolved() {
        return Ok(Verdict::Refused(unresolved(first, now_unix_ms)));
    }
    Ok(match &first.answer {
        StoredResponse::Answer(response) => {
            let record = first.reused_by(attempt, now_unix_ms);
            rows.save(&record)?;
            Verdict::Done(record.replayed(response, Outcome::Reused))
        }
        // The attempt is rejected, so no record is stored under the new key.
        StoredResponse::TooLarge => Verdict::Refused(Reason::AnswerTooLarge { state: first.state }),
        StoredResponse::Retired | StoredResponse::Nothing => {
            Verdict::Refused(Reason::KeyRetired { state: first.state })
        }
    })
}

/// Checks that the approval is valid for this attempt and unused. Each step of an operation has its own
/// statement and key.
fn check_approval<R: Records<Error = E> + HighWaterMarks<Error = E>, E>(
    rows: &mut R,
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Result<ringfence_protocol::OperationId, Reason>, E> {
    let Some(approval) = &attempt.approval else {
        return Ok(Err(Reason::ApprovalRequired));
    };
    let claims = approval.claims();
    let id = RecordId::of(attempt);
    let realm = Realm { cluster: claims.iss, tenant: claims.tenant.clone() };
    if rows.approval_consumer(&realm, claims.operation, &claims.key)?.is_some_and(|user| user != id) {
        return Ok(Err(Reason::ApprovalConsumed));
    }
    if let Some(id) = approval.0.approval
        && rows.is_withdrawn(claims.iss, id)?
    {
        return Ok(Err(Reason::ApprovalWithdrawn));
    }
    Ok(approval::check(&approval.0, attempt, now_unix_ms).map(|()| claims.operation))
}

/// Checks that a compensating write refers to a step that took effect in this store, and that it would not
/// undo another operation's later change.
///
/// May reject a valid compensation if versions do not increase by exactly one.
fn check_compensation<R: Records>(rows: &mut R, attempt: &Attempt) -> Result<Option<Reason>, R::Error> {
    let Some((operation, place)) = StepKeys::taken_back(attempt.key.as_str()) else {
        return Ok(None);
    };
    let RecordId { realm, principal, .. } = RecordId::of(attempt);
    let mut of_it = rows.steps_of(&realm, &principal, operation)?;
    of_it.retain(|record| record.request.resource == attempt.command.request().resource);
    let key = StepKeys::of(operation, place).key;
    let Some(step) = of_it.iter().find(|record| *record.id.key == *key && record.has_had_effect()) else {
        return Ok(Some(Reason::NothingToTakeBack));
    };
    let expected = attempt.expected.as_ref().filter(|expected| !expected.is_unstated());
    let is_own = match (expected, step.made) {
        // The route does not check versions, or a preview omitted the version.
        (None, _) => true,
        // The step deleted the resource, so the compensation must recreate it.
        (Some(expected), None) => expected.versions().is_empty(),
        (Some(expected), Some(made)) => matches!(expected.versions(), [only] if *only >= made && {
            let own = of_it.iter().filter(|it| it.made > Some(made) && it.made <= Some(*only));
            own.count() as u64 == only.get() - made.get()
        }),
    };
    Ok((!is_own).then(|| Reason::compensation_conflict(step.made, attempt.expected.as_ref())))
}
