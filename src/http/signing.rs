//! Signing of run credentials and grants.
//!
//! A grant's `exp` is calculated from the request's arrival time plus its queue time, not from the response
//! time. The lease's TTL starts later, so the grant never overstates the lease's remaining time, whatever the
//! commit latency. Checking `exp` is optional for targets: safety depends on the fencing token.
use super::{
    app::{App, ClusterIncarnation},
    extract::call::Call,
    grant_input::GrantInput,
    middleware::RequestMetadata,
    response::ApiError,
};
use crate::{ids, stages::Stage};
use ringfence_core::{RuleExtent, outcome::GrantedLease};
use ringfence_protocol::{
    MAX_PORTABLE_GRANT_BYTES, Timestamp,
    api::{Lease, Run},
    claims::{GRANT_TYPE, GrantClaims, GrantPayload, GrantScope, RUN_TYPE, RunClaims},
};
use serde::Serialize;
use std::sync::Arc;

const GRANT_WARNING: &str = "the grant exceeds the 8 KiB header limit of common proxies; send `Prefer: compact-grant`, \
    lease fewer scopes, or raise the limit (nginx: large_client_header_buffers)";

const DENIALS_WARNING: &str = "the grant omits the policy's denials outside its scopes, because it would exceed 8 KiB; \
    merge those rules, or lease fewer scopes";

/// The request context for signing grants.
pub(crate) struct Issuer {
    pub(crate) app: Arc<App>,
    pub(crate) cluster: ClusterIncarnation,
    pub(crate) entry: Arc<RequestMetadata>,
    /// Whether an oversized grant may use the compact form.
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
pub(crate) fn sign_grant(issuer: &Issuer, input: &GrantInput) -> Result<String, ApiError> {
    let mut claims = GrantPayload::from(lease_claims(issuer, input)?);
    input.add_policy(&issuer.app, &mut claims);
    input.add_freeze(&issuer.app, &mut claims);

    let token = sign(&issuer.app, GRANT_TYPE, &input.final_claims(&claims))?;
    if token.len() <= MAX_PORTABLE_GRANT_BYTES {
        return Ok(token);
    }
    shorten(issuer, input, claims, token)
}

/// Returns the claims that tell a guard who holds which scopes, under which fence.
fn lease_claims(issuer: &Issuer, input: &GrantInput) -> Result<GrantClaims, ApiError> {
    let GrantedLease { lease, tenant, principal, authority, .. } = &input.granted;
    let fence = lease.fence.ok_or_else(|| ApiError::internal("signing", "a queued lease has no grant"))?;
    let scopes = lease.write_set.iter().map(|entry| GrantScope {
        s: entry.scope.clone(),
        m: entry.mode,
        a: entry.actions.clone(),
        apr: Vec::new(),
    });

    let received = issuer.entry.received;
    let counts_from = input.counts_from.unwrap_or(received);
    Ok(GrantClaims {
        iss: issuer.cluster.cluster,
        inc: issuer.cluster.incarnation,
        tenant: tenant.clone(),
        sub: lease.run,
        principal: principal.clone(),
        lease: lease.id,
        fence,
        scopes: scopes.collect(),
        authority: *authority,
        iat: seconds(received),
        exp: seconds(counts_from.plus_ms(lease.waited_ms.saturating_add(lease.expires_in_ms))),
        jti: ids::hex_id(""),
    })
}

/// Tries to bring a grant within the header limit of common proxies, and warns the client if that fails.
fn shorten(
    Issuer { app, entry, compact, .. }: &Issuer,
    input: &GrantInput,
    mut claims: GrantPayload,
    mut token: String,
) -> Result<String, ApiError> {
    // A long policy must not make every grant of its tenant too large.
    for extent in [RuleExtent::Denials, RuleExtent::Leased] {
        if token.len() <= MAX_PORTABLE_GRANT_BYTES || claims.rules.is_empty() {
            break;
        }
        let earlier = std::mem::take(&mut claims.rules);
        input.set_rules(app, &mut claims, extent);

        // A guard that knows `omitted_rules` asks for a lease instead. An earlier one misses these denials.
        if extent == RuleExtent::Leased && claims.rules != earlier {
            entry.grant_warning.get_or_init(|| http::HeaderValue::from_static(DENIALS_WARNING));
        }
        token = sign(app, GRANT_TYPE, &input.final_claims(&claims))?;
    }

    if token.len() > MAX_PORTABLE_GRANT_BYTES && *compact {
        let mut claims = input.final_claims(&claims).into_owned();
        claims.compact();
        token = std::cmp::min_by_key(token, sign(app, GRANT_TYPE, &claims)?, String::len);
    }
    if token.len() > MAX_PORTABLE_GRANT_BYTES {
        entry.grant_warning.get_or_init(|| http::HeaderValue::from_static(GRANT_WARNING));
    }
    Ok(token)
}

/// Returns the run with its signed credential.
pub(crate) fn with_credential(call: &Call, run: Run) -> Result<Run, ApiError> {
    with_command_credential(call, run, None)
}

/// Like [`with_credential`]. With a `command`, the credential is valid only while that has the run.
pub(crate) fn with_command_credential(
    call: &Call,
    mut run: Run,
    command: Option<String>,
) -> Result<Run, ApiError> {
    let claims = RunClaims {
        iss: call.cluster_incarnation().cluster,
        inc: call.cluster_incarnation().incarnation,
        tenant: run.tenant.clone(),
        sub: run.id,
        principal: run.created_by.clone(),
        iat: seconds(call.received()),
        exp: seconds(call.received().plus_ms(run.expires_in_ms)),
        jti: ids::hex_id(""),
        command,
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
