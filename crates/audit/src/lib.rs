//! The audit journal as anybody can check it: its chain, its seals, and exports that are verified offline.
//!
//! In reading order: [`merkle`] (how records are hashed), [`seal`] (how they are hidden), [`record`] (what is within a seal),
//! [`link`] (one of them as it is stored), [`chain`] (all of them), [`export`] (how they leave a node), [`verify`](mod@verify).
//!
//! *Invariant:* what is written follows from what is said, the key and the cluster's life: no clock, no randomness, no IO but
//! the reading of an export.
pub mod chain;
pub mod export;
pub mod link;
pub mod merkle;
pub mod record;
pub mod redaction;
pub mod seal;
pub mod verify;

pub use chain::{Broken, Chain, Origin};
pub use link::{Body, Link};
pub use merkle::Hash;
pub use seal::{AuditKey, KeyError, KeyName, Sealer, hex};
pub use verify::{Fault, Trust, Verified, decrypt, verify};
