//! Lookup of finished operations in the node's on-disk archive.
use super::visibility::{self, Access};
use crate::{
    audit::{ArchiveQuery, FindError},
    http::{
        extract::{
            call::{Call, Consistency},
            query::PageRequest,
        },
        response::ApiError,
    },
};
use ringfence_core::{
    Archived, Now, OperationFilter, OperationListing, OperationRef, OperationRefusal, Refusal, State,
    StoredOperation, Subject, fill_operation_details, outcome::ObjectKind,
};
use ringfence_protocol::{
    ErrorCode, OperationId,
    api::{Approval, Operation},
};
use std::ops::ControlFlow;

/// Reads the archived operation at the position returned by the state machine.
pub(crate) async fn read(call: &Call, place: Archived) -> Result<Operation, ApiError> {
    let found = call.app.consensus.archive().read(place).await?;
    let mut operation = found.ok_or_else(|| ApiError::refused(Refusal::NotFound(ObjectKind::Operation)))?;
    operation.outcome = place.outcome;
    Ok(operation)
}

/// Reads the state as the caller, with the archive entry for `reference` loaded if it is only on disk.
pub(crate) async fn read_state<T>(
    call: &Call,
    consistency: Consistency,
    reference: Option<OperationRef<'_>>,
    mut read: impl FnMut(&State, &Subject, Now) -> Result<T, Refusal>,
) -> Result<(T, u64), ApiError> {
    let found = call.read(consistency, |state, subject, now| {
        Ok(match reference.and_then(|reference| state.lookup_for(subject, reference)) {
            None => ControlFlow::Break(read(state, subject, now)?),
            Some(key) => ControlFlow::Continue((key, Box::new(state.clone()), subject.clone(), now)),
        })
    });
    match found.await? {
        (ControlFlow::Break(value), index) => Ok((value, index)),
        (ControlFlow::Continue((key, mut state, subject, now)), index) => {
            let lookup = call.app.consensus.archive().lookup(vec![key], state.uncached_numbers()).await?;
            let value = state.with_lookup(&[key], lookup, |state| read(state, &subject, now));
            Ok((value.map_err(|refusal| ApiError::refused(refusal).at(index))?, index))
        }
    }
}

/// Rejects the search for a slot whose operation is no longer retained. An empty page would show it as unused.
pub(crate) async fn check_slot_not_retired(call: &Call, key: &str) -> Result<(), ApiError> {
    let read = call.read(Consistency::Stale, |state, subject, _| {
        let slot = State::permanent_key_of_slot(subject, key);
        Ok(slot.map(|slot| (slot, state.has_cached_permanent_key(slot), state.uncached_permanent_keys())))
    });
    let (Some((slot, mut is_retired, uncached)), index) = read.await? else { return Ok(()) };
    if !is_retired && uncached > 0 {
        is_retired =
            !call.app.consensus.permanent_keys().lookup(vec![slot], uncached).await?.found.is_empty();
    }
    if is_retired { Err(ApiError::refused(OperationRefusal::KeyRetired.into()).at(index)) } else { Ok(()) }
}

/// Loads an operation from memory or the archive, with the parts that the caller may not read.
pub(crate) async fn load_unredacted(call: &Call, kept: StoredOperation) -> Result<Operation, ApiError> {
    let operation = match kept {
        StoredOperation::Here(operation) => *operation,
        StoredOperation::Archived(place) => read(call, place).await?,
    };
    check_allowed(call, &operation).await?;
    Ok(operation)
}

/// Rejects an operation outside the caller's `allow` list. The state machine cannot check archived ones.
pub(crate) async fn check_allowed(call: &Call, operation: &Operation) -> Result<(), ApiError> {
    call.read(Consistency::Stale, |state, subject, _| {
        state.check_allowed(subject, &operation.resource, &operation.steps)
    })
    .await
    .map(drop)
}

/// Fills in an approval's operation details if the operation has been archived.
pub(crate) async fn complete_approval(call: &Call, approval: &mut Approval) -> Result<(), ApiError> {
    if let Some(operation) = approval.operation_id.filter(|_| approval.fingerprint.is_none()) {
        let found =
            read_state(call, Consistency::Stale, Some(OperationRef::Id(operation)), |state, subject, _| {
                state.read_operation(subject, operation)
            });
        let operation = load_unredacted(call, found.await?.0).await?;
        fill_operation_details(approval, &operation);
    }
    let redact = call.read(Consistency::Stale, |state, subject, _| {
        visibility::redact_approval(state, subject, approval);
        Ok(())
    });
    redact.await.map(drop)
}

/// Merges archived operations into a page of in-memory operations.
pub(crate) async fn merge_archived(
    call: &Call,
    listed: OperationListing,
    filter: OperationFilter,
    page: &PageRequest<OperationId>,
) -> Result<Vec<Operation>, ApiError> {
    let access = if filter.business_key.is_some() { Access::Named } else { Access::Listed };
    let mut operations = merge_unredacted(call, listed, filter, page).await?;
    for operation in &mut operations {
        present(call, access, operation).await?;
    }
    Ok(operations)
}

/// Like [`merge_archived`], for operations that the caller does not get.
pub(crate) async fn merge_unredacted(
    call: &Call,
    listed: OperationListing,
    filter: OperationFilter,
    page: &PageRequest<OperationId>,
) -> Result<Vec<Operation>, ApiError> {
    let OperationListing { tenant, mut operations, archived: numbers, cutoff_ms } = listed;
    // The archive holds only finished operations.
    let numbers = if filter.state.is_none_or(|state| state.is_terminal()) { numbers } else { 0..0 };
    let is_reversed = filter.newest_first;
    let wanted =
        ArchiveQuery { tenant, filter, numbers, cutoff_ms, after: page.after, limit: page.fetch_limit() };
    operations.extend(call.app.consensus.archive().find(wanted).await?);
    operations.sort_unstable_by_key(|operation| operation.id);
    if is_reversed {
        operations.reverse();
    }
    operations.truncate(page.fetch_limit());
    Ok(operations)
}

/// Words an operation's detail, and removes what the caller may not read.
pub(crate) async fn present(call: &Call, access: Access, operation: &mut Operation) -> Result<(), ApiError> {
    operation.set_detail(ringfence_messages::detail(operation));
    let redact = call.read(Consistency::Stale, |state, subject, _| {
        visibility::redact_operation(state, subject, access, operation);
        Ok(())
    });
    redact.await.map(drop)
}

impl From<FindError> for ApiError {
    fn from(error: FindError) -> Self {
        match error {
            FindError::Incomplete | FindError::Rebuilding | FindError::Differs => {
                Self::new(ErrorCode::IndexRebuilding, error.to_string())
            }
            FindError::Files(_) | FindError::Stopped(_) => {
                Self::internal("failed to read the journal", error)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_index_returns_a_retryable_error_instead_of_not_found() {
        for error in [FindError::Rebuilding, FindError::Incomplete] {
            let response = ApiError::from(error).render("id");
            assert_eq!(response.status(), 503);
            assert!(response.headers().contains_key("retry-after"));
        }
    }
}
