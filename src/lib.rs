//! A ringfence node, its command line, and the local cluster.
//!
//! These modules are internal to the server and may change in any release. Applications use `ringfence-client`
//! and `ringfence-guard`.
//!
//! In reading order: [`config`], [`node`] (one node, assembled), [`http`] (the API), [`raft`] (consensus),
//! [`storage`] (what is on the disk), [`audit`] (the journal), [`cli`]. [`clock`] and [`ids`] are the only readers of time and randomness;
//! [`tasks`] knows every task; `telemetry` counts and logs, `stages` says where time goes.
//!
//! *Invariant:* what is decided is decided in `ringfence-core`; everything here only carries.
pub mod audit;
pub mod cli;
pub mod clock;
pub mod config;
pub mod http;
pub mod ids;
#[cfg(test)]
#[path = "../tests/support/mutation.rs"]
mod mutation;
pub mod node;
pub mod raft;
#[cfg(test)]
mod simulated;
mod stages;
pub mod storage;
pub mod tasks;
mod telemetry;
pub mod tls;
