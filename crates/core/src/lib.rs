//! The replicated state machine: `apply(state, command) -> outcome`, and nothing else.
//!
//! It never reads a clock, draws a random number, logs or waits: ids, log time and wall time come in with the
//! [`Command`]. The same commands in the same order give the same bytes on every node.
//!
//! This crate is internal to the server. Its command and state types may grow in any release; only their
//! encodings are stable.
//!
//! In reading order: [`command`] (what can change the state), [`outcome`] (what that gives), `state` (apply), `time` (what is due
//! ends), `ask` (who asks, and whether it was asked before), `identity` (who that is, for the records), [`permission`], `check`,
//! `runs`, `leases`, `obstacles` (what is in the way of a wish), `queue` and `deadlock` (who waits for whom), `renewals`,
//! `cancel`, `delays`, `emergency`, `tokens`, `nodes` (whose numbers are spent), [`intents`] (operations, approvals, policies),
//! [`stream`], `scopes` (what overlaps), `index`, `holders` and `line` (who holds and waits for what), `ended` (how long what is
//! over is remembered), `records`, `ordered` (the maps of all that), [`read`], `journal` (who may read it), [`plan`], [`restore`]
//! (a new life), [`level`] (rolling upgrades), [`limits`], `invariants`, `codec`, `refusal`, `planted` (bugs on purpose, for the
//! judge).
//!
//! A fence orders two holders, an id can't: one is not taken for the other.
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
    Actor, ClientRequest, Command, Denial, EmergencyUse, Genesis, Operation, Request, RequestKey, Terms,
};
pub use identity::Identity;
pub use intents::{
    Archived, Intent, IntentRefusal, IntentReply, Kept, Listed, OperationFilter, Retention, tell_operation,
};
/// Exported for the `collections` benchmark.
#[doc(hidden)]
pub use ordered::OrdMap;
pub use outcome::{Beats, Done, Event, Granted, Outcome, Refusal, Renewed, Reply, WaitEnd, Waiting};
pub use permission::{Caller, Right};
pub use plan::{Draft, Live, Question};
pub use read::{GrantQuestion, LeaseFilter, Now};
pub use restore::{Restore, RestoreError};
pub use shares::Shared;
pub use state::{State, Stats};
pub use stream::FencePage;
