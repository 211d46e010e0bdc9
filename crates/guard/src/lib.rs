//! A library that a service embeds to reject stale, duplicate and unauthorized writes.
//!
//! # An axum service on PostgreSQL
//!
//! With the features `axum`, `cluster` and `sqlx`, `http::GuardedRouter` lets people and agents share a service's routes.
//! A person's write only commits. An agent's must also have a lease on every row that it changes, and cannot overwrite
//! an edit that the agent has not read.
//!
//! ```no_run
//! # #[cfg(all(feature = "axum", feature = "cluster-no-provider", feature = "sqlx"))]
//! # mod example {
//! use axum::{
//!     Json,
//!     extract::{Path, State},
//!     http::{HeaderMap, StatusCode, request::Parts},
//!     response::{IntoResponse, Response},
//! };
//! use ringfence_guard::{
//!     Guard, GuardError,
//!     http::{GuardedRouter, Rejection, Tx},
//!     postgres,
//! };
//! use serde::{Deserialize, Serialize};
//! use sqlx::{PgPool, query_scalar, raw_sql};
//! use std::env;
//! use tokio::net::TcpListener;
//!
//! #[derive(Serialize, Deserialize)]
//! struct Price {
//!     cents: i32,
//! }
//!
//! #[tokio::main]
//! pub(crate) async fn main() -> anyhow::Result<()> {
//!     tracing_subscriber::fmt().with_env_filter("warn").init();
//!
//!     let pool = postgres::sqlx::pool_options().connect(&env::var("DATABASE_URL")?).await?;
//!     postgres::sqlx::migrate(pool.begin().await?).await?;
//!     raw_sql("SELECT ringfence.protect_schema('shop')").execute(&pool).await?;
//!
//!     let app = GuardedRouter::new()
//!         .direct("/products/{id}", "shop/products/{id}", read)
//!         .put("/products/{id}", edit)
//!         .with_state(pool.clone())
//!         .protect(Guard::from_env(pool.clone())?, pool, "shop", agent);
//!
//!     let address = env::var("LISTEN").unwrap_or_else(|_| "127.0.0.1:8080".to_owned());
//!     Ok(axum::serve(TcpListener::bind(address).await?, app.into_make_service()).await?)
//! }
//!
//! async fn read(State(pool): State<PgPool>, Path(id): Path<i32>) -> Result<Json<Price>, Response> {
//!     let select = query_scalar("SELECT cents FROM products WHERE id = $1").bind(id);
//!     Ok(Json(Price { cents: select.fetch_one(&pool).await.map_err(failure)? }))
//! }
//!
//! async fn edit(
//!     mut tx: Tx,
//!     Path(id): Path<i32>,
//!     headers: HeaderMap,
//!     Json(price): Json<Price>,
//! ) -> Result<Json<Price>, Response> {
//!     user(&headers).ok_or_else(|| StatusCode::UNAUTHORIZED.into_response())?;
//!     let update = query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents");
//!     let cents = update.bind(id).bind(price.cents).fetch_one(&mut *tx).await.map_err(failure)?;
//!     Ok(Json(Price { cents }))
//! }
//!
//! /// Returns the account of an agent, and `None` for a person.
//! async fn agent(request: Parts) -> Result<Option<String>, StatusCode> {
//!     Ok(user(&request.headers).filter(|name| name.starts_with("bot-")).map(str::to_owned))
//! }
//!
//! /// Stands for the application's own login.
//! fn user(headers: &HeaderMap) -> Option<&'static str> {
//!     match headers.get("Authorization")?.as_bytes() {
//!         b"Bearer ann-token" => Some("ann"),
//!         b"Bearer bot-token" => Some("bot-pricing"),
//!         _ => None,
//!     }
//! }
//!
//! fn failure(error: sqlx::Error) -> Response {
//!     if matches!(error, sqlx::Error::RowNotFound) {
//!         return StatusCode::NOT_FOUND.into_response();
//!     }
//!     Rejection::from(GuardError::from(error)).into_response()
//! }
//! # }
//! ```
//!
//! # How a write is checked
//!
//! Runs hold leases in a ringfence cluster. Each lease has a monotonically increasing fencing token, the
//! **fence**, and a signed grant that clients send in `Ringfence-Grant`. A lease alone is not enough, because
//! its holder can pause and resume after another run has taken over. The service that receives the write must
//! therefore enforce it. For each write, in one transaction of the service's own store, the guard:
//!
//! 1. verifies the grant's signature, cluster and tenant, offline;
//! 2. raises the **high-water marks**, the greatest fence seen per scope and mode;
//! 3. looks up the idempotency key, replaying a completed operation even if its lease has ended, and
//!    rejecting a key reused for a different command;
//! 4. rejects a grant that does not cover the write, is superseded by a newer conflicting grant, or has
//!    expired;
//! 5. checks the approval, if policy requires one;
//! 6. runs the write, which checks the expected version (`If-Match`) and the service's invariants;
//! 7. commits the write, operation record and response together, or rolls back the write and keeps the high-water marks.
//!
//! ```
//! use ringfence_guard::{
//!     Attempt, Command, Guard, Keys, MemoryStore, Outcome, Preconditions, Verifier, Version, WriteResponse,
//!     protocol::idempotency::IdempotencyKey,
//! };
//! use std::sync::Arc;
//! # use ringfence_guard::protocol::{api::*, claims::*, id::*, jws::*, *};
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
//! // At startup: configure the trusted cluster, its keys, the tenant and the store.
//! let keys = Arc::new(Keys::pinned(cluster_id, &jwks)?);
//! let guard = Guard::new(Verifier::new(keys, "default".parse()?));
//! let mut store = MemoryStore::new((Version::FIRST, "blue"));
//!
//! // Per request: parse the grant, command, idempotency key and expected version.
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
//!         Ok(WriteResponse::new(204).at(*version))
//!     })
//! };
//! let first = change()?;
//! let again = change()?;
//! assert_eq!((first.outcome, again.outcome), (Outcome::Created, Outcome::Replayed));
//! assert_eq!(first.response, again.response);
//! assert_eq!(store.data(), &(Version::new(2).unwrap(), "green"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # The fence stream
//!
//! The cluster publishes an event when a lease is granted or ends, or an approval is withdrawn
//! (`GET /v1/fences?withdrawals=true&policy=true`). Pass the events to [`Guard::apply_events`] to reject stale holders even
//! before a newer holder writes. `Guard::connect` (feature `cluster`) does this. To do it yourself:
//!
//! ```text
//! let mut stream = client.target_events(saved_revision);
//! loop {
//!     let batch = stream.next().await?;
//!     // Apply the events before saving the revision, so that a failed batch is redelivered.
//!     guard.apply_events(sqlite::begin(&mut db)?, &batch.events)?;
//!     if let Some(revision) = batch.revision {
//!         save(revision);
//!     }
//! }
//! ```
//!
//! Events are not signed, so follow only the guard's own cluster and tenant, and monitor `Follow::state`. After a
//! database restore, start without a revision. On sled, call `SledStore::note_reseeded` after the stream's snapshot.
//!
//! With a database, check the version in the write statement itself: see [`sqlite`](crate::store). The `http`
//! module (feature `axum`) provides a tower layer and extractors that parse the headers and return error
//! responses.
//!
//! # Guarantees
//!
//! Once a store has seen a grant, it never accepts a write under an older conflicting grant, regardless of
//! clock skew, network faults or pauses. The high-water marks never reject the holder of a live lease.
//! Expired grants are also rejected, unless [`Expiry::OrderOnly`] disables that clock check.
//!
//! # Limitations
//!
//! - **High-water marks are per store.** A grant seen by one database has no effect on another. Keep
//!   resources that must be protected together in one store.
//! - **Restoring a store from a backup loses later high-water marks**, so it may accept grants that it
//!   previously rejected. The guard notices that on PostgreSQL. With another store, block writes until you
//!   have called [`Guard::reseed_all`].
//! - A store sees a grant through a write, a read passed to [`Guard::observe`], or the fence stream
//!   ([`Guard::learn`]). Until it sees the newer grant, the previous holder can still write.
//! - A revoked lease's grant is accepted until it expires, is superseded, or the stream reports the end of
//!   the lease. A stream outage delays this, but never causes a rejection.
//! - Only writes made through [`Guard::write`] are guarded. Direct writes to the tables are not.
//! - External effects, such as emails and API calls, are not rolled back with the transaction: see
//!   `GuardedRouter::effect`, or [`ExternalEffect`] on another store.
//!
//! # Features
//!
//! No features are enabled by default. The base crate provides the checks, offline verification and an
//! in-memory store for tests. No feature adds an HTTP server.
//!
//! - `sqlite`, `postgres`, `sqlx`, `sled`: store high-water marks and operation records in the service's database.
//! - `cluster`: `Guard::connect`, which adds an HTTP client, and enables ring in rustls. If your application's rustls
//!   has another crypto provider, such as aws-lc, use `cluster-no-provider`.
//! - `tracing`: emit an event for each decision.
//! - `axum`: a router, tower layers, extractors and responses.
//! - `form`: `axum::Form` as the body of a guarded handler.
mod admission;
pub mod amount;
pub mod clock;
#[cfg(feature = "cluster-no-provider")]
pub mod cluster;
pub mod effects;
mod error;
mod fence;
mod guard;
mod headers;
mod history;
#[cfg(feature = "axum")]
pub mod http;
pub mod idempotency;
mod precondition;
mod protection;
mod realm;
mod refusal;
pub mod store;
#[cfg(any(feature = "axum", feature = "cluster-no-provider"))]
mod telemetry;
pub mod testing;
mod transaction;
pub mod verify;
mod write;

