//! Bottom-up bulk loading of a tree from sorted entries, as in a snapshot.
use super::{
    leaf::Leaf,
    node::{Branch, MAX_CHILDREN, Node},
};
use alloc::{boxed::Box, vec, vec::Vec};
use core::mem;
use triomphe::Arc;

/// Initial number of children per branch, leaving room for later insertions.
const CHILDREN: usize = MAX_CHILDREN - MAX_CHILDREN / 8;

/// A node and the first key in it.
type KeyedNode<K, V> = (K, Arc<Node<K, V>>);

/// A tree builder that accepts entries in ascending key order.
pub(super) struct BulkLoader<K, V> {
    leaves: Vec<KeyedNode<K, V>>,
    /// Keys of the leaf being filled.
    keys: Vec<K>,
    values: Vec<V>,
    len: usize,
}

impl<K: Ord + Clone, V> BulkLoader<K, V> {
    pub(super) const fn new() -> Self {
        Self { leaves: Vec::new(), keys: Vec::new(), values: Vec::new(), len: 0 }
    }

    /// Appends an entry; `more` is a hint of how many follow. Returns `false` without appending if the key is
    /// not greater than the last.
    pub(super) fn push(&mut self, key: K, value: V, more: usize) -> bool {
        if self.keys.last().is_some_and(|last| *last >= key) {
            return false;
        }
        if self.keys.len() == Leaf::<K, V>::FILL_TARGET {
            self.end_leaf();
        }
        if self.keys.is_empty() {
            // The size hint is untrusted.
            let expected = more.saturating_add(1).min(Leaf::<K, V>::FILL_TARGET);
            self.keys.reserve_exact(expected);
            self.values.reserve_exact(expected);
        }
        self.keys.push(key);
        self.values.push(value);
        self.len += 1;
        true
    }

    fn end_leaf(&mut self) {
        let (keys, values) = (mem::take(&mut self.keys), mem::take(&mut self.values));
        if let Some(first) = keys.first().cloned() {
            self.leaves.push((first, Arc::new(Node::Leaf(Leaf::of(keys, values)))));
        }
    }

    /// Returns the root, or `None` if the tree is empty, and the number of entries.
    pub(super) fn finish(mut self) -> (Option<Arc<Node<K, V>>>, usize) {
        self.end_leaf();
        let mut nodes = self.leaves;
        while nodes.len() > 1 {
            nodes = branches(nodes);
        }
        (nodes.pop().map(|(_, root)| root), self.len)
    }
}

/// Builds the parent level of `nodes`.
fn branches<K, V>(nodes: Vec<KeyedNode<K, V>>) -> Vec<KeyedNode<K, V>> {
    let mut above = Vec::with_capacity(nodes.len().div_ceil(CHILDREN));
    let mut nodes = nodes.into_iter();
    while let Some((first, child)) = nodes.next() {
        let mut branch = Branch { keys: Vec::new(), children: vec![child] };
        for (key, child) in nodes.by_ref().take(CHILDREN - 1) {
            branch.keys.push(key);
            branch.children.push(child);
        }
        above.push((first, Arc::new(Node::Branch(Box::new(branch)))));
    }
    above
}
