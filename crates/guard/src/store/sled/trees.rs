//! Buffered access to sled trees. sled's own transactions are closures and cannot scan, so they are used only to commit.
use crate::error::GuardError;
use sled::{
    IVec, Transactional, Tree,
    transaction::{TransactionError, abort},
};
use std::collections::BTreeMap;

/// The trees of a database as a transaction sees them. Nothing is written until the guard commits.
#[derive(Debug, Default)]
pub struct Trees(BTreeMap<IVec, Buffer>);

#[derive(Debug)]
struct Buffer {
    tree: Tree,
    reads: BTreeMap<IVec, Option<IVec>>,
    writes: BTreeMap<IVec, Option<IVec>>,
}

impl Trees {
    fn buffer(&mut self, tree: &Tree) -> &mut Buffer {
        self.0.entry(tree.name()).or_insert_with(|| Buffer {
            tree: tree.clone(),
            reads: BTreeMap::new(),
            writes: BTreeMap::new(),
        })
    }

    /// Reads a key. If an unguarded write changes it before the commit, the commit fails with [`GuardError::Busy`].
    ///
    /// # Errors
    /// Fails if sled fails.
    pub fn get(&mut self, tree: &Tree, key: impl AsRef<[u8]>) -> sled::Result<Option<IVec>> {
        let (buffer, key) = (self.buffer(tree), key.as_ref());
        if let Some(value) = buffer.writes.get(key).or_else(|| buffer.reads.get(key)) {
            return Ok(value.clone());
        }
        let value = tree.get(key)?;
        buffer.reads.insert(key.into(), value.clone());
        Ok(value)
    }

    /// Sets a key.
    pub fn insert(&mut self, tree: &Tree, key: impl AsRef<[u8]>, value: impl Into<IVec>) {
        self.buffer(tree).writes.insert(key.as_ref().into(), Some(value.into()));
    }

    /// Deletes a key.
    pub fn remove(&mut self, tree: &Tree, key: impl AsRef<[u8]>) {
        self.buffer(tree).writes.insert(key.as_ref().into(), None);
    }

    /// Iterates in order over the keys that start with `prefix`. Isolated only from guarded writes.
    pub fn scan_prefix<'a>(
        &'a self,
        tree: &Tree,
        prefix: &'a [u8],
    ) -> impl Iterator<Item = sled::Result<(IVec, IVec)>> + use<'a> {
        let writes = self
            .0
            .get(&tree.name())
            .into_iter()
            .flat_map(move |buffer| buffer.writes.range(IVec::from(prefix)..));
        let mut writes = writes.take_while(|(key, _)| key.starts_with(prefix)).peekable();
        let mut stored = tree.scan_prefix(prefix).peekable();
        std::iter::from_fn(move || {
            loop {
                let is_next = |key: &IVec, stored: Option<&sled::Result<(IVec, IVec)>>| {
                    stored.is_none_or(|row| row.as_ref().is_ok_and(|(other, _)| key <= other))
                };
                let Some((key, value)) = writes.next_if(|(key, _)| is_next(key, stored.peek())) else {
                    return stored.next();
                };
                stored.next_if(|row| row.as_ref().is_ok_and(|(other, _)| other == key));
                if let Some(value) = value {
                    return Some(Ok((key.clone(), value.clone())));
                }
            }
        })
    }

    pub(super) fn has_writes(&self) -> bool {
        self.0.values().any(|buffer| !buffer.writes.is_empty())
    }

    /// Checks the reads and applies the writes of both sets in one sled transaction.
    pub(super) fn commit_with(&self, other: &Self) -> Result<(), GuardError<sled::Error>> {
        let buffers = || self.0.values().chain(other.0.values());
        let trees: Vec<_> = buffers().map(|buffer| &buffer.tree).collect();
        let committed = trees.as_slice().transaction(|trees| {
            for (tree, buffer) in trees.iter().zip(buffers()) {
                for (key, value) in &buffer.reads {
                    if tree.get(key)? != *value {
                        return abort(());
                    }
                }
                for (key, value) in &buffer.writes {
                    match value {
                        Some(value) => tree.insert(key, value)?,
                        None => tree.remove(key)?,
                    };
                }
            }
            Ok(())
        });
        committed.map_err(|error| match error {
            TransactionError::Abort(()) => GuardError::Busy,
            // A tree belongs to another database.
            TransactionError::Storage(error @ sled::Error::Unsupported(_)) => GuardError::Store(error),
            TransactionError::Storage(error) => GuardError::Uncertain(error),
        })
    }
}
