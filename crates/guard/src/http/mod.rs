//! HTTP integration: a tower layer, and extractors and responses for axum 0.8.
//!
//! For protected tables in PostgreSQL, use `GuardedRouter`, whose routes people and agents share. It needs the features
//! `cluster` and `sqlx`, and is built on `ProtectLayer` and `Writer`, which also serve tokio-postgres. The rest of this
//! page describes the layer beneath them.
//!
//! [`GuardLayer`] parses `Ringfence-Grant`, `Ringfence-Approval`, `Idempotency-Key`, `If-Match`,
//! `If-None-Match`, `Ringfence-If-Version` and `Ringfence-Preview`. A `PUT`, `PATCH` or `DELETE` without a
//! grant, key or version never reaches its handler. The extractors [`GuardedWrite`], [`GuardedAction`] and
//! [`GuardedRead`] expose the parsed values. On a route without the layer, they fail closed with `500`.
//!
//! Install the layer with `Router::route_layer`, so that unknown paths still return `404`.
//!
//! The idempotency, fence and version checks run in [`Guard::write`](crate::Guard::write), within the write's
//! transaction. Call it through [`run_to_end`] and return the resulting [`Done`](crate::Done).
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod caching;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod caller;
mod declarations;
mod extract;
mod headers;
mod layer;
#[cfg(feature = "cluster-no-provider")]
mod lookup;
mod position_options;
mod positions;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod protected;
mod query;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod read_position;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod read_tables;
mod response;
mod route;
#[cfg(all(feature = "cluster-no-provider", feature = "sqlx"))]
mod router;
mod secret;
mod spellings;
mod task;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
mod writer;

pub use declarations::AddActions;
pub use extract::{GuardedAction, GuardedRead, GuardedWrite, StrictJson};
pub use layer::{GuardLayer, GuardService};
pub use position_options::DisregardsIndependent;
#[cfg(all(feature = "cluster-no-provider", feature = "sqlx"))]
pub use protected::classify::Operation;
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
pub use protected::{ProtectLayer, ProtectService};
pub use response::{NotModified, OUTCOME_HEADER, RETRY_HEADER, Rejection, Versioned};
pub use route::{Conflicts, Route, RouteError, Routes};
#[cfg(all(feature = "cluster-no-provider", feature = "sqlx"))]
pub use router::{
    Effect, EffectClaim, Endpoint, GuardedRouter, Input, Perform, ProtectedRouter, Tx, TxHandler, deliver,
};
pub use secret::secret_digest;
pub use task::{run_detached, run_to_end};
#[cfg(all(feature = "cluster-no-provider", any(feature = "postgres", feature = "sqlx")))]
pub use writer::Writer;
