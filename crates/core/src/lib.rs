//! The replicated state machine: `apply(state, command) -> outcome`.
//!
//! It has no clock, randomness or I/O: IDs, log time and wall time arrive in the [`Command`]. Applying the
//! same commands in the same order produces identical bytes on every node.
//!
//! The state holds tokens, runs, leases, the wait queue, operations, approvals and policies. Each command
//! advances log time, processes due deadlines, applies its request and then grants any unblocked waiters.
//!
//! Code that only old logs and snapshots need is in `upgrade/`, behind the predicates of [`Features`].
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

mod access;
mod apply;
mod capacity;
mod collections;
pub mod command;
mod fields;
mod format;
mod freeze;
mod gateway;
mod invariants;
mod job;
mod lease;
pub mod limits;
mod membership;
pub mod operation;
pub mod outcome;
mod overview;
pub mod permission;
pub mod plan;
mod quota;
pub mod read;
pub mod restore;
mod state;
mod stored;
pub mod stream;
mod time;
mod timers;
mod upgrade;
mod webhook;
mod why;

pub use access::Subject;
pub use access::command::{NewSession, SessionHash, SessionRequest};
pub use access::identity::Identity;
pub use access::sessions::{ActiveSession, person_token_hash};
pub use capacity::SharedCapacity;
/// Exported for the `collections` benchmark.
#[doc(hidden)]
pub use collections::OrdMap;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub use collections::accesses::map_accesses;
pub use command::{Actor, ClientRequest, Command, Denial, Genesis, Request, RequestKey, RequestKind};
pub use format::DecodeError;
pub use freeze::command::{FreezeExtent, FreezeRequest, UnfreezeRequest};
pub use gateway::command::{GatewayRequest, WriteIds};
pub use gateway::{
    WriteGrant, operation_request,
    undo::history::{ObjectWrite, job_history},
};
pub use job::command::{Continuation, JobRequest, NewJob, Takeover, Unapplied};
pub use job::state::private_scopes::{is_private as is_private_scope, requested_entries};
pub use job::{
    archive::JobLocation,
    identity::JobRuns,
    read::{AbandonedWrite, JobCounts, JobQuery},
};
pub use lease::command::presence::{Presence, PresenceReport, ReporterId};
pub use lease::command::{BreakGlassRequest, LeaseAttributes, Pool, Terms};
pub use lease::views::WaitStatus;
pub use operation::approval::statements::Signable;
pub use operation::command::{OperationRequest, Recovery, retention::Retention};
pub use operation::lookup::OperationRef;
pub use operation::policy::PolicyEvaluator;
pub use operation::policy::grant_rules::{RuleExtent, RulesOfGrant, grant_rules};
pub use operation::policy::requirements::Requirements;
pub use operation::policy::retention_classes::RetentionClass;
pub use operation::policy::retention_classes::RetentionClasses;
pub use operation::read::{OperationFilter, OperationListing, StoredOperation, fill_operation_details};
pub use outcome::operation::ApprovalRefusal;
pub use outcome::operation::ReviewedVersion;
pub use outcome::operation::{Archived, OperationRefusal, OperationReply};
pub use outcome::{
    ArchiveRecord, ArchivedJob, ArchivedOperation, Event, GrantedLease, HeartbeatResult, JobChange, Outcome,
    Refusal, Renewed, Reply, Success, WaitEnd, WaitingLease,
};
pub use overview::{Backlog, ScopeQuery};
pub use permission::{Caller, Permission};
pub use plan::{BlockerQuery, Draft, LiveBlockers};
pub use read::{GrantQuery, LeaseFilter, RunQuery};
pub use restore::{Restore, RestoreError};
pub use state::Now;
pub use state::{State, Stats};
pub use stored::archive_entry::{ArchiveEntry, ArchiveLookup, ExpiredEntries, JobRefresh};
pub use stored::lookup_key::LookupKey;
pub use stored::permanent_key::{PermanentKey, PermanentLookup};
pub use stream::FencePage;
pub use upgrade::{Features, level};
