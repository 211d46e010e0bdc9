//! The audit journal's format and offline verification.
//!
//! Records are encrypted, hash-chained and covered by signed Merkle tree heads. An export can be verified
//! without the encryption key.
//!
//! *Invariant:* the stored bytes depend only on the records, the key and the cluster incarnation. This crate
//! uses no clock or randomness, and performs no I/O except reading an export.
pub mod chain;
pub mod encryption;
pub mod export;
pub mod link;
pub mod merkle;
pub mod record;
pub mod redaction;
mod sha256;
pub mod verify;

pub use chain::{BrokenChain, Chain, Origin};
pub use encryption::{AuditKey, FieldKey, KeyError, KeyName, RecordCipher};
pub use link::{Body, Link};
pub use merkle::Hash;
#[doc(hidden)]
pub use sha256::hash as sha256;
pub use verify::{Fault, Trust, Verified, decrypt, verify};
