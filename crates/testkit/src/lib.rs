//! Fixtures shared by tests and benchmarks. This crate is internal and has no stable API.
#![allow(missing_docs, clippy::unwrap_used, clippy::new_without_default, reason = "test code")]
#[cfg(feature = "core")]
pub mod gateway;
#[cfg(feature = "guard")]
pub mod guard_cost;
#[cfg(feature = "guard")]
pub mod issuer;
#[cfg(feature = "core")]
pub mod mixes;
#[cfg(feature = "mutation")]
pub mod mutation;
#[cfg(target_os = "linux")]
pub mod ports;
#[cfg(feature = "guard")]
pub mod postgres;
#[cfg(feature = "core")]
pub mod rejections;
#[cfg(feature = "core")]
pub mod world;
