//! Persistent ordered maps and sets, implemented as copy-on-write B+ trees.
//!
//! Cloning copies one pointer. The first write after a clone copies a leaf and its ancestors. A snapshot can
//! therefore be written from a clone while the original keeps changing.
//!
//! Collections with the same entries are equal and serialize exactly like a `BTreeMap` or `BTreeSet`. Nothing
//! may depend on a tree's shape, which can differ between replicas.
//!
//! IDs start with a timestamp, so most insertions are appends. The last leaf therefore stays nearly full when
//! it splits. Leaves have little spare capacity, and small siblings are merged. Published persistent maps use
//! more memory per entry or require `std`.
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
