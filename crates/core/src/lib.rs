//! The replicated state machine: `apply(state, command) -> outcome`.
//!
//! It has no clock, randomness or I/O: IDs, log time and wall time arrive in the [`Command`]. Applying the
//! same commands in the same order produces identical bytes on every node.
//!
//! The state holds tokens, runs, leases, the wait queue, operations, approvals and policies. Each command
//! advances log time, processes due deadlines, applies its request and then grants any unblocked waiters.
//!
//! This crate is internal to the server. Its command and state types may grow in any release; only their
//! encodings are stable.
//!
//! Fences (fencing tokens) order holders and IDs do not, so the types cannot be mixed:
//! ```compile_fail,E0308
//! use ringfence_protocol::{Fence, LeaseId};
//! fn is_newer(seen: Fence, sent: Fence) -> bool {
//!     sent > seen
//! }
//! is_newer(Fence::new(1).unwrap(), LeaseId::from_bits(2));
//! ```
#![no_std]
extern crate alloc;

mod ask;
mod cancel;
mod check;
mod codec;
pub mod command;
mod deadlock;
mod delays;
mod digest;
mod emergency;
mod ended;
mod extensions;
mod fingerprint;
mod holders;
mod identity;
mod index;
pub mod intents;
mod invariants;
mod journal;
mod leases;
pub mod level;
pub mod limits;
mod line;
mod nodes;
mod obstacles;
mod ordered;
pub mod outcome;
pub mod permission;
pub mod plan;
mod planted;
mod queue;
pub mod read;
mod records;
mod refusal;
mod renewals;
pub mod restore;
mod runs;
mod scopes;
mod shares;
mod state;
pub mod stream;
mod time;
mod tokens;

pub use ask::Subject;
pub use codec::DecodeError;
pub use command::{
    Actor, BreakGlassRequest, ClientRequest, Command, Denial, Genesis, Request, RequestKey, RequestKind,
    Terms,
};
pub use identity::Identity;
pub use intents::{
    Archived, OperationFilter, OperationListing, OperationRefusal, OperationReply, OperationRequest,
    Retention, StoredOperation, fill_operation_details,
};
/// Exported for the `collections` benchmark.
#[doc(hidden)]
pub use ordered::OrdMap;
pub use outcome::{
    Event, GrantedLease, HeartbeatResult, Outcome, Refusal, Renewed, Reply, Success, WaitEnd, WaitingLease,
};
pub use permission::{Caller, Permission};
pub use plan::{BlockerQuery, Draft, LiveBlockers};
pub use read::{GrantQuery, LeaseFilter, Now};
pub use restore::{Restore, RestoreError};
pub use shares::SharedCapacity;
pub use state::{State, Stats};
pub use stream::FencePage;
