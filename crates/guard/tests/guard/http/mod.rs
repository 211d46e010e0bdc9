//! The example target over real HTTP, with a signer in place of the cluster.
mod abrupt;
mod actions;
mod late_holders;
mod preconditions;
mod retries;
mod target;
mod writes;
