//! Runs that end with their owner, and their leases.
//!
//! A background task owns each run from before its first request, so the run ends even if its caller is dropped.
mod handle;
mod lease;

pub use handle::{RunBuilder, RunHandle};
pub use lease::{LeaseBuilder, RunLease};
