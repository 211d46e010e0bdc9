//! What every part of ringfence shares: ids, fences, scopes, the bodies on the wire and the problem codes.
//!
//! This crate owns the *shape* of things and checks it in one constructor a type; it decides nothing about
//! leases. It has no clock, no IO and no randomness: ids come in from outside.
//!
//! In reading order: [`id`], [`fence`], [`scope`], [`mode`], [`name`], [`time`], the bodies in [`body`], the
//! signed claims in [`claims`], the messages of streams in [`sse`], the [`frames`] of a shared connection, and the errors in
//! [`problem`].
//!
//! Features: `json` (strict reading of bodies), `jws` (signing and verifying; `pem`: keys from files; `assembly`: faster signing),
//! `fingerprint` (of commands), `frames`, `headers` (reading `Idempotency-Key`), `openapi` (schemas), `planted` (bugs on purpose:
//! [`planted`]). Without any the crate needs serde, chrono and ulid only.
// utoipa's derives expect the prelude of std; everything else here does with alloc.
#![cfg_attr(not(feature = "openapi"), no_std)]
extern crate alloc;

pub mod body;
pub mod claims;
mod escape;
pub mod fence;
pub mod fingerprint;
pub mod format;
#[cfg(feature = "frames")]
pub mod frames;
pub mod id;
pub mod idempotency;
#[cfg(feature = "json")]
pub mod json;
#[cfg(feature = "jws")]
pub mod jws;
pub mod mode;
pub mod name;
pub mod operation;
pub mod planted;
pub mod problem;
pub mod scope;
pub mod sse;
mod text;
pub mod time;

pub use fence::Fence;
pub use fingerprint::Fingerprint;
pub use id::{ApprovalId, LeaseId, OperationId, RunId, TokenId};
pub use mode::Mode;
pub use name::{Action, Name, Principal, Reason, Role, Tenant};
pub use operation::OperationState;
pub use problem::{ErrorCode, Problem};
pub use scope::{ResourceId, Scope};
pub use time::Timestamp;

/// The header that carries a signed grant from an agent run to a target.
pub const GRANT_HEADER: &str = "ringfence-grant";
/// The header with the statement that a command was approved.
pub const APPROVAL_HEADER: &str = "ringfence-approval";
/// The header with the version that a write expects, for those behind proxies that rewrite `If-Match`.
pub const IF_VERSION_HEADER: &str = "ringfence-if-version";
/// The header that asks a guarded route what it would do.
pub const PREVIEW_HEADER: &str = "ringfence-preview";
/// The header with the revision of the state that an answer was given from.
pub const REVISION_HEADER: &str = "ringfence-revision";
/// The header that says why the key of a request is no good identity, though it was taken.
pub const KEY_WARNING_HEADER: &str = "ringfence-key-warning";
/// The header that says `true` where an answer repeats an earlier outcome.
pub const REPLAYED_HEADER: &str = "idempotency-replayed";
/// The response header that reports a grant too large for common proxies.
pub const GRANT_WARNING_HEADER: &str = "ringfence-grant-warning";
/// The longest grant that fits an 8 KiB header line, the default limit of nginx and Apache.
pub const MAX_PORTABLE_GRANT_BYTES: usize = 8192 - 32;
