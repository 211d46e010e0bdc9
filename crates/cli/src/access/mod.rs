//! Commands that control access and read the audit journal.
mod allowance;
pub(crate) mod approval;
pub mod audit;
pub(crate) mod freeze;
pub(crate) mod policy;
mod summary;
pub(crate) mod tenant;
pub(crate) mod token;
