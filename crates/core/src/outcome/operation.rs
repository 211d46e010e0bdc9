//! Responses to operation, approval and policy requests.
pub use ringfence_protocol::refusal::{ApprovalRefusal, OperationRefusal, ReviewedVersion};

use alloc::sync::Arc;
use ringfence_protocol::{
    OperationId, OperationState,
    api::{Approval, ClaimOutcome, Operation, Policies},
};
use serde::{Deserialize, Serialize};

/// The response to an operation, approval or policy request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationReply {
    /// The current state of the operation.
    Operation(Operation),
    /// A reference to a finished operation in the archive.
    Archived(Archived),
    /// The current state of the approval, without its signed statement. See [`crate::State::read_approval`].
    Approval(Approval),
    /// The policies and their version.
    Policies(u64, Arc<Policies>),
}

/// A reference to an archived operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archived {
    /// The operation ID.
    pub operation: OperationId,
    /// The sequence number in the archive, starting at 1.
    pub number: u64,
    /// The final state.
    pub state: OperationState,
    /// The claim outcome, set only in the response to a claim.
    pub outcome: Option<ClaimOutcome>,
}