pub use admission::{Admission, Effect, Verdict};
pub use amount::Amount;
pub use effects::external::{Claim, Claimed, EffectOutcome, ExternalEffect};
pub use effects::receipt::{RECEIPT_TYPE, Receipt, Stage, for_cluster as receipt_for_cluster};
pub use error::GuardError;
pub use fence::high_water_marks::{FenceState, KnownIncarnation, ModeFences, ScopeFences};
pub use fence::{Expiry, Permit, decide};
pub use guard::{Guard, RetentionConfig};
pub use history::{ClusterDecision, Reseeded, UndecidedCluster};
pub use idempotency::attempt::{Attempt, Trace};
pub use idempotency::command::{Command, Request};
pub use idempotency::response::{Done, Outcome, WriteResponse};
pub use idempotency::{Holder, Record, RecordId, StoredResponse};
pub use precondition::etag::Version;
pub use precondition::{Expected, Freshness, Preconditions, Versions};
pub use realm::Realm;
pub use refusal::{MissingPrecondition, MissingVersion, Reason, Refusal, StaleCause, Unauthenticated};
pub use ringfence_protocol as protocol;
pub use store::MemoryStore;
#[cfg(any(feature = "postgres", feature = "sqlx"))]
pub use store::postgres;
#[cfg(feature = "sled")]
pub use store::sled::SledStore;
#[cfg(feature = "sqlite")]
pub use store::sqlite;
pub use transaction::Transaction;
pub use verify::keys::Keys;
pub use verify::{VerifiedApproval, VerifiedGrant, Verifier};
pub use write::{Admitted, Write};

/// Compiles the examples in the guides.
#[cfg(all(
    doctest,
    feature = "axum",
    feature = "cluster-no-provider",
    feature = "sled",
    feature = "postgres",
    feature = "sqlite",
    feature = "sqlx"
))]
#[doc = include_str!("../../../docs/guides/guard.md")]
#[doc = include_str!("../../../docs/guides/guard-production.md")]
#[doc = include_str!("../../../docs/guides/external-effects.md")]
#[doc = include_str!("../../../docs/guides/rules.md")]
#[doc = include_str!("../../../docs/guides/summaries.md")]
#[doc = include_str!("../../../docs/reference/guard-layers.md")]
struct Guide;
