//! Disk and wire layouts of Raft entries, votes, log IDs and snapshot headers (format version 1).
//!
//! The layouts are ours and frozen; [`Stable`] converts openraft's types to and from them. A new layout gets a
//! version tag (see [`ringfence_protocol::format`]) and may be written only at a feature level that introduces it.
use super::types::{Entry, LogId, Member, Payload, StoredMembership, TypeConfig, Vote};
use openraft::{EntryPayload, type_config::alias::SnapshotMetaOf};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeOwned},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

type Membership = openraft::Membership<u64, Member>;

/// A type with a layout that does not depend on the openraft version.
pub(crate) trait Stable: Sized {
    type Layout: Serialize + DeserializeOwned;

    fn to_layout(&self) -> Self::Layout;

    /// Returns `None` if the layout does not describe a valid value.
    fn from_layout(layout: Self::Layout) -> Option<Self>;
}

pub(crate) fn encode(value: &impl Stable) -> io::Result<Vec<u8>> {
    // Most values are small entries, which then take one allocation of their exact size.
    let layout = value.to_layout();
    let small = postcard::to_slice(&layout, &mut [0; 512]).map(|bytes| bytes.to_vec());
    small.or_else(|_| postcard::to_vec(&layout)).map_err(io::Error::other)
}

/// Decodes a stored record. `name` identifies it in the error.
pub(crate) fn decode<T: Stable>(name: &str, bytes: &[u8]) -> io::Result<T> {
    let invalid = |reason: &dyn std::fmt::Display| {
        io::Error::new(io::ErrorKind::InvalidData, format!("failed to decode {name}: {reason}"))
    };
    ringfence_protocol::format::expect_v1(bytes).map_err(|error| invalid(&error))?;
    let layout = postcard::from_bytes(bytes).map_err(|error| invalid(&error))?;
    T::from_layout(layout).ok_or_else(|| invalid(&"invalid value"))
}

/// For `#[serde(with = "format")]`.
pub(crate) fn serialize<S: Serializer>(value: &impl Stable, serializer: S) -> Result<S::Ok, S::Error> {
    value.to_layout().serialize(serializer)
}

/// For `#[serde(with = "format")]`.
pub(crate) fn deserialize<'de, T: Stable, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    T::from_layout(T::Layout::deserialize(deserializer)?)
        .ok_or_else(|| de::Error::custom("invalid Raft value"))
}

impl<T: Stable> Stable for Option<T> {
    type Layout = Option<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.as_ref().map(T::to_layout)
    }

    fn from_layout(layout: Self::Layout) -> Option<Self> {
        layout.map_or(Some(None), |layout| T::from_layout(layout).map(Some))
    }
}

impl<T: Stable> Stable for Vec<T> {
    type Layout = Vec<T::Layout>;

    fn to_layout(&self) -> Self::Layout {
        self.iter().map(T::to_layout).collect()
    }

    fn from_layout(layout: Self::Layout) -> Option<Self> {
        layout.into_iter().map(T::from_layout).collect()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdV1 {
    term: u64,
    index: u64,
}

impl Stable for LogId {
    type Layout = LogIdV1;

    fn to_layout(&self) -> LogIdV1 {
        LogIdV1 { term: self.committed_leader_id().term, index: self.index }
    }

    fn from_layout(layout: LogIdV1) -> Option<Self> {
        Some(Self::new_term_index(layout.term, layout.index))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteV1 {
    term: u64,
    voted_for: Option<u64>,
    committed: bool,
}

impl Stable for Vote {
    type Layout = VoteV1;

    fn to_layout(&self) -> VoteV1 {
        VoteV1 {
            term: self.leader_id.term,
            voted_for: Some(self.leader_id.voted_for),
            committed: self.committed,
        }
    }

    fn from_layout(layout: VoteV1) -> Option<Self> {
        Some(Self { committed: layout.committed, ..Self::new(layout.term, layout.voted_for?) })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipV1 {
    voters: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, Member>,
}

impl Stable for Membership {
    type Layout = MembershipV1;

    fn to_layout(&self) -> MembershipV1 {
        MembershipV1 {
            voters: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(id, member)| (*id, member.clone())).collect(),
        }
    }

    fn from_layout(layout: MembershipV1) -> Option<Self> {
        Self::new(layout.voters, layout.nodes).ok()
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMembershipV1 {
    log_id: Option<LogIdV1>,
    membership: MembershipV1,
}

impl Stable for StoredMembership {
    type Layout = StoredMembershipV1;

    fn to_layout(&self) -> StoredMembershipV1 {
        StoredMembershipV1 { log_id: self.log_id().to_layout(), membership: self.membership().to_layout() }
    }

    fn from_layout(layout: StoredMembershipV1) -> Option<Self> {
        Some(Self::new(Stable::from_layout(layout.log_id)?, Stable::from_layout(layout.membership)?))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotHeaderV1 {
    last_log_id: Option<LogIdV1>,
    membership: StoredMembershipV1,
}

impl Stable for SnapshotMetaOf<TypeConfig> {
    type Layout = SnapshotHeaderV1;

    fn to_layout(&self) -> SnapshotHeaderV1 {
        SnapshotHeaderV1 {
            last_log_id: self.last_log_id.to_layout(),
            membership: self.last_membership.to_layout(),
        }
    }

    fn from_layout(layout: SnapshotHeaderV1) -> Option<Self> {
        Some(Self {
            last_log_id: Stable::from_layout(layout.last_log_id)?,
            last_membership: Stable::from_layout(layout.membership)?,
        })
    }
}

#[derive(Serialize, Deserialize)]
enum PayloadV1 {
    Blank,
    Command(Payload),
    Membership(MembershipV1),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct EntryV1 {
    log_id: LogIdV1,
    payload: PayloadV1,
}

impl Stable for Entry {
    type Layout = EntryV1;

    fn to_layout(&self) -> EntryV1 {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadV1::Blank,
            EntryPayload::Normal(command) => PayloadV1::Command(command.clone()),
            EntryPayload::Membership(membership) => PayloadV1::Membership(membership.to_layout()),
        };
        EntryV1 { log_id: self.log_id.to_layout(), payload }
    }

    fn from_layout(layout: EntryV1) -> Option<Self> {
        let payload = match layout.payload {
            PayloadV1::Blank => EntryPayload::Blank,
            PayloadV1::Command(command) => EntryPayload::Normal(command),
            PayloadV1::Membership(membership) => EntryPayload::Membership(Stable::from_layout(membership)?),
        };
        Some(Self { log_id: Stable::from_layout(layout.log_id)?, payload })
    }
}
