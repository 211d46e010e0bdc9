//! Who asks: a grant's signature, cluster and tenant, checked offline.
use crate::{
    keys::Keys,
    known::KnownGrants,
    marks::Realm,
    refusal::{Reason, Refusal, Unauthenticated},
};
use ringfence_protocol::{
    Fence, Principal, RunId, Tenant,
    claims::{APPROVAL_TYPE, ApprovalClaims, ApprovalClaimsV2, GRANT_TYPE, GrantClaims, GrantClaimsV2},
    jws::JwsError,
};
use std::{fmt, sync::Arc};

/// Checks grants of one cluster and one tenant.
///
/// A service that serves several tenants has one for each, over the same [`Keys`]: so a grant of one tenant can
/// never name a resource of another's by its id.
#[derive(Debug)]
pub struct Verifier {
    realm: Realm,
    keys: Arc<Keys>,
    known: KnownGrants,
}

/// A grant whose signature, cluster and tenant hold. Only a [`Verifier`] makes one.
///
/// That it is genuine says nothing of whether it is still in force: that is decided at the write.
#[derive(Clone, PartialEq, Eq)]
pub struct VerifiedGrant(pub(crate) Arc<GrantClaimsV2>);

impl Verifier {
    /// Trusts the cluster of these keys, for this tenant.
    #[must_use]
    pub fn new(keys: Arc<Keys>, tenant: Tenant) -> Self {
        let cluster = keys.cluster();
        let realm = Realm { cluster, tenant };
        Self { realm, keys, known: KnownGrants::default() }
    }

    /// The cluster and tenant whose grants are taken.
    #[must_use]
    pub const fn realm(&self) -> &Realm {
        &self.realm
    }

    /// Checks the grant, fetching the cluster's keys where it is signed with an unknown one.
    ///
    /// # Errors
    /// [`Reason::Unauthenticated`].
    pub async fn verify(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        let keys = self.keys.current();
        if let Some(known) = self.known.find(&keys, token) {
            return Ok(known);
        }
        let grant = self.accept(self.keys.verify(GRANT_TYPE, token).await)?;
        // Where the keys have changed meanwhile it isn't known which of them held: it is verified once more.
        if Arc::ptr_eq(&keys, &self.keys.current()) {
            self.known.remember(&keys, token, &grant);
        }
        Ok(grant)
    }

    /// Checks the grant with the keys at hand; never waits for anything.
    ///
    /// # Errors
    /// [`Reason::Unauthenticated`].
    pub fn verify_cached(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        let keys = self.keys.current();
        if let Some(known) = self.known.find(&keys, token) {
            return Ok(known);
        }
        let grant = self.accept(keys.verify(GRANT_TYPE, token))?;
        self.known.remember(&keys, token, &grant);
        Ok(grant)
    }

    /// Checks an approval statement, fetching the cluster's keys where it is signed with an unknown one.
    ///
    /// # Errors
    /// [`Reason::ApprovalMismatch`] where it is none of this cluster and tenant.
    pub async fn verify_approval(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.accept_approval(self.keys.verify(APPROVAL_TYPE, token).await)
    }

    /// Checks an approval statement with the keys at hand; never waits for anything.
    ///
    /// # Errors
    /// [`Reason::ApprovalMismatch`] where it is none of this cluster and tenant.
    pub fn verify_approval_cached(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.accept_approval(self.keys.verify_cached(APPROVAL_TYPE, token))
    }

    fn accept_approval(
        &self,
        claims: Result<ApprovalClaimsV2, JwsError>,
    ) -> Result<VerifiedApproval, Refusal> {
        let own =
            |claims: &ApprovalClaims| claims.iss == self.realm.cluster && claims.tenant == self.realm.tenant;
        match claims {
            Ok(claims) if own(&claims.base) => Ok(VerifiedApproval(Arc::new(claims))),
            Ok(_) => Err(Reason::ApprovalMismatch { what: "the cluster or tenant" }.into()),
            Err(_) => Err(Reason::ApprovalMismatch { what: "the signature" }.into()),
        }
    }

    fn accept(&self, claims: Result<GrantClaimsV2, JwsError>) -> Result<VerifiedGrant, Refusal> {
        let claims = claims
            .and_then(|claims| claims.expanded().map_err(|_| JwsError::Malformed))
            .map_err(|error| Reason::Unauthenticated(error.into()))?;
        self.check_realm(&claims.base)?;
        Ok(VerifiedGrant(Arc::new(claims)))
    }

    /// A grant that another verifier accepted is not therefore one for this realm.
    pub(crate) fn check_realm(&self, claims: &GrantClaims) -> Result<(), Refusal> {
        let why = if claims.iss != self.realm.cluster {
            Unauthenticated::OtherCluster
        } else if claims.tenant != self.realm.tenant {
            Unauthenticated::OtherTenant
        } else {
            return Ok(());
        };
        Err(Reason::Unauthenticated(why).into())
    }
}

/// An approval whose signature, cluster and tenant hold. Only a [`Verifier`] makes one.
///
/// What it is for is compared at the write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedApproval(pub(crate) Arc<ApprovalClaimsV2>);

impl VerifiedApproval {
    /// All that the cluster signed.
    #[must_use]
    pub fn claims(&self) -> &ApprovalClaims {
        &self.0.base
    }
}

impl VerifiedGrant {
    /// All that the cluster signed.
    #[must_use]
    pub fn claims(&self) -> &GrantClaims {
        &self.0.base
    }

    /// The run that holds the lease.
    #[must_use]
    pub fn run(&self) -> RunId {
        self.0.base.sub
    }

    /// Who created the run.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.0.base.principal
    }

    /// The lease's fence.
    #[must_use]
    pub fn fence(&self) -> Fence {
        self.0.base.fence
    }
}

impl fmt::Debug for VerifiedGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifiedGrant")
            .field("lease", &self.0.base.lease)
            .field("fence", &self.0.base.fence)
            .finish_non_exhaustive()
    }
}
