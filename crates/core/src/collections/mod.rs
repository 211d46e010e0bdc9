//! Persistent ordered maps and sets, implemented as copy-on-write B+ trees.
//!
//! Cloning copies one pointer. The first write after a clone copies a leaf and its ancestors. A snapshot can
//! therefore be written from a clone while the original keeps changing.
//!
//! Collections with the same entries are equal and serialize exactly like a `BTreeMap` or `BTreeSet`. Nothing
//! may depend on a tree's shape, which can differ between replicas.
//!
//! IDs start with a timestamp, so most insertions are appends. The last leaf therefore stays nearly full when
//! it splits. Leaves have little spare capacity, and small siblings are merged.
//!
//! `rpds` would be the library choice, but its map takes 4.0 times the memory per entry and 4.1 to 5.5 times
//! as long per operation (200,000 ascending keys; `cargo bench -p ringfence-core --bench collections`).
pub(crate) mod accesses;
mod ascending;
mod iter;
mod leaf;
mod map;
mod node;
pub(crate) mod scope_map;
mod set;
pub(crate) mod tally;
#[cfg(test)]
mod tests;

pub use map::OrdMap;
pub(crate) use set::OrdSet;
