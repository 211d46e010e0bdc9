//! The records that outlast the archive, and the part of a command that carries them.
use super::{
    digest::{Digest, KeyId},
    lookup_key::LookupKey,
};
use alloc::vec::Vec;
use ringfence_protocol::{OperationState, Principal};
use serde::{Deserialize, Serialize};

/// The record of a slot, a command's key or a job's name. Each node keeps it on disk for ever.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermanentKey {
    /// The key, hashed with its principal.
    pub(crate) key: KeyId,
    /// `None` for a key that was archived before names had owners.
    pub(crate) name: Option<NameUse>,
    /// The hash of an operation's command, and its last state.
    pub(crate) operation: Option<(Digest, OperationState)>,
}

/// One principal's use of a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NameUse {
    /// The name, hashed with its tenant only.
    pub(crate) digest: Digest,
    pub(crate) owner: Principal,
    /// The business key, through which other principals can share the name.
    pub(crate) business: Option<Digest>,
}

impl PermanentKey {
    /// Returns every key under which the record must be found.
    pub fn lookup_keys(&self) -> impl Iterator<Item = LookupKey> {
        let digests = self.name.as_ref().map(|name| name.digest).into_iter().chain(self.used_business_key());
        digests.map(KeyId::of_digest).chain([self.key]).map(LookupKey::from)
    }

    /// Returns the business key, unless the operation had no effect and so has left it free.
    pub(crate) fn used_business_key(&self) -> Option<Digest> {
        let (_, state) = self.operation?;
        let may_have_effect = matches!(state, OperationState::Succeeded | OperationState::Unknown);
        self.name.as_ref()?.business.filter(|_| may_have_effect)
    }
}

/// The result of searching a node's permanent keys. It travels in the log entry, so that all replicas use the same one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermanentLookup {
    /// The keys that were searched for.
    pub keys: Vec<LookupKey>,
    /// The number of records that the search has covered.
    pub through: u64,
    /// The newest record for each key that has one.
    pub found: Vec<PermanentKey>,
}
