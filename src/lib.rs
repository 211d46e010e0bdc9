//! The ringfence server, and the commands that run or maintain it. `ringfence-cli` has the other commands.
//!
//! These modules are internal to the server and may change in any release. Applications use
//! `ringfence-client` and `ringfence-guard`.
//!
//! The [`cli`] loads a [`config`] and starts a [`node`]. The node serves the [`http`] API, replicates
//! requests with [`raft`], persists them in [`storage`] and records them in the [`audit`] journal. [`clock`]
//! and [`ids`] are the only sources of time and randomness, and [`tasks`] tracks every spawned task.
//!
//! *Invariant:* all decisions are made by the state machine in `ringfence-core`. This crate only provides
//! transport and storage.
pub mod audit;
pub mod cli;
pub mod clock;
pub use ringfence_config as config;
pub mod http;
pub mod ids;
#[cfg(test)]
use ringfence_testkit::mutation;
pub mod node;
pub mod raft;
#[cfg(test)]
mod scenarios;
#[cfg(test)]
mod simulated;
mod stages;
pub mod storage;
pub mod tasks;
mod telemetry;
pub mod tls;
mod upgrade;
mod webhooks;
