//! In-order tree iterators.
use super::{accesses, leaf::Entries, node::Node};
use alloc::{vec, vec::Vec};
use core::{borrow::Borrow, ops::Bound, slice};
use triomphe::Arc;

/// An iterator over a map or a range of it, in key order.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    /// Unvisited children of each ancestor, deepest last.
    above: Vec<slice::Iter<'a, Arc<Node<K, V>>>>,
    leaf: Entries<'a, K, V>,
    /// The first key past the end of the range.
    stop: Option<&'a K>,
}

impl<'a, K, V> Iter<'a, K, V> {
    /// Starts at the first entry that satisfies the lower bound.
    pub(super) fn from<Q: Ord + ?Sized>(root: Option<&'a Arc<Node<K, V>>>, bound: Bound<&Q>) -> Self
    where
        K: Borrow<Q>,
    {
        let mut iter = Self { above: Vec::new(), leaf: [].iter().zip(&[]), stop: None };
        if let Some(root) = root {
            iter.descend(root, bound);
        }
        iter
    }

    /// Stops before the given key.
    pub(super) fn until(self, stop: Option<&'a K>) -> Self {
        Self { stop, ..self }
    }

    fn descend<Q: Ord + ?Sized>(&mut self, mut node: &'a Node<K, V>, bound: Bound<&Q>)
    where
        K: Borrow<Q>,
    {
        while let Node::Branch(branch) = node {
            let at = match bound {
                Bound::Included(key) | Bound::Excluded(key) => branch.child_of(key),
                Bound::Unbounded => 0,
            };
            let mut children = branch.children[at..].iter();
            let Some(child) = children.next() else { return };
            self.above.push(children);
            node = child;
        }
        if let Node::Leaf(leaf) = node {
            self.leaf = leaf.from(bound);
        }
    }

    /// Advances to the next leaf.
    fn next_leaf(&mut self) -> Option<()>
    where
        K: Ord,
    {
        loop {
            let children = self.above.last_mut()?;
            if let Some(child) = children.next() {
                self.descend::<K>(child, Bound::Unbounded);
                return Some(());
            }
            self.above.pop();
        }
    }
}

impl<'a, K: Ord, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        accesses::count();
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return self.stop.is_none_or(|stop| key < stop).then_some((key, value));
            }
            self.next_leaf()?;
        }
    }
}

/// An iterator over a map in descending key order.
#[derive(Debug)]
pub(crate) struct ReverseIter<'a, K, V> {
    /// Unvisited children of each ancestor, deepest last.
    above: Vec<slice::Iter<'a, Arc<Node<K, V>>>>,
    leaf: Entries<'a, K, V>,
}

impl<'a, K, V> ReverseIter<'a, K, V> {
    pub(super) fn new(root: Option<&'a Arc<Node<K, V>>>) -> Self {
        let root = root.map_or(&[][..], slice::from_ref);
        Self { above: vec![root.iter()], leaf: [].iter().zip(&[]) }
    }

    /// Starts at the last entry below `end`.
    pub(super) fn below(mut node: Option<&'a Arc<Node<K, V>>>, end: &K) -> Self
    where
        K: Ord,
    {
        let mut iter = Self::new(None);
        while let Some(current) = node.take() {
            match &**current {
                Node::Branch(branch) => {
                    let at = branch.child_of(end);
                    iter.above.push(branch.children[..at].iter());
                    node = branch.children.get(at);
                }
                Node::Leaf(leaf) => iter.leaf = leaf.below(end),
            }
        }
        iter
    }
}

impl<'a, K, V> Iterator for ReverseIter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        accesses::count();
        loop {
            if let Some(entry) = self.leaf.next_back() {
                return Some(entry);
            }
            match self.above.last_mut()?.next_back().map(|node| &**node) {
                Some(Node::Branch(branch)) => self.above.push(branch.children.iter()),
                Some(Node::Leaf(leaf)) => self.leaf = leaf.iter(),
                None => {
                    self.above.pop();
                }
            }
        }
    }
}

/// An iterator over a set or a range of it, in ascending order.
#[derive(Debug)]
pub(crate) struct Members<'a, T>(pub(super) Iter<'a, T, ()>);

impl<'a, T: Ord> Iterator for Members<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        self.0.next().map(|(member, ())| member)
    }
}
