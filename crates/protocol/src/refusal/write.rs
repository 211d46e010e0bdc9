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
    /// The named run has not read the object, whose last change came from a run that had.
    NeverRead(Box<UnseenChange>, RunId),
    /// The write may come from a read result that this write of the same run has outdated.
    OwnChange(Change),
    /// The write has the body of one that was rejected before the named run had seen the change.
    SameBody(RunId),
    /// Like `Unseen`, if the only evidence is another response to a read, which may change by itself.
    OtherResponse(Box<UnseenChange>),
    /// Like `Unseen`, if a later read has shown the change, but the write may still come from an earlier one.
    EarlierCopy(Box<UnseenChange>),
    /// Like `EarlierCopy`, if an earlier command of the run has made the first read.
    EarlierCommand(Box<UnseenChange>),
    /// The write has `Ringfence-Call`.
    OfCall(Box<UnseenChange>, CallConflict),
    /// Like `Unseen`, if the read is behind an earlier step's draft, so that a new one cannot replace it.
    Draft(Box<UnseenChange>),
}

/// The reason that a write with `Ringfence-Call` is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CallConflict {
    /// The resource has changed since the call read it.
    Changed,
    /// The same, if the only evidence is another response to a read.
    OtherResponse,
    /// Later calls have displaced the record of its reads.
    Evicted,
    /// The call has not read the object, and the run has not seen a change.
    Unread,
    /// The object has changed since the read behind an earlier step's draft.
    Draft,
    /// The call's direct reads do not fit in the header for a guard.
    TooManyReads,
}

impl CallConflict {
    /// Whether another call would be rejected too.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(self, Self::Unread | Self::Draft | Self::TooManyReads)
    }
}

impl WriteCause {
    /// Returns the change that the write would replace, if the cause describes one.
    #[must_use]
    pub const fn unseen_change(&self) -> Option<&UnseenChange> {
        match self {
            Self::Unseen(change)
            | Self::NeverRead(change, _)
            | Self::OtherResponse(change)
            | Self::EarlierCopy(change)
            | Self::EarlierCommand(change)
            | Self::Draft(change)
            | Self::OfCall(change, _) => Some(change),
            Self::StaleRead(..)
            | Self::Unread
            | Self::LeaseLost(..)
            | Self::Lease(..)
            | Self::Write(_)
            | Self::Identical(_)
            | Self::NotAsApproved
            | Self::OwnChange(_)
            | Self::SameBody(_) => None,
        }
    }

    /// Whether the write builds on an outdated state.
    #[must_use]
    pub const fn is_stale(&self) -> bool {
        matches!(self.code(), ErrorCode::StaleVersion)
    }

    const fn code(&self) -> ErrorCode {
        match self {
            Self::StaleRead(..)
            | Self::Unseen(_)
            | Self::NotAsApproved
            | Self::NeverRead(..)
            | Self::OwnChange(_)
            | Self::OtherResponse(_)
            | Self::EarlierCopy(_)
            | Self::EarlierCommand(_)
            | Self::OfCall(..)
            | Self::Draft(_)
            | Self::SameBody(_) => ErrorCode::StaleVersion,
            Self::Unread => ErrorCode::PreconditionRequired,
            Self::LeaseLost(..) => ErrorCode::LeaseEnded,
            Self::Lease(..) => ErrorCode::WriteSetConflict,
            Self::Write(BlockingWrite {
                state: OperationState::Unknown | OperationState::Succeeded,
                is_bounded: false,
                ..
            }) => ErrorCode::OutcomeUnknown,
            Self::Write(_) | Self::Identical(_) => ErrorCode::OperationInProgress,
        }
    }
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
    /// Its state. If it has succeeded, an earlier send may still land.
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
        self.cause.code()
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
            | WriteCause::NeverRead(..)
            | WriteCause::OwnChange(_)
            | WriteCause::OtherResponse(_)
            | WriteCause::EarlierCopy(_)
            | WriteCause::EarlierCommand(_)
            | WriteCause::OfCall(..)
            | WriteCause::Draft(_)
            | WriteCause::SameBody(_)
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
