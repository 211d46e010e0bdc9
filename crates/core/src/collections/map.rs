//! A persistent ordered map.
use super::{
    accesses,
    ascending::BulkLoader,
    iter::{Iter, ReverseIter},
    leaf::Leaf,
    node::{Branch, InsertResult, Node},
};
use alloc::{borrow::Cow, boxed::Box, vec};
use core::{
    borrow::Borrow,
    fmt,
    marker::PhantomData,
    ops::{Bound, RangeBounds},
};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, MapAccess, Visitor},
};
use triomphe::Arc;

/// An ordered map whose clones share unmodified nodes.
#[derive(Clone)]
pub struct OrdMap<K, V> {
    pub(super) root: Option<Arc<Node<K, V>>>,
    len: usize,
}

impl<K, V> Default for OrdMap<K, V> {
    fn default() -> Self {
        Self { root: None, len: 0 }
    }
}

impl<K: Ord + Clone, V> OrdMap<K, V> {
    pub(super) fn of(entries: BulkLoader<K, V>) -> Self {
        let (root, len) = entries.finish();
        Self { root, len }
    }
}

impl<K: Ord, V> OrdMap<K, V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// As `BTreeMap::get`.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).map(|(_, value)| value)
    }

    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        accesses::count();
        self.root.as_ref()?.get(key)
    }

    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get_key_value(key).is_some()
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        self.root.as_ref()?.first()
    }

    pub(crate) fn last_key(&self) -> Option<&K> {
        self.root.as_ref()?.last_key()
    }

    pub(crate) fn last_below(&self, end: &K) -> Option<(&K, &V)> {
        ReverseIter::below(self.root.as_ref(), end).next()
    }

    /// Returns the number of keys below `end`. It visits each leaf before that key, but no entry.
    pub(crate) fn count_below(&self, end: &K) -> usize {
        self.root.as_ref().map_or(0, |root| root.count_below(Some(end)))
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        Iter::from::<K>(self.root.as_ref(), Bound::Unbounded)
    }

    pub(crate) fn iter_backwards(&self) -> ReverseIter<'_, K, V> {
        ReverseIter::new(self.root.as_ref())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the entries in a range. An inverted range is empty.
    pub(crate) fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_ref();
        let behind = match range.end_bound() {
            Bound::Included(last) => Some(Iter::from(root, Bound::Excluded(last))),
            Bound::Excluded(end) => Some(Iter::from(root, Bound::Included(end))),
            Bound::Unbounded => None,
        };
        let stop = behind.and_then(|mut behind| behind.next()).map(|(key, _)| key);
        Iter::from(root, range.start_bound()).until(stop)
    }
}

impl<K: Ord + Clone, V: Clone> OrdMap<K, V> {
    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        accesses::count();
        Arc::make_mut(self.root.as_mut()?).get_mut(key)
    }

    /// Returns the value for a key, inserting the default if absent.
    pub(crate) fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).expect("the key exists or was just inserted")
    }

    /// Modifies the value for a key, starting from the default if absent.
    pub(crate) fn update(&mut self, key: &K, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        self.upsert(Cow::Borrowed(key), |present| {
            let mut new = None;
            change(present.unwrap_or_else(|| new.insert(V::default())));
            new
        });
    }

    /// Inserts an entry and returns the previous value, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let mut old = None;
        self.upsert(Cow::Owned(key), |present| {
            let Some(present) = present else { return Some(value) };
            old = Some(core::mem::replace(present, value));
            None
        });
        old
    }

    /// Changes or inserts a value in one descent. See [`Node::upsert`].
    fn upsert(&mut self, key: Cow<'_, K>, change: impl FnOnce(Option<&mut V>) -> Option<V>) {
        accesses::count();
        let Some(root) = &mut self.root else {
            self.root = change(None).map(|value| Arc::new(Node::Leaf(Leaf::new(key.into_owned(), value))));
            self.len = self.root.is_some().into();
            return;
        };
        match Arc::make_mut(root).upsert(key, change, true) {
            InsertResult::NotAdded => return,
            InsertResult::Added => {}
            InsertResult::Split(key, next) => {
                let branch = Branch { keys: vec![key], children: vec![Arc::clone(root), next] };
                *root = Arc::new(Node::Branch(Box::new(branch)));
            }
        }
        self.len += 1;
    }

    /// As `BTreeMap::remove`.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.remove_if(key, |_| true)
    }

    /// Modifies the value for a key, and removes it if `change` returns `true`.
    pub(crate) fn remove_if<Q: Ord + ?Sized>(
        &mut self,
        key: &Q,
        change: impl FnOnce(&mut V) -> bool,
    ) -> Option<V>
    where
        K: Borrow<Q>,
    {
        accesses::count();
        let root = self.root.as_mut()?;
        let (_, value) = Arc::make_mut(root).remove_if(key, change)?;
        self.len -= 1;
        self.collapse_root();
        Some(value)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.first_key_value()?.0.clone();
        let value = self.remove(&key)?;
        Some((key, value))
    }

    /// Removes root nodes that are empty or have a single child.
    fn collapse_root(&mut self) {
        while let Some(root) = &mut self.root {
            let only = match &**root {
                Node::Branch(branch) if branch.children.len() == 1 => branch.children.first().cloned(),
                node if node.is_empty() => None,
                Node::Leaf(_) | Node::Branch(_) => return,
            };
            self.root = only;
        }
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for OrdMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V: PartialEq> PartialEq for OrdMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other)
    }
}

impl<K: Ord, V: Eq> Eq for OrdMap<K, V> {}

impl<'a, K: Ord, V> IntoIterator for &'a OrdMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for OrdMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for OrdMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap as _;
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in self {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V> Deserialize<'de> for OrdMap<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Entries(PhantomData))
    }
}

struct Entries<K, V>(PhantomData<(K, V)>);

impl<'de, K, V> Visitor<'de> for Entries<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    type Value = OrdMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map with strictly ascending keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut tree = BulkLoader::new();
        while let Some((key, value)) = entries.next_entry::<K, V>()? {
            if !tree.push(key, value, entries.size_hint().unwrap_or(0)) {
                return Err(Error::custom("map keys are not strictly ascending"));
            }
        }
        Ok(OrdMap::of(tree))
    }
}
