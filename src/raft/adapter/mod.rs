//! Implementations of openraft's storage, network and runtime traits.
pub(crate) mod commit_coalescing;
#[cfg(test)]
mod digest_tests;
pub(crate) mod format;
pub(crate) mod log_store;
pub(crate) mod network;
pub(crate) mod runtime;
pub(crate) mod state_machine;
#[cfg(test)]
mod tests;
pub(crate) mod types;
pub(crate) mod watch;
