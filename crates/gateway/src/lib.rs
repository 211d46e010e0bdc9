//! The gateway: leases, duplicate suppression, approvals and audit for HTTP APIs and SSH hosts without the guard.
//!
//! It holds the upstream credentials and keeps no data. All state is in the cluster, which it reaches through the
//! public API only, so any number of replicas can run. This crate is internal and has no stable API.
//!
//! `docs/internals/gateway.md` draws the path of a request through these modules.
mod cluster;
mod config;
mod draft;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod mask;
mod read;
mod request;
mod response;
mod server;
mod spool;
mod syntax;
#[cfg(test)]
mod testing;
mod upstream;
mod write;

pub use config::{Config, ConfigError, SecretError};
pub use draft::{DraftOptions, draft};
pub use request::explain;
pub use server::{Server, StartError, check};
