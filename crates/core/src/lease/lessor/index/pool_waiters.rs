//! The index of the waiters that have a pool.
//!
//! Such a waiter is in the wait queues of its fixed scopes only. This index finds it when a member becomes free, but
//! keeps no other request away from that member. A second one has the members that are reserved.
use super::wait_queue::Seq;
use crate::collections::{OrdMap, scope_map::ScopeMap};
use alloc::sync::Arc;
use ringfence_protocol::{LeaseId, Scope, Tenant, api::WriteSetEntry};
use serde::{Deserialize, Serialize};

/// The waiters that can use one member, in order of arrival.
pub(crate) type MemberQueue = OrdMap<Seq, LeaseId>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PoolWaiters(OrdMap<Tenant, ScopeMap<MemberQueue>>);

/// The members that waiters for several have reserved.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReservedMembers {
    /// No list is empty.
    pub(crate) by_waiter: OrdMap<LeaseId, Arc<[WriteSetEntry]>>,
    pub(crate) by_member: PoolWaiters,
}

impl PoolWaiters {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has_any(&self, tenant: &Tenant) -> bool {
        self.0.contains_key(tenant)
    }

    pub(crate) fn join(&mut self, tenant: &Tenant, pool: &[WriteSetEntry], seq: Seq, lease: LeaseId) {
        for member in pool {
            self.0.get_or_default(tenant).update(&member.scope, |queue| {
                queue.insert(seq, lease);
            });
        }
    }

    pub(crate) fn leave(&mut self, tenant: &Tenant, pool: &[WriteSetEntry], seq: Seq) {
        for member in pool {
            self.0.remove_if(tenant, |members| {
                members.change(&member.scope, |queue| {
                    queue.remove(&seq);
                    queue.is_empty()
                });
                members.is_empty()
            });
        }
    }

    pub(crate) fn of(&self, tenant: &Tenant, member: &Scope) -> Option<&MemberQueue> {
        self.0.get(tenant)?.get(member)
    }

    pub(crate) fn members(&self, tenant: &Tenant) -> Option<&ScopeMap<MemberQueue>> {
        self.0.get(tenant)
    }

    /// Returns the number of pairs of a waiter and a member.
    pub(crate) fn entry_count(&self) -> usize {
        self.0.values().flat_map(|members| members.nodes().values()).map(OrdMap::len).sum()
    }
}
