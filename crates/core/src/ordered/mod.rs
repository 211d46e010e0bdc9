//! Ordered maps and sets whose clones cost nothing and share what hasn't changed since.
//!
//! **Owns** B-trees with all entries in their leaves, whose nodes are shared between clones. To clone one, of any size,
//! is to copy a pointer; the first change after that copies a leaf and what is above it. So a snapshot is written out
//! from a clone while the original goes on. **Guarantees** that no change of a map shows in a clone of it, and that
//! maps with the same entries are equal and have the same bytes, those of a `BTreeMap` or `BTreeSet`, however they came
//! to be. **Must not** let anything depend on the shape of a tree: it may differ between nodes of the cluster.
//!
//! Most of what comes is greater than all that is there, as ids begin with the time: a full last leaf isn't split in half but
//! keeps nearly all. Leaves have room for few more entries than they have, and small neighbours are merged. That is why
//! it is written here: the persistent maps that are published take more memory for an entry, or need `std`.
mod ascending;
mod iter;
mod leaf;
mod map;
mod node;
mod set;
#[cfg(test)]
mod tests;

pub use map::OrdMap;
pub(crate) use set::OrdSet;
