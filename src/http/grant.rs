//! What this node signs: the credential of a run, the grant of a lease, the statement of an approval.
//!
//! `exp` counts from when the request *arrived*, plus what it waited, not from when it was answered: the lease's own time began later, so a
//! grant never says more than the lease has, whatever the commit took. It is for targets that ask for it; what decides
//! is the fence.
use super::{
    answer::Failure,
    app::{App, Life},
    call::{Call, Consistency},
    edge::Entry,
};
use crate::{ids, stages::Stage};
use ringfence_core::{Now, State, outcome::Granted};
use ringfence_protocol::{
    Action, Fingerprint, LeaseId, MAX_PORTABLE_GRANT_BYTES, ResourceId, Timestamp,
    body::{Approval, ApprovalState, Lease, Run, Step, StepKeys, StepStatement},
    claims::{
        APPROVAL_TYPE, ApprovalClaims, ApprovalClaimsV2, GRANT_TYPE, GrantClaims, GrantClaimsV2, GrantScope,
        RUN_TYPE, RunClaims,
    },
    name::Version,
};
use serde::Serialize;
use std::sync::Arc;

/// A lease, and for which actions policy wants an approval, entry by entry; nothing at all where it wants none.
#[derive(Debug)]
pub(super) struct Grantable {
    pub(super) granted: Granted,
    pub(super) wanted: Vec<Vec<Action>>,
}

impl Grantable {
    /// What a state says of a lease.
    pub(super) fn read(state: &State, lease: LeaseId, now: Now) -> Option<Self> {
        let granted = state.granted(lease, now)?;
        Some(Self { wanted: state.approvals_wanted(&granted), granted })
    }
}

const GRANT_WARNING: &str = "the grant exceeds the 8 KiB header limit of common proxies; send `Prefer: compact-grant`, \
    lease fewer scopes, or raise the limit (nginx: large_client_header_buffers)";

/// The request context for signing grants.
pub(super) struct Issuer {
    pub(super) app: Arc<App>,
    pub(super) life: Life,
    pub(super) entry: Arc<Entry>,
    /// Whether an oversized grant may use the compact form, which 0.1.0 guards reject.
    pub(super) compact: bool,
}

/// The lease with its signed grant.
pub(super) fn with_grant(call: &Call, grantable: Grantable) -> Result<Lease, Failure> {
    let token = token_of(&call.issuer(), &grantable)?;
    Ok(Lease { grant: Some(token), ..grantable.granted.lease })
}

/// The signed grant of a lease.
pub(super) fn token_of(
    Issuer { app, life, entry, compact }: &Issuer,
    Grantable { granted, wanted }: &Grantable,
) -> Result<String, Failure> {
    let received = entry.received;
    let Granted { lease, tenant, principal, authority } = granted;
    let fence = lease.fence.ok_or_else(|| Failure::internal("signing", "a lease that waits has no grant"))?;
    let scopes = lease.write_set.iter().enumerate().map(|(at, entry)| GrantScope {
        s: entry.scope.clone(),
        m: entry.mode,
        a: entry.actions.clone(),
        apr: wanted.get(at).cloned().unwrap_or_default(),
    });
    let claims = GrantClaims {
        iss: life.cluster,
        inc: life.incarnation,
        tenant: tenant.clone(),
        sub: lease.run,
        principal: principal.clone(),
        lease: lease.id,
        fence,
        scopes: scopes.collect(),
        authority: *authority,
        iat: seconds(received),
        exp: seconds(received.plus_ms(lease.waited_ms.saturating_add(lease.expires_in_ms))),
        jti: jti(),
    };
    let mut claims = GrantClaimsV2::from(claims);
    if !wanted.is_empty() {
        claims.rules = app.consensus.read(|state, _| state.grant_rules(tenant, &lease.write_set));
    }
    let mut token = sign(app, GRANT_TYPE, &claims)?;
    if token.len() > MAX_PORTABLE_GRANT_BYTES && *compact {
        claims.compact();
        token = std::cmp::min_by_key(token, sign(app, GRANT_TYPE, &claims)?, String::len);
    }
    if token.len() > MAX_PORTABLE_GRANT_BYTES {
        entry.grant_warning.get_or_init(|| http::HeaderValue::from_static(GRANT_WARNING));
    }
    Ok(token)
}

