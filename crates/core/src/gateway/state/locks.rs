//! The Terraform locks of active runs.
use super::Gateway;
use crate::{collections::OrdMap, operation::state::tables::Decision};
use alloc::vec::Vec;
use ringfence_protocol::{
    Action, LeaseId, OperationId, Reason, ResourceId, RunId, Tenant, api::WriteSetEntry,
};
use serde::{Deserialize, Serialize};

/// The latest lock on a resource, until it is released or another lease is granted there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockRecord {
    pub(crate) run: RunId,
    pub(crate) name: Reason,
    pub(crate) lease: LeaseId,
    /// The TTL and the purpose with which the lease may be acquired again.
    pub(crate) resumption: Option<(u64, Option<Reason>)>,
    /// The action that an approver has permitted under the lock.
    pub(crate) approval: Option<(Action, Decision)>,
    /// The ID that the latest write which named the lock has, if it is new.
    pub(crate) write: Option<OperationId>,
}

impl Gateway {
    pub(crate) const fn has_locks(&self) -> bool {
        !self.locks.is_empty()
    }

    pub(crate) fn lock(&self, tenant: &Tenant, resource: &ResourceId) -> Option<&LockRecord> {
        self.locks.get(tenant)?.get(resource)
    }

    pub(crate) fn lock_count(&self, tenant: &Tenant) -> usize {
        self.locks.get(tenant).map_or(0, OrdMap::len)
    }

    pub(crate) fn put_lock(&mut self, tenant: &Tenant, resource: ResourceId, lock: LockRecord) {
        self.locks.get_or_default(tenant).insert(resource, lock);
    }

    pub(crate) fn remove_locks(&mut self, tenant: &Tenant, resources: &[ResourceId]) {
        if !resources.is_empty()
            && let Some(locks) = self.locks.get_mut(tenant)
        {
            for resource in resources {
                locks.remove(resource);
            }
            if locks.is_empty() {
                self.locks.remove(tenant);
            }
        }
    }

    /// Removes the locks on the resources that a write set covers.
    pub(crate) fn remove_locks_within(&mut self, tenant: &Tenant, write_set: &[WriteSetEntry]) {
        let Some(locks) = self.locks.get(tenant) else { return };
        let mut covered = Vec::new();
        for WriteSetEntry { scope, .. } in write_set {
            let Ok(first) = scope.resource().parse::<ResourceId>() else { continue };
            let near = locks
                .range(first..)
                .map(|(resource, _)| resource)
                .take_while(|it| it.as_str().starts_with(scope.resource()));
            covered.extend(near.filter(|resource| scope.covers(resource)).cloned());
        }
        self.remove_locks(tenant, &covered);
    }

    pub(super) fn remove_locks_of(&mut self, tenant: &Tenant, run: RunId) {
        let locks = self.locks.get(tenant).into_iter().flatten().filter(|(_, lock)| lock.run == run);
        self.remove_locks(tenant, &locks.map(|(resource, _)| resource.clone()).collect::<Vec<_>>());
    }
}
