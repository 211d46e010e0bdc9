//! Log time, and the tasks that are scheduled in it.
use crate::{collections::OrdSet, lease::command::presence::ReporterId, stored::digest::KeyId};
use ringfence_protocol::{LeaseId, OperationId, RunId, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

/// The time of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The leader's log time, in milliseconds.
    pub log_ms: u64,
    /// Wall time, for display.
    pub wall: Timestamp,
}

/// All scheduled tasks, by log time. The parts of the state share one set, so that their tasks have one order.
pub(crate) type Deadlines = OrdSet<(u64, Timer)>;

/// A task scheduled for a log time.
///
/// Variant order breaks ties. Runs end before leases, so that a lease cut short by its run reports that
/// reason. Scopes are freed before waits time out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Timer {
    EndRun(RunId),
    EndLease(LeaseId),
    EndDelay(LeaseId),
    EndWait(LeaseId),
    ForgetToken(TokenId),
    ForgetKey(KeyId),
    EndTicket(LeaseId),
    Settle(OperationId),
    EndIdleRun(RunId),
    EndReporter(ReporterId),
}
