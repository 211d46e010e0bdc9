//! The limit on the bindings of fencing tokens to leases. `sql/0009_fence_holder_limit.sql` has the same rule.
use ringfence_protocol::LeaseId;

/// The number of highest fencing tokens, per cluster and tenant, that stay bound.
pub(crate) const RETAINED: usize = 100_000;
const PRUNE_ONE_IN: u128 = 1024;

/// Whether a store prunes before it binds this lease. The low bits of an ID are random, so this needs no counter.
pub(crate) const fn is_pruning_due(lease: LeaseId) -> bool {
    lease.bits().is_multiple_of(PRUNE_ONE_IN)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::fence::high_water_marks::HighWaterMarks;
    use ringfence_protocol::{
        Fence, RunId,
        claims::GrantClaims,
        id::{ClusterId, Incarnation},
    };

    /// Binds more tokens than a store retains.
    pub(crate) fn only_the_highest_tokens_stay_bound(
        store: &mut impl HighWaterMarks<Error: std::fmt::Debug>,
    ) {
        let mut claims = GrantClaims {
            iss: ClusterId::from_bits(1),
            inc: Incarnation::from_bits(1),
            tenant: "default".parse().unwrap(),
            sub: RunId::from_bits(1),
            principal: "orchestrator:test".parse().unwrap(),
            lease: LeaseId::from_bits(1),
            fence: Fence::new(1).unwrap(),
            scopes: Vec::new(),
            authority: ringfence_protocol::api::Authority::Write,
            iat: 0,
            exp: 0,
            jti: String::new(),
        };
        let mut bind = |fence: usize, lease: u128| {
            (claims.fence, claims.lease) = (Fence::new(fence as u64).unwrap(), LeaseId::from_bits(lease));
            store.bind_fence(&claims).unwrap()
        };
        assert!((1..RETAINED + 20).all(|fence| bind(fence, 1)));
        assert!(bind(RETAINED + 20, PRUNE_ONE_IN));
        assert!(!bind(21, 2) && !bind(RETAINED + 20, 2));
        assert!(bind(20, 2) && bind(3, 2));
    }
}
