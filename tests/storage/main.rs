//! Black-box tests of the storage layer's durability and recovery guarantees.

#![expect(clippy::unwrap_used, reason = "a test that can't go on has failed")]

mod damage;
mod directory;
mod kill;
mod model;
mod mutations;
mod snapshots;
mod support;
mod torn;