/// Adds the signed statements, if the approval can still be used by the caller.
pub(super) async fn with_statement(call: &Call, mut approval: Approval) -> Result<Approval, Failure> {
    let given = matches!(approval.state, ApprovalState::Approved | ApprovalState::Consumed);
    let (Some(operation), Some(requested_by), Some(approved_by), Some(key)) =
        (approval.operation_id, &approval.requested_by, &approval.approved_by, &approval.idempotency_token)
    else {
        return Ok(approval);
    };
    if !given {
        return Ok(approval);
    }
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        Ok(state.signable(approval.id, subject.run, now.log_ms))
    });
    let (Some(signable), _) = read.await? else { return Ok(approval) };
    let claims =
        |key: &str, resource: &ResourceId, action: &Action, version: Option<&Version>, fingerprint| {
            let claims = ApprovalClaims {
                iss: call.life().cluster,
                tenant: approval.tenant.clone(),
                operation,
                key: key.to_owned(),
                fingerprint,
                expected_version: version.map(|version| version.as_str().to_owned()),
                resource: resource.clone(),
                action: action.clone(),
                requested_by: requested_by.clone(),
                approved_by: approved_by.clone(),
                exp: seconds(approval.expires_at),
            };
            let mut claims = ApprovalClaimsV2::from(claims);
            (claims.approval, claims.run) = (Some(approval.id), signable.run);
            sign(&call.app, APPROVAL_TYPE, &claims)
        };
    let mut steps = Vec::with_capacity(2 * approval.steps.len());
    for (at, step) in approval.steps.iter().enumerate() {
        let Step { resource, action, command, expected_version, compensation } = step;
        let StepKeys { key, compensation_key } = StepKeys::of(operation, at + 1);
        // A compensation replaces what the operation will have made, which nobody knows yet: the guard sees to that.
        let parts = [
            (key, action, command, expected_version.as_ref()),
            (compensation_key, &compensation.action, &compensation.command, None),
        ];
        for (key, action, command, version) in parts {
            let fingerprint = Fingerprint::of(&approval.tenant, resource, action, &command.value())
                .ok_or_else(|| Failure::internal("signing", "a step has no fingerprint"))?;
            let statement = claims(&key, resource, action, version, fingerprint)?;
            steps.push(StepStatement { key, statement });
        }
    }
    if let (Some(resource), Some(action), Some(fingerprint), true) =
        (&approval.resource, &approval.action, approval.fingerprint, steps.is_empty())
    {
        approval.statement =
            Some(claims(key, resource, action, approval.expected_version.as_ref(), fingerprint)?);
    }
    approval.step_statements = steps;
    Ok(approval)
}

/// The run with its credential.
pub(super) fn with_credential(call: &Call, mut run: Run) -> Result<Run, Failure> {
    let claims = RunClaims {
        iss: call.life().cluster,
        inc: call.life().incarnation,
        tenant: run.tenant.clone(),
        sub: run.id,
        principal: run.created_by.clone(),
        iat: seconds(call.received()),
        exp: seconds(call.received().plus_ms(run.expires_in_ms)),
        jti: jti(),
    };
    run.token = Some(sign(&call.app, RUN_TYPE, &claims)?);
    Ok(run)
}

fn sign(app: &App, typ: &str, claims: &impl Serialize) -> Result<String, Failure> {
    Stage::Sign.timed(|| app.signer().sign(typ, claims)).map_err(|error| Failure::internal("signing", error))
}

/// Whole seconds, rounded down: earlier, never later (RFC 7519 §2).
const fn seconds(at: Timestamp) -> u64 {
    at.unix_ms() / 1000
}

fn jti() -> String {
    format!("{:032x}", ids::ulid_bits())
}
