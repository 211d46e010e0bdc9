//! The async ringfence client for orchestrators, agents and targets, with automatic lease renewal.
//!
//! A job holds a lease on resources and writes in steps. Each attempt is a run. The guard or the gateway checks each
//! write, and rules can require approval.
//!
//! | You have | Use |
//! | --- | --- |
//! | An unchanged command | `ringfence exec`, which needs no library |
//! | A worker or an agent | A job: [`Client::assign_job`], then [`Client::take_job`] |
//! | One function | `once` in the Python or TypeScript SDK, or here a job with one step |
//! | A service | The crate `ringfence-guard`, with `protect` |
//!
//! # A lease without a job
//!
//! ```no_run
//! use ringfence_client::{Client, Hold, KeepAlive, LeaseView};
//! use ringfence_protocol::body::AcquireLease;
//!
//! # async fn deploy(_grant: &str) {}
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let nodes = ["http://127.0.0.1:7101", "http://127.0.0.1:7102", "http://127.0.0.1:7103"];
//! let client = Client::new(nodes, &std::env::var("RINGFENCE_TOKEN")?)?;
//!
//! let spec: AcquireLease = serde_json::from_str(
//!     r#"{"write_set": [{"scope": "release/prod-eu", "mode": "exclusive", "actions": ["deploy"]}], "ttl_ms": 10000}"#,
//! )?;
//! let hold = Hold::new(spec, KeepAlive::default())?;
//!
//! let ran = client
//!     .run_while_held(hold, |lease: LeaseView| async move {
//!         for _step in 0..3 {
//!             // Fails after the deadline, regardless of network or runtime delays.
//!             let authority = lease.check()?;
//!             tokio::select! {
//!                 () = deploy(&authority.grant) => {}
//!                 () = lease.cancelled() => break, // Stop, clean up, return.
//!             }
//!         }
//!         Ok::<_, ringfence_client::Lost>(())
//!     })
//!     .await?;
//! if let Some(lost) = ran.lost {
//!     eprintln!("the lease was lost on the way: {lost}");
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # Leases need fencing
//!
//! **A lease alone does not guarantee mutual exclusion.** A holder paused by the scheduler, a suspend or a
//! slow call cannot tell that its lease has expired. [`LeaseView::check`] reports validity at the time of the
//! check, but the write that follows can arrive much later. Send the grant with every write, to a target that
//! checks its fencing token (fence). Without such a target, a lease is advisory.
//!
//! # Guarantees
//!
//! - A lease expires locally no later than on the cluster, if their monotonic clock rates differ by at most
//!   500 ppm. The deadline counts from the *send time* of the last acknowledged request, plus its queue wait,
//!   minus a margin. The clock advances during suspend.
//! - A queued request (`wait_ms`, up to 30 days) keeps its position if its connection breaks or its node stops, by
//!   failing over within the cluster's grace period. A node that hangs is detected within 7 s, which can cost a
//!   wait of up to five minutes its position. A client polls all its longer waits together.
//! - A run that the client has created without a lifetime is extended by the time that its leases wait.
//! - Loss of a lease is final and is reported once, with its reason ([`Lost`]). A lease survives an outage
//!   shorter than its remaining time ([`Status::Unreachable`]).
//! - An unanswered renewal, a black-holed node or an election leaves time for the next attempt.
//! - Dropping a [`HeldLease`], or the future of [`Client::hold`] at any point, stops renewals and releases
//!   the lease or leaves the queue in the background ([`Client::settled`]). If that fails, the lease expires.
//! - A [`Keeper`] renews its leases with one batched request per interval.
//! - A write without a response returns [`Error::Unknown`], never a definite failure. Retries send the same
//!   request with the same `Idempotency-Key`. A definitive rejection is never retried.
//!
//! The client works on a current-thread tokio runtime, provided that other tasks yield.
pub mod agent;
mod api;
mod attempts;
mod audit;
mod backoff;
mod call;
mod client;
mod clock;
mod deprecated;
mod error;
mod follow;
mod hold;
pub mod job;
mod liveness;
mod nodes;
mod query;
mod response;
#[cfg(feature = "tls-no-provider")]
mod tls;
mod token;
mod transport;
mod wait;

pub use api::{Api, operations::OperationFilter};
pub use audit::{AuditExport, AuditFilter, BackupStream};
pub use call::{Call, fresh_key};
pub use client::{BuildError, Client, ClientBuilder, DEFAULT_DEADLINE, MIN_DEADLINE};
pub use clock::{BootInstant, Clock, SystemClock};
pub use deprecated::*;
pub use error::Error;
pub use follow::{EventBatch, Follow, FollowState};
pub use hold::{
    Authority, DEFAULT_TTL, Ending, HeldLease, Hold, KeepAlive, Keeper, LeaseView, Lost, Renewals, Status,
    TakenAssignment, TimingError, WorkOutcome, local_deadline,
};
pub use nodes::{NodeUrl, NodeUrlError};
pub use query::{LeaseFilter, PageOf, RunFilter};
pub use response::ApiResponse;
pub use transport::{Chunks, Exchange, SendError, StreamExchange, Transport};
