//! A tenant's share of a cluster-wide capacity.
//!
//! Without quotas, one runaway client could exhaust a table for all tenants, for up to a day in the case of
//! idempotency keys. Each tenant may use three times the remaining free capacity: 75% if it is alone, and
//! less as others use more. Some capacity therefore remains for a new tenant (Choudhury and Hahne, "Dynamic
//! queue length thresholds for shared-memory packet switches", 1998).

/// A tenant's quota as a multiple of the free capacity.
const QUOTA_FACTOR: u64 = 3;

/// The limit and total usage of a shared resource.
#[derive(Debug, Clone, Copy)]
pub struct SharedCapacity {
    /// The total capacity.
    pub bound: u64,
    /// The capacity in use.
    pub used: u64,
}

impl SharedCapacity {
    /// Returns whether a tenant that uses `own` may take `more`.
    #[must_use]
    pub const fn allows(self, own: u64, more: u64) -> bool {
        let free = self.bound.saturating_sub(self.used.saturating_add(more));
        own.saturating_add(more) <= free.saturating_mul(QUOTA_FACTOR)
    }

    /// Returns whether every tenant may take `more`, even one that accounts for all current usage.
    pub(crate) const fn allows_any_tenant(self, more: u64) -> bool {
        self.allows(self.used, more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sole_tenant_gets_three_quarters_and_later_tenants_get_a_share() {
        let (bound, mut used) = (1_000_000, 0);
        for most in [750_000, 187_500, 46_875, 11_718] {
            let own = (0..=bound).rev().find(|own| SharedCapacity { bound, used }.allows(0, *own)).unwrap();
            assert_eq!(own, most);
            used += own;
        }
        assert!(!SharedCapacity { bound, used: bound }.allows(0, 1));
        assert!(SharedCapacity { bound, used: bound }.allows(0, 0));
    }
}
