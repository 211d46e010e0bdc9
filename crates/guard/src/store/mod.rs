//! Storage backends. High-water marks and operation records share a store and a transaction with the data
//! they protect.
mod history;
mod memory;
#[cfg(any(feature = "postgres", feature = "sqlx"))]
pub mod postgres;
#[cfg(feature = "sled")]
pub mod sled;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub use crate::transaction::{InProcess, Transaction};
pub use memory::{MemoryStore, MemoryTransaction};
