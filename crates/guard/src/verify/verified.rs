//! Grants and approvals that have been verified.
use ringfence_protocol::{
    Fence, Principal, RunId,
    claims::{ApprovalClaims, GrantClaims, GrantPayload, StatementPayload},
};
use std::{fmt, sync::Arc};

/// A grant whose signature, cluster and tenant were checked by a [`Verifier`](crate::Verifier).
///
/// The grant may still be stale or expired. Each write checks that separately.
#[derive(Clone, PartialEq, Eq)]
pub struct VerifiedGrant(pub(crate) Arc<GrantPayload>);

/// An approval whose signature, cluster and tenant were checked by a [`Verifier`](crate::Verifier).
///
/// Admission separately checks that it matches the write.
#[derive(Clone, PartialEq, Eq)]
pub struct VerifiedApproval {
    pub(crate) payload: Arc<StatementPayload>,
    /// The statement as it was sent, for [online verification](super::online).
    pub(crate) encoded: Arc<str>,
}

/// Omits the signed statement, which must not reach a log.
impl fmt::Debug for VerifiedApproval {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("VerifiedApproval").field(&self.payload).finish()
    }
}

impl VerifiedApproval {
    /// Returns the signed claims.
    #[must_use]
    pub fn claims(&self) -> &ApprovalClaims {
        &self.payload.base
    }
}

impl VerifiedGrant {
    /// Returns the signed claims.
    #[must_use]
    pub fn claims(&self) -> &GrantClaims {
        &self.0.base
    }

    /// Returns the run that holds the lease.
    #[must_use]
    pub fn run(&self) -> RunId {
        self.0.base.sub
    }

    /// Returns the principal that created the run.
    #[must_use]
    pub fn principal(&self) -> &Principal {
        &self.0.base.principal
    }

    /// Returns the lease's fencing token.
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
