//! The map.
use super::{
    ascending::Ascending,
    iter::{Backwards, Iter},
    leaf::Leaf,
    node::{Branch, Inserted, Node},
};
use alloc::{boxed::Box, sync::Arc, vec};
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

/// An ordered map whose clones share what hasn't changed since.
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
    pub(super) fn of(entries: Ascending<K, V>) -> Self {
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

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        Iter::from::<K>(self.root.as_ref(), Bound::Unbounded)
    }

    pub(crate) fn iter_backwards(&self) -> Backwards<'_, K, V> {
        Backwards::new(self.root.as_ref())
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The entries within bounds; none where the bounds are the wrong way round.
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
        Arc::make_mut(self.root.as_mut()?).get_mut(key)
    }

    /// The value of a key, put in first where there is none.
    pub(crate) fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        if !self.contains_key(key) {
            self.insert(key.clone(), V::default());
        }
        self.get_mut(key).expect("it is there or was just put in")
    }

    /// Changes the value of a key, a new one where there is none.
    pub(crate) fn update(&mut self, key: &K, change: impl FnOnce(&mut V))
    where
        V: Default,
    {
        if let Some(value) = self.get_mut(key) {
            change(value);
        } else {
            let mut value = V::default();
            change(&mut value);
            self.insert(key.clone(), value);
        }
    }

    /// Puts an entry in, and gives back the value that its key had.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(root) = &mut self.root else {
            self.root = Some(Arc::new(Node::Leaf(Leaf::new(key, value))));
            self.len = 1;
            return None;
        };
        match Arc::make_mut(root).insert(key, value, true) {
            Inserted::Replaced(old) => return Some(old),
            Inserted::Added => {}
            Inserted::Split(key, next) => {
                let branch = Branch { keys: vec![key], children: vec![Arc::clone(root), next] };
                *root = Arc::new(Node::Branch(Box::new(branch)));
            }
        }
        self.len += 1;
        None
    }

    /// As `BTreeMap::remove`.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let root = self.root.as_mut()?;
        let (_, value) = Arc::make_mut(root).remove(key)?;
        self.len -= 1;
        self.lower();
        Some(value)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let key = self.first_key_value()?.0.clone();
        let value = self.remove(&key)?;
        Some((key, value))
    }

    /// Takes roots away that have nothing to tell apart.
    fn lower(&mut self) {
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
        f.write_str("a map whose keys ascend")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut tree = Ascending::new();
        while let Some((key, value)) = entries.next_entry::<K, V>()? {
            if !tree.push(key, value, entries.size_hint().unwrap_or(0)) {
                return Err(Error::custom("the keys of a map don't ascend"));
            }
        }
        Ok(OrdMap::of(tree))
    }
}
