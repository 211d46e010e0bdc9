//! The async ringfence client, which renews leases in the background and moves to another node when one fails.
//!
//! This program waits for a lease, and writes under it to a guarded service. It needs the feature `reqwest`.
//!
#![cfg_attr(feature = "reqwest", doc = "```no_run")]
#![cfg_attr(not(feature = "reqwest"), doc = "```ignore")]
//! use ringfence_client::{Client, reqwest};
//! use serde_json::json;
//! use std::{env, time::Duration};
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let service = env::var("ALERTS_URL").unwrap_or_else(|_| "http://127.0.0.1:8088".to_owned());
//!     let url = format!("{service}/v1/notification-policies/search");
//!
//!     Client::from_env()?
//!         .with_run("add-alert", async |run| {
//!             let lease = run.lease("notification-policy/search").wait(Duration::from_secs(60)).await?;
//!             let mut http = lease.http(reqwest::Client::builder())?;
//!
//!             let alert = json!({"destinations": ["mail"], "severity": "low"});
//!             let response = http.put(url).header("If-None-Match", "*").json(&alert).send().await?;
//!             println!("token {}: {}", lease.fence(), response.status());
//!             Ok(())
//!         })
//!         .await
//! }
//! ```
//!
//! Start at [`Client::from_env`] and [`Client::with_run`], and match on an error's [`ErrorKind`]. [`Client::api`] has the
//! plain requests, with the types of [`protocol`]. For `https://` nodes, enable the feature `tls`.
//!
//! | You have | Use |
//! | --- | --- |
//! | An unchanged command | `ringfence exec`, which needs no library |
//! | A worker or an agent | A job: [`Client::new_job`], then `Client::work_on` |
//! | One function | `once` in the Python or TypeScript SDK, or here a job with one step |
//! | A service | The crate `ringfence-guard`, with `protect` |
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
//! - A queued request (`wait_ms`, up to 30 days) keeps its position if a poll is lost, its connection breaks or its
//!   node stops. A client polls all its waits together. If no poll arrives for about six seconds, as when the process
//!   is suspended, the request joins the queue again at the back, with a warning.
//! - A run that the client has created without a lifetime is extended by the time that its leases wait.
//! - Loss of a lease is final and is reported once, with its reason ([`Lost`]). A lease survives an outage
//!   shorter than its remaining time ([`Status::Unreachable`]).
//! - An unanswered renewal, a black-holed node or an election leaves time for the next send.
//! - Dropping a [`RunLease`], or the future of [`RunHandle::lease`] at any point, stops renewals and releases
//!   the lease or leaves the queue in the background ([`Client::settled`]). If that fails, the lease expires.
//! - A run renews its leases with one batched request per interval.
//! - A write without a response returns [`Error::Unknown`], never a definite failure. Retries send the same
//!   request with the same `Idempotency-Key`. A definitive rejection is never retried.
//!
//! The client works on a current-thread tokio runtime, provided that other tasks yield.
mod api;
mod audit;
mod backoff;
mod build_error;
mod call;
mod cancel;
mod classify;
mod client;
mod clock;
mod error;
mod first_write;
mod follow;
#[cfg(feature = "reqwest")]
mod guarded;
mod hold;
pub mod job;
mod job_error;
mod kind;
mod link;
mod listing;
mod liveness;
mod lost;
mod nodes;
mod pending;
mod query;
mod reads;
mod response;
mod retry;
mod route;
mod run;
mod sends;
#[doc(hidden)]
pub mod settings;
#[cfg(feature = "tls-no-provider")]
mod tls;
mod token;
mod transport;
#[cfg(test)]
mod vectors;
mod verdict;
mod wait;
mod write_set;

pub use api::{Api, operations::OperationFilter};
pub use audit::{AuditExport, AuditFilter, BackupStream};
pub use build_error::{BuildError, MIN_DEADLINE};
pub use call::{Call, fresh_key};
pub use client::{Client, ClientBuilder, DEFAULT_DEADLINE};
pub use clock::{BootInstant, Clock, SystemClock};
pub use error::Error;
pub use follow::{EventBatch, Follow, FollowState};
#[cfg(feature = "reqwest")]
pub use guarded::{Http, resources_to_read};
pub use hold::{Authority, DEFAULT_TTL, LeaseView, Status, TakenJob};
#[doc(hidden)]
pub use hold::{Ending, HeldLease, Hold, KeepAlive, TimingError};
pub use kind::ErrorKind;
pub use listing::Listing;
pub use lost::Lost;
pub use nodes::{NodeUrl, NodeUrlError};
pub use query::{LeaseFilter, PageOf, RunFilter};
#[doc(hidden)]
pub use reads::budget::fit_headers;
#[cfg(feature = "reqwest")]
pub use reqwest;
#[cfg(feature = "reqwest")]
pub use reqwest_middleware;
pub use response::ApiResponse;
pub use ringfence_protocol::{self as protocol, Mode, Role, RunId};
pub use run::{LeaseBuilder, RunBuilder, RunHandle, RunLease};
pub use transport::{Chunks, Exchange, SendError, StreamExchange, Transport};
pub use write_set::WriteSet;

/// Compiles the guide's excerpts.
#[cfg(all(doctest, feature = "reqwest"))]
#[doc = include_str!("../../../docs/guides/rust-jobs.md")]
struct Guide;
