//! Handler for `/v1/verify`: online grant verification for targets without a guard.
use crate::http::{
    SecretHash,
    app::ClusterIncarnation,
    extract::{
        body::Json,
        call::{Call, Consistency},
    },
    response::{ApiError, ApiResponse},
};
use ringfence_core::GrantQuery;
use ringfence_protocol::{
    ErrorCode, Problem,
    api::{Verdict, Verify},
    claims::{APPROVAL_TYPE, GRANT_TYPE, GrantClaims, StatementPayload},
    problem::EndReason,
};
use std::sync::Arc;

/// Check whether a grant currently authorizes a write.
///
/// With `key` and `fingerprint`, a write that needs approval is rejected unless `statement` covers it.
/// Without them, the verdict only reports `approval_required`.
///
/// The check is linearizable, but the lease can end before the response arrives. To reject every stale write,
/// a target must compare fencing tokens in the same transaction as the write.
#[utoipa::path(post, path = "/v1/verify", operation_id = "verify_grant", tag = "targets", request_body = Verify,
    responses((status = 200, body = Verdict, description = "The lease is held and covers the resource and action.")))]
pub(crate) async fn verify(call: Call, Json(body): Json<Verify>) -> Result<ApiResponse<Verdict>, ApiError> {
    let claims = authenticate(&call, &body)?;
    check_incarnation(&claims, call.cluster_incarnation())?;
    let write = match (&body.key, body.fingerprint) {
        (Some(key), Some(fingerprint)) => Some((key, fingerprint)),
        (None, None) if body.statement.is_none() && body.expected_version.is_none() => None,
        (key, _) => {
            return Err(Problem::invalid_field(
                if key.is_none() { "key" } else { "fingerprint" },
                "send both `key` and `fingerprint` to check an approval",
            )
            .into());
        }
    };
    let statement = body
        .statement
        .as_ref()
        .map(|statement| call.app.keys.verify::<StatementPayload>(APPROVAL_TYPE, statement));
    let approval = statement.as_ref().and_then(|statement| statement.as_ref().ok()?.approval);
    let question = GrantQuery {
        tenant: claims.tenant.clone(),
        lease: claims.lease,
        fence: claims.fence,
        resource: body.resource,
        action: body.action,
    };
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        let mut verdict = state.verify(subject, &question, now)?;
        verdict.approval_required =
            state.requires_approval(&question.tenant, &question.resource, &question.action);
        Ok((verdict, approval.and_then(|id| state.signable(id, Some(claims.sub))).is_some()))
    });
    let ((mut verdict, is_usable), index) = read.await?;
    if let Some((key, fingerprint)) = write.filter(|_| verdict.approval_required) {
        let statement = statement.ok_or_else(|| {
            ApiError::new(ErrorCode::ApprovalRequired, "this write needs approval; send its `statement`")
        })?;
        let mismatch = |what| {
            ApiError::new(
                ErrorCode::ApprovalMismatch,
                format!("the statement does not match {what} of this write; request an approval for it"),
            )
        };
        let statement = statement.map_err(|_| mismatch("the cluster"))?;
        if statement.base.iss != claims.iss || statement.base.tenant != claims.tenant {
            return Err(mismatch("the cluster or tenant"));
        }
        if let Some(what) = statement.mismatch(
            &claims,
            (&question.resource, &question.action),
            key,
            fingerprint,
            body.expected_version.as_deref(),
        ) {
            return Err(mismatch(what));
        }
        if !is_usable || statement.base.exp <= call.received().unix_ms() / 1000 {
            return Err(statement_expired());
        }
        verdict.approval_required = false;
    }

    // A rule on the changed rows can need the statement, although the write's own resource and action need none.
    if approval.is_some() && !is_usable {
        return Err(statement_expired());
    }
    Ok(ApiResponse::ok(verdict, index))
}

fn statement_expired() -> ApiError {
    ApiError::new(
        ErrorCode::ApprovalExpired,
        "the statement has expired or was withdrawn; read the approval again",
    )
}

/// Returns the grant's claims without its scopes, which are checked against the lease. A target sends the same grant
/// with every write, so its signature is checked once.
fn authenticate(call: &Call, body: &Verify) -> Result<Arc<GrantClaims>, ApiError> {
    let hash = SecretHash::of(&body.grant);
    if let Some(claims) = call.app.grants.get(hash.bytes()) {
        return Ok(claims);
    }
    let claims = Arc::new(GrantClaims { scopes: Vec::new(), ..check_signature(call, body)? });
    call.app.grants.insert(*hash.bytes(), Arc::clone(&claims));
    Ok(claims)
}

fn check_signature(call: &Call, body: &Verify) -> Result<GrantClaims, ApiError> {
    call.app.keys.verify(GRANT_TYPE, &body.grant).map_err(|error| {
        let detail = format!("invalid grant: {error}");
        let mut problem =
            Problem::new(ErrorCode::Unauthenticated, detail).with_resource(body.resource.as_str());
        // Distinguish an invalid grant from an invalid caller credential.
        problem.field = Some("grant".to_owned());
        ApiError::from(problem)
    })
}

/// Checks a grant's cluster and incarnation. A grant from another cluster is invalid, as in the guard. A
/// grant from an earlier incarnation is authentic, but the restore ended its lease.
fn check_incarnation(claims: &GrantClaims, incarnation: ClusterIncarnation) -> Result<(), ApiError> {
    if claims.iss != incarnation.cluster {
        let detail = "the grant was issued by another cluster; verify it with that cluster";
        let mut problem = Problem::new(ErrorCode::Unauthenticated, detail);
        problem.field = Some("grant".to_owned());
        return Err(problem.into());
    }
    if claims.inc == incarnation.incarnation {
        return Ok(());
    }
    let detail = format!(
        "the grant predates a cluster restore, which ended lease {}; acquire a new lease",
        claims.lease
    );
    let mut problem = Problem::new(ErrorCode::LeaseEnded, detail);
    problem.lease = Some(claims.lease);
    problem.reason = Some(EndReason::Restored);
    Err(problem.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::{
        Fence, LeaseId, RunId,
        api::Authority,
        id::{ClusterId, Incarnation},
    };

    fn claims(cluster: u128, incarnation: u128) -> GrantClaims {
        GrantClaims {
            iss: ClusterId::from_bits(cluster),
            inc: Incarnation::from_bits(incarnation),
            tenant: "default".parse().unwrap(),
            sub: RunId::from_bits(1),
            principal: "orchestrator:planner".parse().unwrap(),
            lease: LeaseId::from_bits(1),
            fence: Fence::new(1).unwrap(),
            scopes: Vec::new(),
            authority: Authority::Write,
            iat: 0,
            exp: 0,
            jti: String::new(),
        }
    }

    #[test]
    fn grants_from_another_cluster_or_incarnation_are_rejected() {
        let identity =
            ClusterIncarnation { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
        let code = |cluster, incarnation| {
            check_incarnation(&claims(cluster, incarnation), identity).map_err(|f| f.code())
        };
        assert_eq!(code(1, 2), Ok(()));
        assert_eq!(code(9, 2), Err(ErrorCode::Unauthenticated));
        assert_eq!(code(1, 1), Err(ErrorCode::LeaseEnded));
    }
}
