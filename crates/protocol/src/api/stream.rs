//! Events of the `GET /v1/fences` and `GET /v1/watch` streams.
//!
//! Both use server-sent events. Each message is a JSON array of one revision's events in log order, with the
//! revision as its `id:`. An empty array only advances the `id:`.
#[cfg(feature = "json")]
use super::{Approval, ApprovalState};
use super::{RunState, WriteSetEntry};
#[cfg(feature = "json")]
use crate::{Action, ApprovalId, OperationId, OperationState, ResourceId};
use crate::{Fence, LeaseId, Mode, Reason, RunId, Scope, Timestamp, claims, problem::EndReason};
#[cfg(feature = "json")]
use alloc::boxed::Box;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Maximum number of events per message.
///
/// A larger revision is split across messages. Only the last has an `id:`, so a client that disconnects
/// partway receives all of them again.
pub const MAX_MESSAGE: usize = 1000;

/// A lease event for targets, sent by `GET /v1/fences`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FenceEvent {
    /// The lease.
    pub lease: LeaseId,
    /// The lease's fencing token, which is the high-water mark for each of its scopes in that scope's mode.
    pub fence: Fence,
    /// The lease's scopes.
    pub scopes: Vec<FenceScope>,
    /// The end reason, or `null` while the lease is held.
    pub ended: Option<EndReason>,
    /// The fence allocated when the lease ended, unless it was released.
    pub end_fence: Option<Fence>,
}

/// One scope of a lease, encoded as in a grant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct FenceScope {
    /// The scope.
    pub s: Scope,
    /// The mode, as a letter: `x`, `s` or `o`.
    #[serde(with = "claims::letter")]
    #[cfg_attr(feature = "openapi", schema(value_type = String, pattern = "^[xso]$"))]
    pub m: Mode,
}

impl FenceEvent {
    /// Returns the scopes and modes of a write set.
    #[must_use]
    pub fn scopes_of(write_set: &[WriteSetEntry]) -> Vec<FenceScope> {
        write_set.iter().map(|entry| FenceScope { s: entry.scope.clone(), m: entry.mode }).collect()
    }
}

/// An event sent by `GET /v1/watch`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WatchEvent {
    /// Time of the event, by the leader's wall clock. Informational only: the stream defines the order.
    pub at: Timestamp,
    /// The event payload.
    #[serde(flatten)]
    pub what: Happening,
}

/// Payload of a watch event, tagged by `type`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(tag = "type", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Happening {
    /// A lease was granted.
    Granted {
        /// The lease.
        lease: LeaseId,
        /// The lease's run.
        run: RunId,
        /// The lease's fencing token.
        fence: Fence,
        /// The granted write set.
        write_set: Vec<WriteSetEntry>,
    },
    /// A lease ended.
    Ended {
        /// The lease.
        lease: LeaseId,
        /// The lease's run.
        run: RunId,
        /// The lease's fencing token.
        fence: Fence,
        /// The write set that was held.
        write_set: Vec<WriteSetEntry>,
        /// The end reason.
        reason: EndReason,
        /// The fence allocated when the lease ended, unless it was released.
        end_fence: Option<Fence>,
        /// The reason given for a revocation or break-glass override.
        note: Option<Reason>,
    },
    /// A lease joined the wait queue.
    Queued {
        /// The lease.
        lease: LeaseId,
        /// The lease's run.
        run: RunId,
        /// The requested write set.
        write_set: Vec<WriteSetEntry>,
    },
    /// A lease left the wait queue without being granted.
    LeftQueue {
        /// The lease.
        lease: LeaseId,
        /// The lease's run.
        run: RunId,
        /// The requested write set.
        write_set: Vec<WriteSetEntry>,
        /// The reason for leaving the queue.
        why: LeftQueueBecause,
    },
    /// A run ended. Its leases end at the same revision, each with its own event.
    RunOver {
        /// The run.
        run: RunId,
        /// The run's final state.
        state: RunState,
    },
    /// An operation was created or changed state.
    #[cfg(feature = "json")]
    Operation {
        /// The operation.
        operation: OperationId,
        /// The operation's run, if any.
        run: Option<RunId>,
        /// The affected resources.
        resources: Vec<ResourceId>,
        /// The operation's action.
        action: Action,
        /// The previous state, or `null` for a new operation.
        from: Option<OperationState>,
        /// The new state.
        to: OperationState,
    },
    /// An approval was created or changed state.
    #[cfg(feature = "json")]
    Approval {
        /// The approval.
        approval: ApprovalId,
        /// The operation, or `null` for an allowance.
        operation: Option<OperationId>,
        /// The affected resources.
        resources: Vec<ResourceId>,
        /// The new state.
        state: ApprovalState,
        /// The full approval, as `GET /v1/approvals/{approval}` returns it when the event is sent. `null` if
        /// no decision is pending or the node cannot currently read it.
        to_decide: Option<Box<Approval>>,
    },
    /// An event type that this version does not recognize.
    #[serde(other)]
    Other,
}

/// Reason a lease left the wait queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LeftQueueBecause {
    /// The request's `wait_ms` elapsed.
    TimedOut,
    /// The request was released, or canceled by key.
    Canceled,
    /// The client stopped waiting or polling.
    Abandoned,
    /// The run ended.
    RunEnded,
}

impl LeftQueueBecause {
    /// Returns the wire representation.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::TimedOut => "timed_out",
            Self::Canceled => "canceled",
            Self::Abandoned => "abandoned",
            Self::RunEnded => "run_ended",
        }
    }
}

impl core::fmt::Display for LeftQueueBecause {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.pad(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;
    use serde_json::{Value, json};

    fn text(value: &str) -> Value {
        value.into()
    }

    #[test]
    fn fence_event_matches_the_wire_format() {
        let event = FenceEvent {
            lease: LeaseId::from_bits(1),
            fence: Fence::new(1042).unwrap(),
            scopes: [FenceScope { s: "release/prod-eu".parse().unwrap(), m: Mode::Exclusive }].into(),
            ended: Some(EndReason::Expired),
            end_fence: Fence::new(1043),
        };
        let wire = serde_json::to_value(&event).unwrap();
        let expected = json!({
            "lease": event.lease.to_string(), "fence": 1042, "scopes": [{"s": "release/prod-eu", "m": "x"}],
            "ended": "expired", "end_fence": 1043,
        });
        assert_eq!(wire, expected);
        assert_eq!(serde_json::from_value::<FenceEvent>(wire).unwrap(), event);
    }

    #[test]
    fn watch_events_are_tagged_and_unknown_types_are_tolerated() {
        let what = Happening::LeftQueue {
            lease: LeaseId::from_bits(1),
            run: RunId::from_bits(2),
            write_set: Vec::new(),
            why: LeftQueueBecause::Abandoned,
        };
        let event = WatchEvent { at: Timestamp::from_unix_ms(0), what };
        let wire = serde_json::to_value(&event).unwrap();
        assert_eq!((&wire["type"], &wire["why"]), (&text("left_queue"), &text("abandoned")));
        assert_eq!(wire["at"], text("1970-01-01T00:00:00.000Z"));
        assert_eq!(serde_json::from_value::<WatchEvent>(wire).unwrap(), event);
        let newer = json!({"type": "of_tomorrow", "at": "1970-01-01T00:00:00.000Z", "more": 1});
        assert_eq!(serde_json::from_value::<WatchEvent>(newer).unwrap().what, Happening::Other);
    }
}
