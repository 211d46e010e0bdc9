//! The Terraform locks of active runs.
use super::{Gateway, records::LockRecord};
use crate::collections::OrdMap;
use alloc::vec::Vec;
use ringfence_protocol::{ResourceId, RunId, Tenant, api::WriteSetEntry};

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
