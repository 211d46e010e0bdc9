//! How nodes talk: length-prefixed frames over TCP or TLS, each connection opened by a handshake that says who is who.
//!
//! In reading order: [`frame`], [`hello`] (the handshake), [`message`] (what is said), [`transport`] (with certificates
//! or without), [`connection`] (one that asks
//! and waits), [`forward`] (one that many askers share), [`server`].
//!
//! Replication, heartbeats and snapshots each have a connection of their own, so that a large one doesn't hold up a
//! small one; what followers forward to the leader shares one, answers in any order.
#[cfg(test)]
mod compat_tests;
pub(super) mod connection;
pub(super) mod forward;
pub(super) mod frame;
pub(super) mod health;
pub(crate) mod hello;
pub(super) mod message;
#[cfg(test)]
mod mutation_tests;
pub(super) mod rpc;
pub(super) mod server;
#[cfg(test)]
mod tls_tests;
pub(super) mod transport;
