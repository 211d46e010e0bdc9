//! Admission checks for in-process stores: the idempotency key, [`decide`], the business key, unresolved
//! operations on the resource, and the approval.
//!
//! The checks run within the write's transaction. The functions in `sql/` implement the same order for
//! PostgreSQL, and one test suite covers both.
mod approvals;
mod extent;
mod keys;
pub(crate) mod records;
pub(crate) mod route;
mod statement;
mod verdict;

use crate::{
    fence::{
        decide,
        high_water_marks::{HighWaterMarks, observe_grant},
    },
    idempotency::{Record, RecordId, attempt::Attempt, upgrade},
    refusal::{Reason, StaleCause},
};
use approvals::check_approval;
use keys::{check_conflicts, check_existing_record, check_key_in_other_clusters};
use records::Records;
use ringfence_protocol::{api::Authority, claims::GrantClaims};
use std::borrow::Cow;
pub use verdict::{Admission, Effect, Verdict};

/// Checks an attempt. Raises its grant's high-water marks regardless of the verdict.
pub(crate) fn check_admission<R, E>(rows: &mut R, admission: &Admission<'_>) -> Result<Verdict, E>
where
    R: HighWaterMarks<Error = E> + Records<Error = E>,
{
    let attempt = admission.attempt;

    // Even a rejected attempt shows that its fence was issued, so every earlier holder is stale from now on.
    let (mut seen, history) = (observe_grant(rows, attempt.grant.claims())?, rows.history()?);
    history.raise(attempt.grant.claims(), &mut seen);
    let holds_fence = rows.bind_fence(attempt.grant.claims())?;

    // The key comes before the fence, so that a holder whose lease has ended can still learn the outcome of its write.
    let now_unix_ms = admission.clock.unix_ms();
    let found = rows.find(&RecordId::of(attempt))?;
    let earlier_verdict = match &found {
        Some(record) => check_existing_record(record, admission, now_unix_ms),
        None => check_key_in_other_clusters(rows, &history, admission, now_unix_ms)?,
    };
    if let Some(verdict) = earlier_verdict {
        return Ok(verdict);
    }

    // The grant must cover the write, and no later holder may have been seen.
    let claims = effective_claims(attempt);
    let mut permit = match decide(&claims, &seen, attempt.command.request(), admission.expiry, now_unix_ms) {
        Ok(permit) => permit,
        Err(refusal) => return Ok(Verdict::Refused(refusal.reason)),
    };
    match attempt.check_extent() {
        Ok(needs_approval) => permit.needs_approval |= needs_approval,
        Err(reason) => return Ok(Verdict::Refused(reason)),
    }

    // Equal fences cannot order two leases, so only the first lease that was seen with a fence may use it.
    if !holds_fence {
        let fence = claims.fence;
        return Ok(Verdict::Refused(Reason::StaleFence { fence, newer: StaleCause::Duplicate { fence } }));
    }
    permit.version_floor = history.version_floor;

    if let Some(verdict) = check_conflicts(rows, &history, attempt, found.is_none(), now_unix_ms)? {
        return Ok(verdict);
    }
    let mut record = Record::begun_by(attempt, admission.effect.deadline_after(now_unix_ms));
    record.begun += found.map_or(0, |earlier| earlier.begun);

    // The features that are built on leases.
    if upgrade::is_compensation(attempt.key.as_str()) {
        return Ok(Verdict::Refused(Reason::Compensation));
    }
    if permit.needs_approval() {
        match check_approval(rows, attempt, now_unix_ms)? {
            Ok(operation) => record.approval = Some(operation),
            Err(reason) => return Ok(Verdict::Refused(reason)),
        }
    }

    // An external effect cannot be rolled back, so its claim is stored before it starts.
    if record.deadline_unix_ms.is_some() {
        rows.save(&record)?;
    }
    Ok(Verdict::Permitted { permit, record: Box::new(record) })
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
