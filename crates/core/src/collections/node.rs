//! B-tree nodes: search, insertion, splitting and merging.
//!
//! All leaves have the same depth. Only the root of an empty map can be empty.
use super::leaf::{Leaf, search};
use alloc::{borrow::Cow, boxed::Box, vec::Vec};
use core::borrow::Borrow;
use triomphe::Arc;

/// Maximum number of children per branch.
pub(super) const MAX_CHILDREN: usize = 64;

#[derive(Debug, Clone)]
pub(super) enum Node<K, V> {
    Leaf(Leaf<K, V>),
    Branch(Box<Branch<K, V>>),
}

#[derive(Debug, Clone)]
pub(super) struct Branch<K, V> {
    /// Separators, one fewer than the children. Keys in `children[at]` are less than `keys[at]`; keys in the
    /// next child are not.
    pub(super) keys: Vec<K>,
    pub(super) children: Vec<Arc<Node<K, V>>>,
}

/// The result of an insertion.
pub(super) enum InsertResult<K, V> {
    /// The key was present, or no value was supplied.
    NotAdded,
    Added,
    /// The node split. Entries at or above the key are in the new right sibling.
    Split(K, Arc<Node<K, V>>),
}

impl<K, V> Node<K, V> {
    /// Returns the number of entries or children.
    fn len(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.len(),
            Self::Branch(branch) => branch.children.len(),
        }
    }

    const fn limit(&self) -> usize {
        match self {
            Self::Leaf(_) => Leaf::<K, V>::LIMIT,
            Self::Branch(_) => MAX_CHILDREN,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether the node is small enough to be a merge candidate.
    fn is_small(&self) -> bool {
        self.len() < self.limit() / 4
    }

    /// Returns whether both nodes fit in one, with enough room to avoid an immediate split.
    fn can_merge(&self, other: &Self) -> bool {
        self.len() + other.len() <= self.limit() * 3 / 4
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf.get(leaf.find(key).ok()?),
                Self::Branch(branch) => node = &branch.children[branch.child_of(key)],
            }
        }
    }

    /// Returns the number of keys below `end`, or of all keys.
    pub(super) fn count_below(&self, end: Option<&K>) -> usize
    where
        K: Ord,
    {
        match self {
            Self::Leaf(leaf) => end.map_or(leaf.len(), |end| leaf.below(end).len()),
            Self::Branch(branch) => {
                let at = end.map_or(branch.keys.len(), |end| branch.child_of(end));
                let before: usize = branch.children[..at].iter().map(|child| child.count_below(None)).sum();
                before + branch.children[at].count_below(end)
            }
        }
    }

    pub(super) fn last_key(&self) -> Option<&K> {
        match self {
            Self::Leaf(leaf) => leaf.iter().next_back().map(|(key, _)| key),
            Self::Branch(branch) => branch.children.last()?.last_key(),
        }
    }

    pub(super) fn first(&self) -> Option<(&K, &V)> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf.get(0),
                Self::Branch(branch) => node = branch.children.first()?,
            }
        }
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    pub(super) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf.value_mut(leaf.find(key).ok()?),
                Self::Branch(branch) => {
                    let at = branch.child_of(key);
                    node = Arc::make_mut(&mut branch.children[at]);
                }
            }
        }
    }

    /// Calls `change` with the key's value, or with `None` and inserts what it returns. `last` is true for the rightmost
    /// node at its depth.
    pub(super) fn upsert(
        &mut self,
        key: Cow<'_, K>,
        change: impl FnOnce(Option<&mut V>) -> Option<V>,
        last: bool,
    ) -> InsertResult<K, V> {
        match self {
            Self::Leaf(leaf) => {
                let found = leaf.find(&*key);
                match (found, change(found.ok().and_then(|at| leaf.value_mut(at)))) {
                    (Err(at), Some(value)) => insert_into_leaf(leaf, at, key.into_owned(), value, last),
                    (Ok(_), _) | (_, None) => InsertResult::NotAdded,
                }
            }
            Self::Branch(branch) => branch.upsert(key, change, last),
        }
    }

    /// Removes an entry if `change` returns `true` for its value. This may leave the node empty.
    pub(super) fn remove_if<Q: Ord + ?Sized>(
        &mut self,
        key: &Q,
        change: impl FnOnce(&mut V) -> bool,
    ) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.find(key).ok()?;
                change(leaf.value_mut(at)?).then(|| leaf.take(at))
            }
            Self::Branch(branch) => branch.remove_if(key, change),
        }
    }

    fn append(&mut self, key: K, next: Self) {
        match (self, next) {
            (Self::Leaf(leaf), Self::Leaf(more)) => leaf.append(more),
            (Self::Branch(branch), Self::Branch(more)) => {
                branch.keys.push(key);
                branch.keys.extend(more.keys);
                branch.children.extend(more.children);
            }
            (Self::Leaf(_), Self::Branch(_)) | (Self::Branch(_), Self::Leaf(_)) => {
                unreachable!("all leaves have the same depth")
            }
        }
    }
}

