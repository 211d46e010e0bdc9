//! The peer protocol: length-prefixed frames over TCP or TLS. Each connection starts with a handshake that
//! identifies both nodes.
//!
//! Replication, heartbeats and snapshots use separate connections to avoid head-of-line blocking. Requests
//! forwarded to the leader share one connection, and their responses may arrive in any order.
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
