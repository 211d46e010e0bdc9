//! The formats that the gateway and its client side share, and the buffer for their bodies.
//!
//! It is internal and has no stable API.
#![expect(missing_docs, reason = "only two internal crates use these items")]
pub mod client_format;
pub mod credentials;
pub mod encoding;
pub mod exec;
pub mod fragments;
pub mod git;
pub mod headers;
pub mod hosts;
pub mod mcp;
pub mod query;
pub mod response;
pub mod spool;
pub mod template;
pub mod verbs;
