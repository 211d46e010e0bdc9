//! Rejections of writes in transparent mode. Each names its cause, because the client knows nothing of leases.
use super::{Refusal, operation::OperationRefusal};
use alloc::{
    boxed::Box,
    format,
    string::{String, ToString},
    vec::Vec,
};
use ringfence_protocol::{
    Action, ErrorCode, LeaseId, OperationId, OperationState, Problem, Reason, ResourceId, RunId, Timestamp,
    api::{Conflict, LeaseState},
    problem::EndReason,
};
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

impl BlockingWrite {
    fn describe(&self, resource: &ResourceId) -> (ErrorCode, String) {
        let Self { operation, state, action, requested_at, .. } = self;
        let run = self.run.map(|run| format!(" by {run}")).unwrap_or_default();
        let write = format!("{operation} ({action}{run} at {requested_at})");
        match (state, self.is_bounded) {
            (OperationState::Unknown | OperationState::Succeeded, false) => (
                ErrorCode::OutcomeUnknown,
                format!(
                    "{write} may still take effect on {resource}; check the upstream and run `ringfence op resolve`, \
                     and set `settle_ms` to end such blocks without a person"
                ),
            ),
            (OperationState::Unknown | OperationState::Succeeded, true) => (
                ErrorCode::OperationInProgress,
                format!("{write} may still take effect on {resource}; retry once it has settled"),
            ),
            _ => (ErrorCode::OperationInProgress, format!("{write} is {state} on {resource}; retry later")),
        }
    }
}

impl WriteRefusal {
    pub(super) fn code_and_detail(&self) -> (ErrorCode, String) {
        const REREAD: &str = "read it again and redo the change";
        let resource = &self.resource;
        match &self.cause {
            WriteCause::StaleRead(Some(Change { operation, run, at }), written) => {
                let (written, read) = match written {
                    Some(written) if written == resource => (written.to_string(), "it"),
                    Some(written) => (written.to_string(), resource.as_str()),
                    None => (format!("{resource} or a parent or child"), "it"),
                };
                (
                    ErrorCode::StaleVersion,
                    format!(
                        "{run} wrote {written} at {at} ({operation}), after this run read {read}; {REREAD}"
                    ),
                )
            }
            WriteCause::StaleRead(None, _) => (
                ErrorCode::StaleVersion,
                format!("{resource} may have changed since this run read it, if it did; {REREAD}"),
            ),
            WriteCause::Unread => (
                ErrorCode::PreconditionRequired,
                format!("this run has not read {resource}; read it through the gateway before writing it"),
            ),
            WriteCause::LeaseLost(lease, reason) => (
                ErrorCode::LeaseEnded,
                format!(
                    "this run lost its lease {lease} ({reason}); acquire a lease on {resource}, {REREAD}"
                ),
            ),
            WriteCause::Lease(conflict, name) => {
                let Conflict { run, lease, held_scope, held_since, .. } = &**conflict;
                let name = name.as_ref().map(|name| format!(" \"{name}\"")).unwrap_or_default();
                let purpose = conflict.purpose.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
                let relation = match conflict.state {
                    LeaseState::Waiting => "has waited for",
                    LeaseState::Ended => "has a lock delay after holding",
                    LeaseState::Held | _ => "has held",
                };
                (
                    ErrorCode::WriteSetConflict,
                    format!(
                        "{run}{name} {relation} {held_scope} since {held_since} ({lease}{purpose}); retry later"
                    ),
                )
            }
            WriteCause::Write(blocker) => blocker.describe(resource),
            WriteCause::Identical(operation) => (
                ErrorCode::OperationInProgress,
                format!("an identical request is in progress as {operation}; retry later"),
            ),
        }
    }

    pub(super) fn add_members(self, problem: &mut Problem) {
        (problem.resource, problem.operation) = (Some(self.resource.as_str().into()), self.operation);
        match self.cause {
            WriteCause::StaleRead(..) | WriteCause::Unread => {}
            WriteCause::LeaseLost(lease, reason) => {
                (problem.lease, problem.reason) = (Some(lease), Some(reason));
            }
            WriteCause::Lease(conflict, _) => problem.conflicts = Some(Vec::from([*conflict])),
            WriteCause::Write(blocker) => {
                (problem.operation, problem.state) = (Some(blocker.operation), Some(blocker.state));
            }
            WriteCause::Identical(operation) => problem.operation = Some(operation),
        }
    }
}

impl From<WriteRefusal> for Refusal {
    fn from(refusal: WriteRefusal) -> Self {
        OperationRefusal::Write(Box::new(refusal)).into()
    }
}
