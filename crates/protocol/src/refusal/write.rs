//! Rejections of writes in transparent mode. Each names its cause, because the client knows nothing of leases.
use super::{OperationRefusal, Refusal};
use crate::{
    Action, ErrorCode, LeaseId, OperationId, OperationState, Reason, ResourceId, RunId, Timestamp,
    api::{Conflict, UnseenChange},
    problem::EndReason,
};
use alloc::boxed::Box;
use serde::{Deserialize, Serialize};

/// The reason that a write was not started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteRefusal {
    /// The rejected operation, if it was created.
    pub operation: Option<OperationId>,
    /// The resource that the cause concerns.
    pub resource: ResourceId,
    /// The cause.
    pub cause: WriteCause,
}

/// The cause of a [`WriteRefusal`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteCause {
    /// Another run wrote the resource, or the named parent or child, after this one read it. The change is `None` if it
    /// can merely no longer be ruled out.
    StaleRead(Option<Change>, Option<ResourceId>),
    /// The route requires a read, and the run has made none.
    Unread,
    /// A lease of the run on the resource ended without a release.
    LeaseLost(LeaseId, EndReason),
    /// A lease conflicts with the automatic one. The text is the name of its run.
    Lease(Box<Conflict>, Option<Reason>),
    /// Another write comes first.
    Write(BlockingWrite),
    /// An identical request of the run is in progress.
    Identical(OperationId),
    /// The write would replace a change that the run has not seen. Old logs have `StaleRead` instead.
    Unseen(Box<UnseenChange>),
    /// The object is no longer in the state that its approver saw.
    NotAsApproved,
}

/// The write that made a read stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The operation.
    pub operation: OperationId,
    /// The run that executed it.
    pub run: RunId,
    /// The time at which it succeeded or settled.
    pub at: Timestamp,
}

/// A write that another must wait for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockingWrite {
    /// The operation.
    pub operation: OperationId,
    /// Its state. If it has succeeded, an earlier copy may still land.
    pub state: OperationState,
    /// Its action.
    pub action: Action,
    /// Its run.
    pub run: Option<RunId>,
    /// The time of its request.
    pub requested_at: Timestamp,
    /// Whether it stops blocking without a person.
    pub is_bounded: bool,
}

impl WriteRefusal {
    pub(super) const fn code(&self) -> ErrorCode {
        match &self.cause {
            WriteCause::StaleRead(..) | WriteCause::Unseen(_) | WriteCause::NotAsApproved => {
                ErrorCode::StaleVersion
            }
            WriteCause::Unread => ErrorCode::PreconditionRequired,
            WriteCause::LeaseLost(..) => ErrorCode::LeaseEnded,
            WriteCause::Lease(..) => ErrorCode::WriteSetConflict,
            WriteCause::Write(BlockingWrite {
                state: OperationState::Unknown | OperationState::Succeeded,
                is_bounded: false,
                ..
            }) => ErrorCode::OutcomeUnknown,
            WriteCause::Write(_) | WriteCause::Identical(_) => ErrorCode::OperationInProgress,
        }
    }

    /// Returns the operation that blocks the write, or else its own.
    pub(super) const fn named_operation(&self) -> Option<OperationId> {
        match &self.cause {
            WriteCause::Write(BlockingWrite { operation, .. }) | WriteCause::Identical(operation) => {
                Some(*operation)
            }
            WriteCause::StaleRead(..)
            | WriteCause::Unseen(_)
            | WriteCause::NotAsApproved
            | WriteCause::Unread
            | WriteCause::LeaseLost(..)
            | WriteCause::Lease(..) => self.operation,
        }
    }
}

impl From<WriteRefusal> for Refusal {
    fn from(refusal: WriteRefusal) -> Self {
        OperationRefusal::Write(Box::new(refusal)).into()
    }
}
