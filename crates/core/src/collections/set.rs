//! A persistent ordered set, implemented as a map with unit values.
use super::{ascending::BulkLoader, iter::Members, map::OrdMap};
use core::{borrow::Borrow, fmt, marker::PhantomData, ops::RangeBounds};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, SeqAccess, Visitor},
};

/// An ordered set whose clones share unmodified nodes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct OrdSet<T: Ord>(OrdMap<T, ()>);

impl<T: Ord> Default for OrdSet<T> {
    fn default() -> Self {
        Self(OrdMap::default())
    }
}

impl<T: Ord> OrdSet<T> {
    pub(crate) const fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains<Q: Ord + ?Sized>(&self, member: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.0.contains_key(member)
    }

    pub(crate) fn first(&self) -> Option<&T> {
        self.0.first_key_value().map(|(member, ())| member)
    }

    pub(crate) fn iter(&self) -> Members<'_, T> {
        Members(self.0.iter())
    }

    /// Returns the members below `end` in descending order.
    pub(crate) fn iter_below<'a>(&'a self, end: &T) -> impl Iterator<Item = &'a T> + use<'a, T> {
        super::iter::ReverseIter::below(self.0.root.as_ref(), end).map(|(member, ())| member)
    }

    /// Returns the members in descending order.
    pub(crate) fn iter_backwards(&self) -> impl Iterator<Item = &T> {
        self.0.iter_backwards().map(|(member, ())| member)
    }

    /// Returns the members in a range. An inverted range is empty.
    pub(crate) fn range<Q: Ord + ?Sized, R: RangeBounds<Q>>(&self, range: R) -> Members<'_, T>
    where
        T: Borrow<Q>,
    {
        Members(self.0.range(range))
    }
}

impl<T: Ord + Clone> OrdSet<T> {
    /// Inserts a member. Returns `false` if it was already present.
    pub(crate) fn insert(&mut self, member: T) -> bool {
        self.0.insert(member, ()).is_none()
    }

    /// Removes a member. Returns `false` if it was not present.
    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, member: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.0.remove(member).is_some()
    }

    pub(crate) fn pop_first(&mut self) -> Option<T> {
        self.0.pop_first().map(|(member, ())| member)
    }
}

impl<T: Ord + fmt::Debug> fmt::Debug for OrdSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self).finish()
    }
}

impl<'a, T: Ord> IntoIterator for &'a OrdSet<T> {
    type Item = &'a T;
    type IntoIter = Members<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<T: Ord + Clone> Extend<T> for OrdSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, members: I) {
        for member in members {
            self.insert(member);
        }
    }
}

impl<T: Ord + Clone> FromIterator<T> for OrdSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(members: I) -> Self {
        let mut set = Self::default();
        set.extend(members);
        set
    }
}

impl<T: Ord + Serialize> Serialize for OrdSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeSeq as _;
        let mut seq = serializer.serialize_seq(Some(self.len()))?;
        for member in self {
            seq.serialize_element(member)?;
        }
        seq.end()
    }
}

impl<'de, T: Ord + Clone + Deserialize<'de>> Deserialize<'de> for OrdSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(MembersVisitor(PhantomData))
    }
}

struct MembersVisitor<T>(PhantomData<T>);

impl<'de, T: Ord + Clone + Deserialize<'de>> Visitor<'de> for MembersVisitor<T> {
    type Value = OrdSet<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a strictly ascending sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut tree = BulkLoader::new();
        while let Some(member) = members.next_element::<T>()? {
            if !tree.push(member, (), members.size_hint().unwrap_or(0)) {
                return Err(Error::custom("set members are not strictly ascending"));
            }
        }
        Ok(OrdSet(OrdMap::of(tree)))
    }
}
