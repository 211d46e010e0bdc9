//! Concurrency limits shared between tenants, so that no single tenant can exhaust them.
use ringfence_core::SharedCapacity;
use ringfence_protocol::Tenant;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A fixed pool of permits with per-tenant accounting.
#[derive(Debug)]
pub(crate) struct TenantLimiter {
    bound: u64,
    taken: Mutex<PermitUsage>,
}

#[derive(Debug, Default)]
struct PermitUsage {
    all: u64,
    /// Permits held by each tenant. Tenants with none are omitted.
    of: BTreeMap<Tenant, u64>,
}

/// A concurrency permit, released on drop.
#[derive(Debug)]
pub(crate) struct TenantPermit {
    places: Arc<TenantLimiter>,
    tenant: Tenant,
}

impl TenantLimiter {
    pub(crate) fn new(bound: usize) -> Arc<Self> {
        Arc::new(Self { bound: bound as u64, taken: Mutex::default() })
    }

    /// Acquires a permit. Returns `None` if the pool or the tenant's share is exhausted.
    pub(crate) fn try_acquire(self: &Arc<Self>, tenant: &Tenant) -> Option<TenantPermit> {
        let mut taken = self.usage();
        let own = taken.of.get(tenant).copied().unwrap_or_default();
        // A tenant always gets its first permit if any is free.
        let is_first = own == 0 && taken.all < self.bound;
        if !is_first && !(SharedCapacity { bound: self.bound, used: taken.all }).allows(own, 1) {
            return None;
        }
        taken.all += 1;
        taken.of.insert(tenant.clone(), own + 1);
        drop(taken);
        Some(TenantPermit { places: Arc::clone(self), tenant: tenant.clone() })
    }

    /// Returns the number of permits in use.
    pub(crate) fn in_use(&self) -> u64 {
        self.usage().all
    }

    fn usage(&self) -> MutexGuard<'_, PermitUsage> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for TenantPermit {
    fn drop(&mut self) {
        let mut taken = self.places.usage();
        taken.all -= 1;
        match taken.of.get_mut(&self.tenant) {
            Some(own) if *own > 1 => *own -= 1,
            Some(_) | None => drop(taken.of.remove(&self.tenant)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::iter;

    fn acquire_all(places: &Arc<TenantLimiter>, tenant: &str) -> Vec<TenantPermit> {
        let tenant = tenant.parse().unwrap();
        iter::from_fn(|| places.try_acquire(&tenant)).collect()
    }

    #[test]
    fn greedy_tenant_leaves_permits_for_other_tenants() {
        let places = TenantLimiter::new(64);
        let greedy = acquire_all(&places, "greedy");
        assert_eq!(greedy.len(), 48);
        let second = acquire_all(&places, "second");
        let third = acquire_all(&places, "third");
        assert_eq!((second.len(), third.len()), (12, 3));
        assert_eq!(places.in_use(), 63);
        drop(greedy);
        assert_eq!(places.in_use(), 15);
        assert_eq!(acquire_all(&places, "third").len(), 36, "beside the three that it has");
    }

    #[test]
    fn tenant_without_permits_can_acquire_the_only_one() {
        let places = TenantLimiter::new(1);
        let taken = acquire_all(&places, "one");
        assert_eq!((taken.len(), acquire_all(&places, "another").len()), (1, 0));
        drop(taken);
        assert_eq!(acquire_all(&places, "another").len(), 1);
    }
}
