//! The order of the contract, for stores that live in this process: the record of the key, then what [`decide`] says,
//! then what else is under way on the resource, the business key, and the approval.
//!
//! Runs within the transaction of the write. For PostgreSQL the same order is in `sql/`, and one suite plays both.
use crate::{
    answer::{Done, Outcome},
    approval,
    attempt::Attempt,
    clock::Clock,
    decide::{Expiry, Permit, decide},
    marks::{Marks, Realm, see},
    record::{Kept, Record, RecordId, Records},
    refusal::{Newer, Reason},
};
use ringfence_protocol::{
    OperationState,
    body::{Authority, StepKeys},
    claims::GrantClaims,
};
use std::borrow::Cow;

/// The latest time that a store can keep.
const LATEST: u64 = i64::MAX.cast_unsigned();

/// What a store is asked to judge.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Admission<'a> {
    /// The attempt.
    pub attempt: &'a Attempt,
    /// Where its effect is.
    pub effect: Effect,
    /// Whether the wall clock has a say.
    pub expiry: Expiry,
    /// How long answers are given again, in milliseconds.
    pub retention_ms: u64,
    /// Read within the transaction: what waited for the store did not thereby stay valid.
    pub clock: &'a dyn Clock,
}

/// Where the effect of an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effect {
    /// In the store, in the transaction that also keeps the record: nothing is ever in between.
    Inside,
    /// Elsewhere: claimed durably first, then done, then recorded.
    Outside {
        /// How long it may take, in milliseconds. After that it is unknown what became of it.
        deadline_ms: u64,
        /// Whether the service can find out what became of an unknown one, and so may begin it again.
        lookup: bool,
    },
}

/// What a store judged.
#[derive(Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// The write may be made, in this transaction.
    Permitted {
        /// By whom.
        permit: Permit,
        /// The record to be kept with it.
        record: Box<Record>,
    },
    /// It was done before.
    Done(Done),
    /// It is refused.
    Refused(Reason),
}

/// Judges one attempt, and raises the marks of its grant whatever comes of it.
pub(crate) fn judge<R, E>(rows: &mut R, admission: &Admission<'_>) -> Result<Verdict, E>
where
    R: Marks<Error = E> + Records<Error = E>,
{
    let attempt = admission.attempt;
    let seen = see(rows, attempt.grant.claims())?;
    let holds_fence = rows.bind_fence(attempt.grant.claims())?;
    let now_unix_ms = admission.clock.unix_ms();
    let found = rows.find(&RecordId::of(attempt))?;
    if let Some(verdict) = found.as_ref().and_then(|record| earlier(record, admission, now_unix_ms)) {
        return Ok(verdict);
    }
    let claims = judged_claims(attempt);
    let permit = match decide(&claims, &seen, attempt.command.request(), admission.expiry, now_unix_ms) {
        Ok(permit) => permit,
        Err(refusal) => return Ok(Verdict::Refused(refusal.reason)),
    };
    if !holds_fence {
        let fence = claims.fence;
        return Ok(Verdict::Refused(Reason::StaleFence { fence, newer: Newer::Duplicate { fence } }));
    }
    if let Some(verdict) = in_the_way(rows, attempt, now_unix_ms)? {
        return Ok(verdict);
    }
    let mut record = Record::begun_by(attempt, admission.effect.deadline_after(now_unix_ms));
    record.begun += found.map_or(0, |earlier| earlier.begun);
    if permit.needs_approval() {
        match approved(rows, attempt, now_unix_ms)? {
            Ok(operation) => record.approval = Some(operation),
            Err(reason) => return Ok(Verdict::Refused(reason)),
        }
    }
    if let Some(reason) = lack_of_step(rows, attempt)? {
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
                // Databases keep it as a signed number.
                let deadline = now_unix_ms.saturating_add(deadline_ms);
                Some(if deadline > LATEST { LATEST } else { deadline })
            }
        }
    }

    const fn may_begin_again(self) -> bool {
        matches!(self, Self::Outside { lookup: true, .. })
    }
}

/// The claims as they apply to this attempt: a preview needs no write authority, and an exempt write no approval.
fn judged_claims(attempt: &Attempt) -> Cow<'_, GrantClaims> {
    let (mut claims, request) = (Cow::Borrowed(attempt.grant.claims()), attempt.command.request());
    if attempt.preview {
        claims.to_mut().authority = Authority::Write;
    }
    if attempt.grant.0.exempts(&request.resource, &request.action) {
        claims.to_mut().scopes.iter_mut().for_each(|entry| entry.apr.clear());
    }
    claims
}

