//! The guard: what a service embeds so that it refuses, itself, what is stale.
//!
//! Agent runs hold leases in a ringfence cluster; each comes with a **fence**, a number that only grows, and a
//! signed grant that travels with every request in `Ringfence-Grant`. A lease alone stops nobody: its holder may
//! be paused, and wake when another one has long been at work. So the *receiver* decides. For each write, in one
//! transaction of the service's own store, the guard
//!
//! 1. checks the grant's signature, cluster and tenant, offline;
//! 2. raises the **marks**: the greatest fence seen a scope and mode;
//! 3. looks up the **record** of the idempotency key: what was done is answered as it was then, whatever has become of
//!    the lease; the same key for another command is refused;
//! 4. refuses what the grant does not cover, what a newer incompatible grant has overtaken, and what has run out;
//! 5. refuses what is not approved, where policy wants an approval;
//! 6. runs the write, whose own predicate holds the version that the caller read (`If-Match`), and the service's rules;
//! 7. commits write, record and answer together, or takes the write back and keeps the marks.
//!
//! ```
//! use ringfence_guard::{
//!     Answer, Attempt, Command, Guard, Keys, MemoryStore, Outcome, Preconditions, Verifier, Version,
//!     protocol::idempotency::IdempotencyKey,
//! };
//! use std::sync::Arc;
//! # use ringfence_guard::protocol::{body::*, claims::*, id::*, jws::*, *};
//! # let signer = Signer25519::from_seed(&[7; 32]);
//! # let jwks = Jwks { keys: vec![signer.verifier()], cluster: None };
//! # let cluster_id = ClusterId::from_bits(1);
//! # let claims = GrantClaims {
//! #     iss: cluster_id, inc: Incarnation::from_bits(1), tenant: "default".parse()?, sub: RunId::from_bits(1),
//! #     principal: "orchestrator:planner".parse()?, lease: LeaseId::from_bits(1), fence: Fence::new(7).unwrap(),
//! #     scopes: vec![GrantScope { s: "config/eu/**".parse()?, m: Mode::Exclusive, a: Actions::ANY, apr: vec![] }],
//! #     authority: Authority::Write, iat: 0, exp: u64::MAX, jti: "1".into(),
//! # };
//! # let (header, if_match, key) = (signer.sign(GRANT_TYPE, &claims)?, b"\"1\"".as_slice(), "set-colour-7c91");
//! // Once: the cluster that is trusted, its keys, the tenant, and the store of marks, records and data.
//! let keys = Arc::new(Keys::pinned(cluster_id, &jwks)?);
//! let guard = Guard::new(Verifier::new(keys, "default".parse()?));
//! let mut store = MemoryStore::new((Version::FIRST, "blue"));
//!
//! // For each request: who asks, under which key, for what, and what was read.
//! let grant = guard.authenticate_cached(&header)?;
//! let command = Command::new("config/eu/colour", "update", &"green")?;
//! let attempt = Attempt::new(grant, IdempotencyKey::from_text(key)?, command);
//! let expected = Preconditions::parse(Some(if_match), None)?.for_write()?;
//! let mut change = || {
//!     guard.write(store.begin(), &attempt, |tx| {
//!         let (version, colour) = &mut **tx;
//!         if !expected.admits(Some(*version)) {
//!             return Err(expected.stale(Some(*version)).into());
//!         }
//!         (*version, *colour) = (Version::new(version.get() + 1).expect("few changes"), "green");
//!         Ok(Answer::new(204).at(*version))
//!     })
//! };
//! let first = change()?;
//! let again = change()?;
//! assert_eq!((first.outcome, again.outcome), (Outcome::Created, Outcome::Replayed));
//! assert_eq!(first.answer, again.answer);
//! assert_eq!(store.data(), &(Version::new(2).unwrap(), "green"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The fences stream
//!
//! The cluster tells of every grant and every end (`GET /v1/fences`). A service that passes it on to
//! [`Guard::learn`] refuses a late holder before anybody newer has written. With the client of this project:
//!
//! ```text
//! let mut stream = client.fences(kept_revision);
//! loop {
//!     let told = stream.next().await?;
//!     // Taken in before the revision is kept: what fails here is told again.
//!     guard.learn(sqlite::begin(&mut db)?, &told.events)?;
//!     if let Some(revision) = told.revision {
//!         keep(revision);
//!     }
//! }
//! ```
//!
//! With a database the version belongs into the statement itself: see [`sqlite`](crate::store). In a tower stack
//! the layer and extractors of `http` (feature `axum`) read the headers and answer the problems.
//!
//! # What holds
//!
//! A store never accepts a write under an older grant once it has seen a newer incompatible one, whatever clocks,
//! networks and pauses do. A holder whose lease is live is never refused by the marks. With
//! [`Expiry::OrderOnly`] no clock is asked whether a grant holds; else a grant that ran out is refused as well.
//!
//! # What does not
//!
//! - **Marks are per store.** Two databases know nothing of each other: a grant that one has seen refuses
//!   nothing in the other. What has to be protected together belongs into one store.
//! - **A store that was put back from a backup has forgotten the marks since.** Until it has seen the grants that
//!   are in force it accepts what it had refused before. Keep it from taking writes until every grant that was
//!   signed before the restore has run out, and until each present holder was seen
//!   ([`Guard::observe`]); with [`Expiry::OrderOnly`] nothing runs out, and it must see every holder first.
//! - A grant is seen when it reaches the store: with a write, with a read that the service passes to
//!   [`Guard::observe`], or on the fences stream ([`Guard::learn`]). Until the newer holder has come by once, or the
//!   stream has told of it, the older one still writes.
//! - A grant that was revoked is refused when it has run out, was overtaken, or the stream has told that its lease is
//!   over; not before. A stream that is down delays that, and refuses nobody.
//! - Only writes that go through [`Guard::write`] are guarded: who writes to the tables directly is not.
//! - Effects outside of the transaction (a mail, a call) are not taken back with it: see [`outside`].
//!
//! # Features
//!
//! None by default: the decision, offline verification, and a store in memory for tests. `sqlite`, `postgres` and `sqlx`: marks and
//! records in the service's own database. `tracing`: each decision as an event. `axum`: a tower layer, extractors and answers. Neither brings a server or a client.
pub mod amount;
pub mod answer;
mod approval;
mod attempt;
pub mod clock;
mod command;
mod decide;
mod error;
mod guard;
#[cfg(feature = "axum")]
pub mod http;
mod judge;
pub mod key;
pub mod keys;
mod known;
mod learn;
mod marks;
pub mod online;
pub mod outbox;
pub mod outside;
mod precondition;
mod preview;
mod receipt;
mod record;
mod refusal;
pub mod store;
mod tag;
mod verifier;
mod write;

