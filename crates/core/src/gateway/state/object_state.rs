//! The stored form of an object's state, which has digests in place of names.
use crate::stored::digest::Digest;
use alloc::{collections::BTreeMap, string::String, sync::Arc, vec::Vec};
use ringfence_protocol::gateway::{MAX_COMMITS, ObjectState};
use serde::{Deserialize, Serialize};

/// The digest of a field's name. Its first bits are the digest of the group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FieldKey(u64);

impl FieldKey {
    const NAME_BITS: u32 = 44;

    pub(crate) fn of(name: &str) -> Self {
        let hash = |text: &str| {
            let bytes = Digest::of(&text).to_bytes();
            u64::from_le_bytes(core::array::from_fn(|index| bytes[index]))
        };
        let group = name.split('[').next().unwrap_or_default();
        Self(hash(group) << Self::NAME_BITS | hash(name) >> (u64::BITS - Self::NAME_BITS))
    }

    pub(crate) fn of_all(names: &[String]) -> Vec<Self> {
        names.iter().map(|name| Self::of(name)).collect()
    }

    pub(crate) const fn group(self) -> u64 {
        self.0 >> Self::NAME_BITS
    }
}

/// See [`ObjectState`]. Fields are sorted, and commits are in the order in which the run saw them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StoredState {
    #[default]
    Unknown,
    Missing,
    Version(u64),
    Fields(u64, Arc<[(FieldKey, u64)]>),
    Commits(Arc<[u64]>),
    AsOf(u64),
}

impl From<&ObjectState> for StoredState {
    fn from(state: &ObjectState) -> Self {
        match state {
            ObjectState::Unknown => Self::Unknown,
            ObjectState::Missing => Self::Missing,
            ObjectState::Version(digest) => Self::Version(*digest),
            ObjectState::Fields(object) => {
                let fields = object.fields.iter().map(|field| (FieldKey::of(&field.name), field.digest));
                Self::Fields(object.schema, fields.collect::<BTreeMap<_, _>>().into_iter().collect())
            }
            ObjectState::Commits(commits) => Self::Commits(commits.as_slice().into()),
            ObjectState::AsOf(seconds) => Self::AsOf(*seconds),
        }
    }
}

impl StoredState {
    /// Returns the state if it describes a whole object in one value.
    pub(crate) const fn validator(&self) -> Option<ObjectState> {
        match self {
            Self::Missing => Some(ObjectState::Missing),
            Self::Version(digest) => Some(ObjectState::Version(*digest)),
            Self::Unknown | Self::Fields(..) | Self::Commits(_) | Self::AsOf(_) => None,
        }
    }

    pub(crate) fn fields(&self) -> &[(FieldKey, u64)] {
        if let Self::Fields(_, fields) = self { fields } else { &[] }
    }

    pub(crate) fn field(&self, key: FieldKey) -> Option<u64> {
        let fields = self.fields();
        fields.binary_search_by_key(&key, |(own, _)| *own).ok().map(|index| fields[index].1)
    }

    pub(crate) fn commits(&self) -> &[u64] {
        if let Self::Commits(commits) = self { commits } else { &[] }
    }

    pub(crate) fn has_commit(&self, state: &Self) -> bool {
        matches!(state, Self::Version(commit) if self.commits().contains(commit))
    }

    /// Whether a difference between the fields of two states is a change. A missing object has no fields.
    pub(crate) const fn has_comparable_fields(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Fields(own, _), Self::Fields(other, _)) => *own == *other,
            (Self::Fields(..), Self::Missing) | (Self::Missing, Self::Fields(..)) => true,
            _ => false,
        }
    }

    /// Returns this state with some fields taken from a newer one, if both have fields of one schema.
    pub(crate) fn with_fields(&self, newer: &Self, is_taken: impl Fn(FieldKey) -> bool) -> Option<Self> {
        let (Self::Fields(schema, own), Self::Fields(other, new)) = (self, newer) else { return None };
        let kept = own.iter().filter(|(key, _)| !is_taken(*key));
        let mut fields: Vec<_> = kept.chain(new.iter().filter(|(key, _)| is_taken(*key))).copied().collect();
        fields.sort_unstable();
        (schema == other).then(|| Self::Fields(*schema, fields.into()))
    }

    /// Returns the set with further commits, and without the oldest if it would exceed its limit.
    pub(crate) fn with_commits(&self, added: &[u64]) -> Self {
        let mut added = added.to_vec();
        added.sort_unstable();
        added.dedup();
        let kept = self.commits().iter().filter(|commit| added.binary_search(commit).is_err());
        let all: Vec<_> = kept.chain(&added).copied().collect();
        Self::Commits(all[all.len().saturating_sub(MAX_COMMITS)..].into())
    }

    /// Returns the size that counts towards a budget.
    pub(crate) fn bytes(&self) -> usize {
        16 * self.fields().len() + 8 * self.commits().len()
    }
}
