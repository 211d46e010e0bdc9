//! Operations that are over, whose details this node has on its disk.
use super::{
    answer::Failure,
    call::{Call, Consistency},
    query::PageOf,
};
use crate::audit::{FindError, Wanted};
use ringfence_core::{Archived, Kept, Listed, OperationFilter, Refusal, outcome::Thing, tell_operation};
use ringfence_protocol::{
    ErrorCode, OperationId,
    body::{Approval, Operation},
};

/// The operation that the state has found.
pub(super) async fn read(call: &Call, place: Archived) -> Result<Operation, Failure> {
    let found = call.app.consensus.archive().read(place).await?;
    let operation = found.ok_or_else(|| Failure::refused(Refusal::NotFound(Thing::Operation)))?;
    Ok(Operation { outcome: place.outcome, ..operation })
}

/// An operation, wherever it is.
pub(super) async fn whole(call: &Call, kept: Kept) -> Result<Operation, Failure> {
    let operation = match kept {
        Kept::Here(operation) => *operation,
        Kept::Archived(place) => read(call, place).await?,
    };
    check_allowed(call, &operation).await?;
    Ok(operation)
}

/// Rejects an operation outside the caller's `allow` list. The state machine cannot check archived ones.
pub(super) async fn check_allowed(call: &Call, operation: &Operation) -> Result<(), Failure> {
    call.read(Consistency::Stale, |state, subject, _| {
        state.check_allowed(subject, &operation.resource, &operation.steps)
    })
    .await
    .map(drop)
}

/// Adds to an approval what it says of its operation, where that has left memory.
pub(super) async fn complete_approval(call: &Call, approval: &mut Approval) -> Result<(), Failure> {
    let Some(operation) = approval.operation_id.filter(|_| approval.fingerprint.is_none()) else {
        return Ok(());
    };
    let found = call.read(Consistency::Stale, |state, subject, _| state.read_operation(subject, operation));
    let operation = whole(call, found.await?.0).await?;
    tell_operation(approval, &operation);
    Ok(())
}

/// What the state has of a page, with what belongs between it.
pub(super) async fn complete(
    call: &Call,
    listed: Listed,
    filter: OperationFilter,
    page: &PageOf<OperationId>,
) -> Result<Vec<Operation>, Failure> {
    let Listed { tenant, mut operations, archived: numbers } = listed;
    let wanted = Wanted { tenant, filter, numbers, after: page.after, limit: page.with_one_more() };
    operations.extend(call.app.consensus.archive().find(wanted).await?);
    operations.sort_unstable_by_key(|operation| operation.id);
    operations.truncate(page.with_one_more());
    Ok(operations)
}

impl From<FindError> for Failure {
    fn from(error: FindError) -> Self {
        match error {
            FindError::Incomplete | FindError::Rebuilding | FindError::Differs => {
                Self::new(ErrorCode::IndexRebuilding, error.to_string())
            }
            FindError::Files(_) | FindError::Stopped(_) => Self::internal("reading the journal", error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_meets_a_lost_index_is_told_to_come_back_and_not_that_there_is_nothing() {
        for error in [FindError::Rebuilding, FindError::Incomplete] {
            let response = Failure::from(error).render("id");
            assert_eq!(response.status(), 503);
            assert!(response.headers().contains_key("retry-after"));
        }
    }
}
