//! Offline verification of the signature, cluster and tenant of grants and approvals.
pub(crate) mod cache;
pub mod keys;
pub mod online;
mod verified;

use crate::{
    realm::Realm,
    refusal::{Reason, Refusal, Unauthenticated},
};
use cache::GrantCache;
use keys::Keys;
use ringfence_protocol::{
    Tenant,
    claims::{APPROVAL_TYPE, ApprovalClaims, GRANT_TYPE, GrantClaims, GrantPayload, StatementPayload},
    jws::JwsError,
};
use std::sync::Arc;
pub use verified::{VerifiedApproval, VerifiedGrant};

/// Verifies grants for one cluster and tenant.
///
/// A multi-tenant service uses one verifier per tenant with shared [`Keys`], so that one tenant's grant
/// cannot authorize access to another's resource with the same ID.
#[derive(Debug)]
pub struct Verifier {
    realm: Realm,
    keys: Arc<Keys>,
    known: GrantCache,
}

impl Verifier {
    /// Creates a verifier for `tenant` that trusts the cluster of `keys`.
    #[must_use]
    pub fn new(keys: Arc<Keys>, tenant: Tenant) -> Self {
        let cluster = keys.cluster();
        let realm = Realm { cluster, tenant };
        Self { realm, keys, known: GrantCache::default() }
    }

    /// Returns the cluster and tenant whose grants are accepted.
    #[must_use]
    pub const fn realm(&self) -> &Realm {
        &self.realm
    }

    /// Verifies a grant, fetching the cluster's keys if the signing key is unknown.
    ///
    /// # Errors
    /// Returns [`Reason::Unauthenticated`] if verification fails.
    pub async fn verify(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        let keys = self.keys.current();
        if let Some(known) = self.known.find(&keys, token) {
            return Ok(known);
        }
        let grant = self.accept(self.keys.verify(GRANT_TYPE, token).await)?;
        // Do not cache the grant if the keys changed, since either set could have verified it.
        if Arc::ptr_eq(&keys, &self.keys.current()) {
            self.known.cache_grant(&keys, token, &grant);
        }
        Ok(grant)
    }

    /// Verifies a grant synchronously, using only cached keys.
    ///
    /// # Errors
    /// Returns [`Reason::Unauthenticated`] if verification fails.
    pub fn verify_cached(&self, token: &str) -> Result<VerifiedGrant, Refusal> {
        let keys = self.keys.current();
        if let Some(known) = self.known.find(&keys, token) {
            return Ok(known);
        }
        let grant = self.accept(keys.verify(GRANT_TYPE, token))?;
        self.known.cache_grant(&keys, token, &grant);
        Ok(grant)
    }

    /// Verifies an approval statement, fetching the cluster's keys if the signing key is unknown.
    ///
    /// # Errors
    /// Returns [`Reason::ApprovalMismatch`] if the signature, cluster or tenant is wrong.
    pub async fn verify_approval(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.accept_approval(token, self.keys.verify(APPROVAL_TYPE, token).await)
    }

    /// Verifies an approval statement synchronously, using only cached keys.
    ///
    /// # Errors
    /// Returns [`Reason::ApprovalMismatch`] if the signature, cluster or tenant is wrong.
    pub fn verify_approval_cached(&self, token: &str) -> Result<VerifiedApproval, Refusal> {
        self.accept_approval(token, self.keys.verify_cached(APPROVAL_TYPE, token))
    }

    fn accept_approval(
        &self,
        token: &str,
        claims: Result<StatementPayload, JwsError>,
    ) -> Result<VerifiedApproval, Refusal> {
        let own =
            |claims: &ApprovalClaims| claims.iss == self.realm.cluster && claims.tenant == self.realm.tenant;
        match claims {
            Ok(claims) if own(&claims.base) => {
                Ok(VerifiedApproval { payload: Arc::new(claims), encoded: token.into() })
            }
            Ok(_) => Err(Reason::ApprovalMismatch { what: "the cluster or tenant" }.into()),
            Err(_) => Err(Reason::ApprovalMismatch { what: "the signature" }.into()),
        }
    }

    fn accept(&self, claims: Result<GrantPayload, JwsError>) -> Result<VerifiedGrant, Refusal> {
        let claims = claims
            .and_then(|claims| claims.expanded().map_err(|_| JwsError::Malformed))
            .map_err(|error| Reason::Unauthenticated(error.into()))?;
        self.check_realm(&claims.base)?;
        Ok(VerifiedGrant(Arc::new(claims)))
    }

    /// Checks the cluster and tenant. A grant accepted by another verifier may not be valid for this one.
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