impl<K, V> Branch<K, V> {
    /// Returns the index of the child whose range contains the key.
    pub(super) fn child_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        match search(&self.keys, key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }
}

impl<K: Ord + Clone, V: Clone> Branch<K, V> {
    fn upsert(
        &mut self,
        key: Cow<'_, K>,
        change: impl FnOnce(Option<&mut V>) -> Option<V>,
        last: bool,
    ) -> InsertResult<K, V> {
        let at = self.child_of(&*key);
        let last = last && at == self.keys.len();
        match Arc::make_mut(&mut self.children[at]).upsert(key, change, last) {
            InsertResult::Split(key, next) => self.adopt(at, key, next, last),
            done @ (InsertResult::NotAdded | InsertResult::Added) => done,
        }
    }

    /// Inserts a new child after the one that split.
    fn adopt(&mut self, at: usize, key: K, next: Arc<Node<K, V>>, last: bool) -> InsertResult<K, V> {
        self.keys.insert(at, key);
        self.children.insert(at + 1, next);
        if self.children.len() <= MAX_CHILDREN {
            return InsertResult::Added;
        }
        let cut = if last { MAX_CHILDREN } else { self.children.len() / 2 };
        let children = self.children.split_off(cut);
        let keys = self.keys.split_off(cut);
        let key = self.keys.pop().expect("every child but the first has a separator");
        InsertResult::Split(key, Arc::new(Node::Branch(Box::new(Self { keys, children }))))
    }

    fn remove_if<Q: Ord + ?Sized>(&mut self, key: &Q, change: impl FnOnce(&mut V) -> bool) -> Option<(K, V)>
    where
        K: Borrow<Q>,
    {
        let at = self.child_of(key);
        let child = Arc::make_mut(&mut self.children[at]);
        let removed = child.remove_if(key, change)?;
        if child.is_empty() {
            self.drop_child(at);
        } else if child.is_small() && !self.merge(at) && at > 0 {
            self.merge(at - 1);
        }
        Some(removed)
    }

    fn drop_child(&mut self, at: usize) {
        self.children.remove(at);
        // The left sibling, or else the right one, takes over the key range.
        if !self.keys.is_empty() {
            self.keys.remove(at.saturating_sub(1));
        }
    }

    /// Merges a child with its right sibling if they are small enough.
    fn merge(&mut self, at: usize) -> bool {
        if !self.children.get(at + 1).is_some_and(|next| self.children[at].can_merge(next)) {
            return false;
        }
        let key = self.keys.remove(at);
        let next = Arc::unwrap_or_clone(self.children.remove(at + 1));
        Arc::make_mut(&mut self.children[at]).append(key, next);
        true
    }
}

fn insert_into_leaf<K: Clone, V>(
    leaf: &mut Leaf<K, V>,
    at: usize,
    key: K,
    value: V,
    last: bool,
) -> InsertResult<K, V> {
    if leaf.len() < Leaf::<K, V>::LIMIT {
        leaf.put(at, key, value);
        return InsertResult::Added;
    }
    // IDs start with a timestamp, so an insertion near the end predicts more appends: keep the left leaf
    // nearly full. Move a few entries to the right, because IDs from the same instant arrive out of order.
    let nearly_all = Leaf::<K, V>::FILL_TARGET;
    let cut = if last && at >= nearly_all { nearly_all } else { leaf.len() / 2 };
    let mut next = leaf.split(cut);
    if at < cut {
        leaf.put(at, key, value);
    } else {
        next.put(at - cut, key, value);
    }
    let first = next.get(0).map(|(first, _)| first.clone()).expect("a split leaves the right leaf non-empty");
    InsertResult::Split(first, Arc::new(Node::Leaf(next)))
}
