//! The worker of a job, which neither skips nor repeats a write when the job is retried.
//!
//! A job either makes each write in a named [step](HeldJob::step), or [resumes](HeldJob::resume) from its history.
//!
//! ```no_run
//! use ringfence_client::job::{JobError, HeldJob};
//!
//! async fn ship(job: HeldJob, order: u64) -> Result<(), Box<dyn std::error::Error>> {
//!     let request = http::Request::post(format!("https://shop.example/orders/{order}/ship")).body("".into())?;
//!     job.step("ship", &order, async |write| match write.to_guard(request).await {
//!         Ok(_) | Err(JobError::AlreadyWritten(_)) => Ok(()),
//!         Err(error) => Err(error),
//!     })
//!     .await?;
//!     Ok(job.finish().await?)
//! }
//! ```
mod addresses;
mod adoption;
mod advice;
mod approval;
mod builder;
mod deferral;
mod freeze;
mod held;
mod history;
mod invocation;
mod known;
mod lookup;
mod manage;
mod moves;
mod probe_results;
mod probes;
mod refused;
#[cfg(feature = "reqwest")]
mod retry;
mod routing;
mod step;
mod step_call;
mod step_reads;
mod take;
#[cfg(feature = "reqwest")]
mod worker;
mod write;

pub use crate::{first_write::FirstWrite, job_error::JobError, pending::PendingApproval};
pub use builder::JobBuilder;
pub use held::HeldJob;
pub use history::{Resumed, describe, describe_with_responses};
pub use ringfence_protocol::api::{JobFilter, JobState, StuckBecause};
#[cfg(feature = "reqwest")]
pub use worker::{Job, WorkerBuilder};
pub use write::JobWrite;
