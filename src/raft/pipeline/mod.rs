//! The request path: proposals, linearizable reads, log time, and delivery of applied events.
pub(crate) mod archive;
pub(crate) mod batching;
pub(crate) mod deadlocks;
pub(crate) mod feed;
pub(crate) mod grant_reports;
pub(crate) mod history;
pub(crate) mod log_clock;
mod lost_fences;
pub(crate) mod presence;
pub(crate) mod proposals;
pub(crate) mod quorum;
pub(crate) mod reads;
pub(crate) mod renewals;
pub(crate) mod revocations;
pub(crate) mod ticks;
pub(crate) mod tree_heads;
pub(crate) mod waiters;
mod webhooks;
