//! The peer protocol: length-prefixed frames over TCP or TLS. Each connection starts with a handshake that
//! identifies both nodes.
//!
//! Replication, heartbeats and snapshots use separate connections to avoid head-of-line blocking. Requests
//! forwarded to the leader share one connection, and their responses may arrive in any order.
pub(crate) mod connection;
pub(crate) mod forward;
pub(crate) mod frame;
pub(crate) mod handshake;
pub(crate) mod health;
pub(crate) mod links;
pub(crate) mod message;
pub(crate) mod pipelined;
pub(crate) mod rpc;
pub(crate) mod server;
pub(crate) mod service;
pub(crate) mod socket;
#[cfg(test)]
mod tests;