pub use amount::Amount;
pub use answer::{Answer, Done, Outcome};
pub use attempt::Attempt;
pub use command::{Command, Request};
pub use decide::{Expiry, Permit, decide};
pub use error::GuardError;
pub use guard::{Admitted, Guard, Keeping};
pub use judge::{Admission, Effect, Verdict};
pub use keys::Keys;
pub use marks::{Life, ModeMarks, Realm, Seen, SeenEntry};
pub use outside::{Claim, Claimed, Ended, Outside};
pub use precondition::{Expected, Freshness, Preconditions, VersionLack, Versions};
pub use receipt::{RECEIPT_TYPE, Receipt, Stage, Trace, for_cluster as receipt_for_cluster};
pub use record::{Holder, Kept, Record, RecordId};
pub use refusal::{Lack, Newer, Reason, Refusal, Unauthenticated};
pub use ringfence_protocol as protocol;
#[cfg(any(feature = "postgres", feature = "sqlx"))]
pub use store::postgres;
#[cfg(feature = "sqlite")]
pub use store::sqlite;
pub use store::{MemoryStore, Transaction};
pub use tag::Version;
pub use verifier::{VerifiedApproval, VerifiedGrant, Verifier};
pub use write::Write;

/// Compiles the examples in the guides.
#[cfg(all(doctest, feature = "axum", feature = "postgres", feature = "sqlite", feature = "sqlx"))]
#[doc = include_str!("../../../docs/guides/guard.md")]
#[doc = include_str!("../../../docs/guides/guard-postgres.md")]
#[doc = include_str!("../../../docs/guides/external-effects.md")]
struct Guide;
