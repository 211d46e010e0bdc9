//! Walking a tree in order.
use super::{leaf::Entries, node::Node};
use alloc::{sync::Arc, vec, vec::Vec};
use core::{borrow::Borrow, ops::Bound, slice};

/// The entries of a map, or of a range of it, in the order of their keys.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    /// What is still to be walked of the branches above, the lowest last.
    above: Vec<slice::Iter<'a, Arc<Node<K, V>>>>,
    leaf: Entries<'a, K, V>,
    /// The first key that doesn't belong to the range any more.
    stop: Option<&'a K>,
}

impl<'a, K, V> Iter<'a, K, V> {
    /// From the first entry on that a bound allows.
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

    /// Ends in front of a key.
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

    /// Goes on to the next leaf.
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
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return self.stop.is_none_or(|stop| key < stop).then_some((key, value));
            }
            self.next_leaf()?;
        }
    }
}

/// The entries of a map from the last to the first.
#[derive(Debug)]
pub(crate) struct Backwards<'a, K, V> {
    /// What is still to be walked of the branches above, the lowest last.
    above: Vec<slice::Iter<'a, Arc<Node<K, V>>>>,
    leaf: Entries<'a, K, V>,
}

impl<'a, K, V> Backwards<'a, K, V> {
    pub(super) fn new(root: Option<&'a Arc<Node<K, V>>>) -> Self {
        let root = root.map_or(&[][..], slice::from_ref);
        Self { above: vec![root.iter()], leaf: [].iter().zip(&[]) }
    }
}

impl<'a, K, V> Iterator for Backwards<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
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

/// The members of a set, or of a range of it, in order.
#[derive(Debug)]
pub(crate) struct Members<'a, T>(pub(super) Iter<'a, T, ()>);

impl<'a, T: Ord> Iterator for Members<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        self.0.next().map(|(member, ())| member)
    }
}