/// What the record of the same key says; `None`: the operation may be begun (again).
///
/// Another meaning comes first, even while the first is under way: whoever sends it must not wait for an answer that
/// isn't theirs.
fn earlier(record: &Record, admission: &Admission<'_>, now_unix_ms: u64) -> Option<Verdict> {
    let state = record.state_at(now_unix_ms);
    let business_keys = record.business_key.as_deref().zip(admission.attempt.command.business_key());
    if record.fingerprint != admission.attempt.fingerprint
        || business_keys.is_some_and(|(first, now)| first != now)
    {
        return Some(Verdict::Refused(Reason::FingerprintConflict { state }));
    }
    if state.is_terminal() {
        return Some(over(record, admission.retention_ms, now_unix_ms));
    }
    if state != OperationState::Unknown || !admission.effect.may_begin_again() {
        return Some(Verdict::Refused(unresolved(record, now_unix_ms)));
    }
    // Whoever asked the provider before that could find nothing of a call that is still on its way.
    let left_ms = record.left_ms(now_unix_ms);
    left_ms.is_some().then_some(Verdict::Refused(Reason::OperationInProgress { left_ms }))
}

fn over(record: &Record, retention_ms: u64, now_unix_ms: u64) -> Verdict {
    let kept_until = record.ended_unix_ms.unwrap_or_default().saturating_add(retention_ms);
    match &record.answer {
        Kept::TooLarge => Verdict::Refused(Reason::AnswerTooLarge { state: record.state }),
        Kept::Answer(answer) if now_unix_ms < kept_until => {
            Verdict::Done(record.replayed(answer, Outcome::Replayed))
        }
        Kept::Answer(_) | Kept::Retired | Kept::Nothing => {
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

/// Another operation that is about the same thing, or not over on the same resource.
fn in_the_way<R: Records>(
    rows: &mut R,
    attempt: &Attempt,
    now_unix_ms: u64,
) -> Result<Option<Verdict>, R::Error> {
    let id = RecordId::of(attempt);
    let request = attempt.command.request();
    if let Some(business_key) = attempt.command.business_key()
        && let Some(first) = rows.holder_of(&id.realm, request, business_key)?
        && first.id != id
    {
        return reuse(rows, &first, attempt, now_unix_ms).map(Some);
    }
    let other = rows.unresolved_on(&id.realm, &request.resource, &id)?;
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
        Kept::Answer(answer) => {
            let record = first.reused_by(attempt, now_unix_ms);
            rows.save(&record)?;
            Verdict::Done(record.replayed(answer, Outcome::Reused))
        }
        // Refused, and so nothing is kept under the new key.
        Kept::TooLarge => Verdict::Refused(Reason::AnswerTooLarge { state: first.state }),
        Kept::Retired | Kept::Nothing => Verdict::Refused(Reason::KeyRetired { state: first.state }),
    })
}

/// The approval serves the operation that it was given for, once: each step of one has a statement for a key of its own.
fn approved<R: Records<Error = E> + Marks<Error = E>, E>(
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
    if rows.user_of(&realm, claims.operation, &claims.key)?.is_some_and(|user| user != id) {
        return Ok(Err(Reason::ApprovalConsumed));
    }
    if let Some(id) = approval.0.approval
        && rows.is_withdrawn(claims.iss, id)?
    {
        return Ok(Err(Reason::ApprovalWithdrawn));
    }
    Ok(approval::check(&approval.0, attempt, now_unix_ms).map(|()| claims.operation))
}

/// What takes back a step of an operation needs one that was done here, and that nobody else has written since: their change would
/// be taken back with it. Where versions don't grow by one it is refused too often.
fn lack_of_step<R: Records>(rows: &mut R, attempt: &Attempt) -> Result<Option<Reason>, R::Error> {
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
        // A route that compares none, or a preview without one.
        (None, _) => true,
        // What was deleted, and is made anew.
        (Some(expected), None) => expected.versions().is_empty(),
        (Some(expected), Some(made)) => matches!(expected.versions(), [only] if *only >= made && {
            let own = of_it.iter().filter(|it| it.made > Some(made) && it.made <= Some(*only));
            own.count() as u64 == only.get() - made.get()
        }),
    };
    Ok((!is_own).then(|| Reason::taking_back_more(step.made, attempt.expected.as_ref())))
}
