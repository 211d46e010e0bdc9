//! Types and wire formats shared by all ringfence components.
//!
//! Each type is validated in a single constructor. The crate has no lease logic, clock, I/O or randomness, so
//! callers generate IDs.
//!
//! The core value types are in [`id`], [`fence`], [`scope`], [`mode`], [`name`] and [`time`]. The wire
//! formats cover requests and responses ([`api`]), signed tokens ([`claims`]), streams ([`sse`]),
//! multiplexed connections ([`frames`]) and errors ([`problem`]).
//!
//! # Features
//!
//! - `json`: strict parsing of JSON bodies.
//! - `jws`: signing and verification. `pem` adds key files and `assembly` adds faster signing.
//! - `fingerprint`: command fingerprints.
//! - `frames`: the multiplexing protocol.
//! - `headers`: parsing of `Idempotency-Key`.
//! - `openapi`: schemas.
//! - `planted`: injected bugs for testing. See [`planted`].
// utoipa's derives need the std prelude. Everything else needs only alloc.
#![cfg_attr(not(feature = "openapi"), no_std)]
extern crate alloc;

pub mod api;
mod changes;
pub mod claims;
#[cfg(feature = "json")]
pub mod credentials;
mod escape;
pub mod fence;
pub mod fingerprint;
pub mod format;
#[cfg(feature = "frames")]
pub mod frames;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod gateway;
pub mod id;
pub mod idempotency;
#[cfg(feature = "json")]
pub mod json;
#[cfg(feature = "jws")]
pub mod jws;
pub mod mode;
pub mod name;
pub mod operation;
mod pattern;
pub mod planted;
pub mod problem;
#[doc(hidden)]
pub mod proof;
mod read_positions;
#[cfg(feature = "json")]
#[doc(hidden)]
pub mod refusal;
pub mod scope;
pub mod sse;
mod text;
pub mod time;
#[doc(hidden)]
pub mod upgrade;

pub use changes::{Edit, ResourceChanges};
pub use fence::Fence;
pub use fingerprint::Fingerprint;
pub use id::{ApprovalId, LeaseId, OperationId, RunId, TokenId};
pub use mode::Mode;
pub use name::{Action, Name, Principal, Reason, Role, Tenant};
pub use operation::OperationState;
pub use problem::{ErrorCode, Problem};
pub use read_positions::ReadPositions;
pub use scope::{ResourceId, Scope};
pub use time::Timestamp;

/// The header that carries a signed grant from an agent run to a target.
pub const GRANT_HEADER: &str = "ringfence-grant";
/// The header that carries an approval statement.
pub const APPROVAL_HEADER: &str = "ringfence-approval";
/// The header that carries a write's expected version, for clients behind proxies that rewrite `If-Match`.
pub const IF_VERSION_HEADER: &str = "ringfence-if-version";
/// The header that requests a dry run from a guarded route.
pub const PREVIEW_HEADER: &str = "ringfence-preview";
/// The response header that names the resource of a version, or of a write that lacks one.
pub const RESOURCE_HEADER: &str = "ringfence-resource";
/// The response header with a JSON array of the existing resources that a write has changed.
pub const CHANGED_HEADER: &str = "ringfence-changed";
/// The response header in which a guard lists the resources that a write has created.
pub const CREATED_HEADER: &str = "ringfence-created";
/// The request header that names one call of the function of `retry_on_conflict` to a gateway.
pub const CALL_HEADER: &str = "ringfence-call";
/// The response header that is `final` if another such call cannot resolve a conflict.
pub const CONFLICT_HEADER: &str = "ringfence-conflict";
/// The request header with which a write asks for its resource instead of being executed, if its route is versioned.
pub const WANT_RESOURCE_HEADER: &str = "want-ringfence-resource";
/// The header with the position of a read, and with the positions on which a write is based.
pub const READ_POSITION_HEADER: &str = "ringfence-read-position";
/// The request header with which the gateway asks for the position of a read. Unlike a `Ringfence-*` header, it does not
/// make a guard refuse an undeclared POST.
pub const WANT_READ_POSITION_HEADER: &str = "want-ringfence-read-position";
/// The response header with the revision of the state that produced the response.
pub const REVISION_HEADER: &str = "ringfence-revision";
/// The response header that warns about an accepted but poorly chosen idempotency key.
pub const KEY_WARNING_HEADER: &str = "ringfence-key-warning";
/// The response header that is `true` if the response replays an earlier outcome.
pub const REPLAYED_HEADER: &str = "idempotency-replayed";
/// The response header that reports a grant too large for common proxies.
pub const GRANT_WARNING_HEADER: &str = "ringfence-grant-warning";
/// The longest grant that fits an 8 KiB header line, the default limit of nginx and Apache.
pub const MAX_PORTABLE_GRANT_BYTES: usize = 8192 - 32;
