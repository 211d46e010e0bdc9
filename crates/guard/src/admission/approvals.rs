//! The checks of a write that needs approval, and of one that compensates a step of an operation.
use crate::{
    fence::high_water_marks::{HighWaterMarks, Realm},
    idempotency::{RecordId, Records, attempt::Attempt},
    refusal::Reason,
    verify::approval,
};
use ringfence_protocol::body::StepKeys;

/// Checks that the approval is valid for this attempt and unused. Each step of an operation has its own
/// statement and key.
pub(super) fn check_approval<R: Records<Error = E> + HighWaterMarks<Error = E>, E>(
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
pub(super) fn check_compensation<R: Records>(
    rows: &mut R,
    attempt: &Attempt,
) -> Result<Option<Reason>, R::Error> {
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
