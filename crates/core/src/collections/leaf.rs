//! B-tree leaves.
//!
//! Keys and values are stored in separate arrays, so a search touches little memory regardless of value size.
use alloc::{vec, vec::Vec};
use core::{borrow::Borrow, cmp::Ordering, iter::Zip, ops::Bound, slice};

/// Approximate size of a full leaf in bytes, which is the amount copied on the first write after a clone.
const LEAF_BYTES: usize = 4096;

/// The entries of a leaf, in order.
pub(super) type Entries<'a, K, V> = Zip<slice::Iter<'a, K>, slice::Iter<'a, V>>;

#[derive(Debug, Clone)]
pub(super) struct Leaf<K, V> {
    keys: Vec<K>,
    values: Vec<V>,
}

impl<K, V> Leaf<K, V> {
    /// Maximum number of entries per leaf.
    pub(super) const LIMIT: usize = match LEAF_BYTES.checked_div(size_of::<K>() + size_of::<V>()) {
        Some(0..8) => 8,
        Some(fit @ 8..64) => fit,
        Some(_) | None => 64,
    };

    /// Number of entries in a nearly full leaf, leaving room for a few insertions.
    pub(super) const FILL_TARGET: usize = Self::LIMIT - Self::LIMIT / 8;

    /// Maximum number of entries by which a leaf's capacity grows at once.
    const GROWTH_STEP: usize = Self::LIMIT / 8;

    /// Creates a leaf with one entry.
    pub(super) fn new(key: K, value: V) -> Self {
        Self { keys: vec![key], values: vec![value] }
    }

    /// Creates a leaf from sorted keys and their values.
    pub(super) const fn of(keys: Vec<K>, values: Vec<V>) -> Self {
        Self { keys, values }
    }

    pub(super) const fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns the allocated capacity in entries.
    #[cfg(test)]
    pub(super) const fn capacity(&self) -> usize {
        self.keys.capacity()
    }

    /// Returns the index of a key, or its insertion point.
    pub(super) fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Result<usize, usize>
    where
        K: Borrow<Q>,
    {
        search(&self.keys, key)
    }

    pub(super) fn get(&self, at: usize) -> Option<(&K, &V)> {
        self.keys.get(at).zip(self.values.get(at))
    }

    pub(super) fn value_mut(&mut self, at: usize) -> Option<&mut V> {
        self.values.get_mut(at)
    }

    /// Inserts an entry at `at`. The leaf must have fewer than [`Self::LIMIT`] entries.
    pub(super) fn put(&mut self, at: usize, key: K, value: V) {
        let len = self.len();
        let more = len.clamp(1, Self::GROWTH_STEP).min(Self::LIMIT - len);
        put(&mut self.keys, at, key, more);
        put(&mut self.values, at, value, more);
    }

    pub(super) fn take(&mut self, at: usize) -> (K, V) {
        let entry = (self.keys.remove(at), self.values.remove(at));
        if self.keys.capacity() - self.len() > Self::LIMIT / 4 {
            self.shrink();
        }
        entry
    }

    /// Moves the entries from index `cut` onward into a new leaf.
    pub(super) fn split(&mut self, cut: usize) -> Self {
        let next = Self { keys: self.keys.split_off(cut), values: self.values.split_off(cut) };
        self.keys.shrink_to_fit();
        self.values.shrink_to_fit();
        next
    }

    pub(super) fn append(&mut self, next: Self) {
        self.keys.reserve_exact(next.len());
        self.keys.extend(next.keys);
        self.values.reserve_exact(next.values.len());
        self.values.extend(next.values);
    }

    pub(super) fn iter(&self) -> Entries<'_, K, V> {
        self.keys.iter().zip(&self.values)
    }

    /// Returns the entries that satisfy the lower bound.
    pub(super) fn from<Q: Ord + ?Sized>(&self, bound: Bound<&Q>) -> Entries<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let at = match bound {
            Bound::Included(key) => self.find(key).unwrap_or_else(|at| at),
            Bound::Excluded(key) => self.find(key).map_or_else(|at| at, |at| at + 1),
            Bound::Unbounded => 0,
        };
        self.keys[at..].iter().zip(&self.values[at..])
    }

    /// Returns the entries below `end`.
    pub(super) fn below(&self, end: &K) -> Entries<'_, K, V>
    where
        K: Ord,
    {
        let at = self.find(end).unwrap_or_else(|at| at);
        self.keys[..at].iter().zip(&self.values[..at])
    }

    fn shrink(&mut self) {
        let room = self.len() + Self::GROWTH_STEP;
        self.keys.shrink_to(room);
        self.values.shrink_to(room);
    }
}

/// Inserts an element, growing a full vector by `more` instead of doubling it.
fn put<T>(list: &mut Vec<T>, at: usize, one: T, more: usize) {
    if list.len() == list.capacity() {
        list.reserve_exact(more);
    }
    list.insert(at, one);
}

/// Performs a branching binary search. The standard library's is branchless, which prevents speculation and
/// serializes the cache misses of string comparisons.
pub(super) fn search<K: Borrow<Q>, Q: Ord + ?Sized>(keys: &[K], key: &Q) -> Result<usize, usize> {
    let (mut from, mut to) = (0, keys.len());
    while from < to {
        let middle = usize::midpoint(from, to);
        match keys[middle].borrow().cmp(key) {
            Ordering::Less => from = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => to = middle,
        }
    }
    Err(from)
}
