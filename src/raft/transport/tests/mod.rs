//! Tests of the peer protocol.
mod compat;
mod fuzz;
mod tls;
