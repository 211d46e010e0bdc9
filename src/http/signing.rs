//! Signing of run credentials and grants.
//!
//! A grant's `exp` is calculated from the request's arrival time plus its queue time, not from the response
//! time. The lease's TTL starts later, so the grant never overstates the lease's remaining time, whatever the
//! commit latency. Checking `exp` is optional for targets: safety depends on the fencing token.
use super::{
    app::{App, ClusterIncarnation},
    extract::call::Call,
    middleware::RequestMetadata,
    response::ApiError,
    write_grant::WriteGrant,
};
use crate::{ids, stages::Stage};
use ringfence_core::{Now, PolicyEvaluator, State, grant_rules, leased_grant_rules, outcome::GrantedLease};
use ringfence_protocol::{
    Action, LeaseId, MAX_PORTABLE_GRANT_BYTES, Timestamp,
    api::{Lease, Run},
    claims::{GRANT_TYPE, GrantClaims, GrantPayload, GrantScope, RUN_TYPE, RunClaims},
};
use serde::Serialize;
use std::sync::Arc;

/// A lease and, for each write set entry, the actions that require approval. The list is empty if none do.
#[derive(Debug)]
pub(crate) struct GrantInput {
    pub(crate) granted: GrantedLease,
    pub(crate) wanted: Vec<Vec<Action>>,
    /// Set for the grant of one gateway write.
    pub(crate) of_write: Option<WriteGrant>,
}

impl GrantInput {
    /// Returns the lease as a response shows it. Only its grant has a job's private scope.
    pub(crate) fn into_lease(self) -> Lease {
        let mut lease = self.granted.lease;
        lease.write_set.truncate(ringfence_core::requested_entries(&lease.write_set).len());
        lease
    }

    /// Makes this the grant of one gateway write.
    pub(crate) fn for_write(mut self, of_write: Option<WriteGrant>) -> Self {
        if let Some(policies) = of_write.as_ref().and_then(WriteGrant::policies) {
            self.wanted = PolicyEvaluator(policies).required_approvals(&self.granted.lease.write_set);
        }
        Self { of_write, ..self }
    }

    /// Reads a lease and its approval requirements from the state.
    pub(crate) fn read(state: &State, lease: LeaseId, now: Now) -> Option<Self> {
        let granted = state.granted(lease, now)?;
        Some(Self { wanted: state.required_approvals(&granted), granted, of_write: None })
    }
}

const GRANT_WARNING: &str = "the grant exceeds the 8 KiB header limit of common proxies; send `Prefer: compact-grant`, \
    lease fewer scopes, or raise the limit (nginx: large_client_header_buffers)";

const DENIALS_WARNING: &str = "the grant omits the policy's denials outside its scopes, because it would exceed 8 KiB; \
    merge those rules, or lease fewer scopes";

/// The request context for signing grants.
pub(crate) struct Issuer {
    pub(crate) app: Arc<App>,
    pub(crate) cluster: ClusterIncarnation,
    pub(crate) entry: Arc<RequestMetadata>,
    /// Whether an oversized grant may use the compact form, which 0.1.0 guards reject.
    pub(crate) compact: bool,
}

/// Returns the lease with its signed grant, unless the request declined it.
pub(crate) fn with_grant(call: &Call, grantable: GrantInput) -> Result<Lease, ApiError> {
    let grant = call.wants_grant.then(|| sign_grant(&call.issuer(), &grantable)).transpose()?;
    let mut lease = grantable.into_lease();
    lease.grant = grant;
    Ok(lease)
}

/// Signs the grant for a lease.
pub(crate) fn sign_grant(
    Issuer { app, cluster, entry, compact }: &Issuer,
    GrantInput { granted, wanted, of_write }: &GrantInput,
) -> Result<String, ApiError> {
    let received = entry.received;
    let GrantedLease { lease, tenant, principal, authority } = granted;
    let fence = lease.fence.ok_or_else(|| ApiError::internal("signing", "a queued lease has no grant"))?;
    let scopes = lease.write_set.iter().enumerate().map(|(at, entry)| GrantScope {
        s: entry.scope.clone(),
        m: entry.mode,
        a: entry.actions.clone(),
        apr: wanted.get(at).cloned().unwrap_or_default(),
    });
    let claims = GrantClaims {
        iss: cluster.cluster,
        inc: cluster.incarnation,
        tenant: tenant.clone(),
        sub: lease.run,
        principal: principal.clone(),
        lease: lease.id,
        fence,
        scopes: scopes.collect(),
        authority: *authority,
        iat: seconds(received),
        exp: seconds(received.plus_ms(lease.waited_ms.saturating_add(lease.expires_in_ms))),
        jti: ids::hex_id(""),
    };
    let mut claims = GrantPayload::from(claims);
    claims.denials = !wanted.is_empty();
    let own = of_write.as_ref().and_then(WriteGrant::policies);
    let rules = app.consensus.read(|state, _| {
        let policies = own.or_else(|| state.policies(tenant))?;
        Some((grant_rules(policies, &lease.write_set), state.deletion_rules(policies, &lease.write_set)))
    });
    (claims.rules, claims.deletions) = rules.unwrap_or_default();
    let sign_claims = |claims: &GrantPayload, compacts: bool| {
        if of_write.is_none() && !compacts {
            return sign(app, GRANT_TYPE, claims);
        }
        let mut claims = claims.clone();
        of_write.iter().for_each(|changes| changes.apply(&mut claims));
        if compacts {
            claims.compact();
        }
        sign(app, GRANT_TYPE, &claims)
    };

    let mut token = sign_claims(&claims, false)?;
    // A long policy must not make every grant of its tenant too large for a proxy.
    if token.len() > MAX_PORTABLE_GRANT_BYTES && !claims.rules.is_empty() {
        let leased = app.consensus.read(|state, _| {
            let policies = own.or_else(|| state.policies(tenant));
            policies.map(|it| leased_grant_rules(it, &lease.write_set)).unwrap_or_default()
        });
        if leased != claims.rules {
            entry.grant_warning.get_or_init(|| http::HeaderValue::from_static(DENIALS_WARNING));
            claims.rules = leased;
            token = sign_claims(&claims, false)?;
        }
    }
    if token.len() > MAX_PORTABLE_GRANT_BYTES && *compact {
        token = std::cmp::min_by_key(token, sign_claims(&claims, true)?, String::len);
    }
    if token.len() > MAX_PORTABLE_GRANT_BYTES {
        entry.grant_warning.get_or_init(|| http::HeaderValue::from_static(GRANT_WARNING));
    }
    Ok(token)
}

/// Returns the run with its signed credential.
pub(crate) fn with_credential(call: &Call, mut run: Run) -> Result<Run, ApiError> {
    let claims = RunClaims {
        iss: call.cluster_incarnation().cluster,
        inc: call.cluster_incarnation().incarnation,
        tenant: run.tenant.clone(),
        sub: run.id,
        principal: run.created_by.clone(),
        iat: seconds(call.received()),
        exp: seconds(call.received().plus_ms(run.expires_in_ms)),
        jti: ids::hex_id(""),
    };
    run.token = Some(sign(&call.app, RUN_TYPE, &claims)?);
    Ok(run)
}

pub(super) fn sign(app: &App, typ: &str, claims: &impl Serialize) -> Result<String, ApiError> {
    Stage::Sign.timed(|| app.signer().sign(typ, claims)).map_err(|error| ApiError::internal("signing", error))
}

/// Converts to Unix seconds (RFC 7519 §2), rounding down so that expiry is never extended.
pub(super) const fn seconds(at: Timestamp) -> u64 {
    at.unix_ms() / 1000
}
