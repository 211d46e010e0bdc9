//! The table of sessions and one-time sign-in codes.
use crate::collections::{OrdMap, OrdSet};
use alloc::vec::Vec;
use ringfence_protocol::{Tenant, Timestamp, TokenId};
use serde::{Deserialize, Serialize};

type Hash = [u8; 32];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    /// `None` for the operator.
    pub(crate) tenant: Option<Tenant>,
    /// The tokens, in order of preference. Empty for the operator.
    pub(crate) tokens: Vec<TokenId>,
    pub(crate) is_code: bool,
    pub(crate) created_at: Timestamp,
    /// Wall time, because log time stands still while the cluster is down.
    pub(crate) expires_at: Timestamp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    records: OrdMap<Hash, SessionRecord>,
    by_age: OrdSet<(Option<Tenant>, Timestamp, Hash)>,
}

impl Sessions {
    pub(crate) fn get(&self, hash: &Hash) -> Option<&SessionRecord> {
        self.records.get(hash)
    }

    pub(crate) fn insert(&mut self, hash: Hash, record: SessionRecord) {
        self.by_age.insert((record.tenant.clone(), record.created_at, hash));
        self.records.insert(hash, record);
    }

    pub(crate) fn remove(&mut self, hash: &Hash) {
        if let Some(record) = self.records.remove(hash) {
            self.by_age.remove(&(record.tenant, record.created_at, *hash));
        }
    }

    /// Returns a tenant's sessions, oldest first.
    pub(crate) fn of_tenant<'a>(
        &'a self,
        tenant: Option<&'a Tenant>,
    ) -> impl Iterator<Item = (Hash, &'a SessionRecord)> {
        let own = self.by_age.range((tenant.cloned(), Timestamp::default(), [0; 32])..);
        own.take_while(move |(of, ..)| of.as_ref() == tenant)
            .filter_map(|(.., hash)| Some((*hash, self.records.get(hash)?)))
    }
}
