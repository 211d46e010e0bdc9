//! Grants for a service's own tests, which then need no cluster.
use crate::{
    guard::Guard,
    verify::{Verifier, keys::Keys},
};
use ringfence_protocol::{
    Fence, LeaseId, Mode, RunId,
    api::{Actions, Authority},
    claims::{GRANT_TYPE, GrantClaims, GrantScope},
    id::{ClusterId, Incarnation},
    jws::{Jwks, Signer25519},
};
use std::{
    hash::{BuildHasher, RandomState},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Returns a new key for signatures that nobody outside this process verifies.
fn throwaway_signer() -> Signer25519 {
    let random = RandomState::new();
    Signer25519::from_seed(&std::array::from_fn(|index| random.hash_one(index).to_le_bytes()[0]))
}

/// A stand-in for a cluster. Each has its own ID and key, so tests that share a database do not fence each other out.
#[derive(Debug)]
pub struct TestGrants {
    cluster: ClusterId,
    signer: Signer25519,
    next_fence: AtomicU64,
}

impl Default for TestGrants {
    fn default() -> Self {
        let cluster = ClusterId::from_bits(RandomState::new().hash_one("cluster").into());
        Self { cluster, signer: throwaway_signer(), next_fence: AtomicU64::new(1) }
    }
}

impl TestGrants {
    /// Returns a guard of the tenant `default` that trusts only these grants.
    #[must_use]
    pub fn guard(&self) -> Guard {
        let keys = Keys::pinned(self.cluster, &Jwks { keys: vec![self.signer.verifier()], cluster: None });
        Guard::new(Verifier::new(
            Arc::new(keys.expect("the set has one key")),
            "default".parse().expect("a tenant"),
        ))
    }

    /// Returns the value of `Ringfence-Grant` for a new exclusive lease, which supersedes the earlier ones on its scopes.
    ///
    /// # Panics
    /// If a scope is invalid.
    pub fn grant(&self, scopes: &[&str]) -> String {
        let fence = self.next_fence.fetch_add(1, Ordering::Relaxed);
        let entry = |scope: &&str| GrantScope {
            s: scope.parse().expect("a scope such as `note/1` or `note/1/**`"),
            m: Mode::Exclusive,
            a: Actions::ANY,
            apr: Vec::new(),
        };
        let claims = GrantClaims {
            iss: self.cluster,
            inc: Incarnation::from_bits(1),
            tenant: "default".parse().expect("a tenant"),
            sub: RunId::from_bits(fence.into()),
            principal: "orchestrator:test".parse().expect("a principal"),
            lease: LeaseId::from_bits(fence.into()),
            fence: Fence::new(fence).expect("the counter starts at 1"),
            scopes: scopes.iter().map(entry).collect(),
            authority: Authority::Write,
            iat: 0,
            exp: u32::MAX.into(),
            jti: fence.to_string(),
        };
        self.signer.sign(GRANT_TYPE, &claims).expect("claims serialize to JSON")
    }
}
