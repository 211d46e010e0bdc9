//! `/v1/verify`: a target that has no guard asks the cluster about a grant.
use super::{
    answer::{Answer, Failure},
    app::Life,
    body::Json,
    call::{Call, Consistency},
};
use ringfence_core::GrantQuestion;
use ringfence_protocol::{
    ErrorCode, Problem,
    body::{VerdictV2, VerifyV2},
    claims::{APPROVAL_TYPE, ApprovalClaimsV2, GRANT_TYPE, GrantClaims},
    problem::EndReason,
};

/// Ask whether a grant serves a write at this moment.
///
/// With `key` and `fingerprint`, a write that needs approval is rejected unless `statement` covers it. Without them,
/// the verdict only reports `approval_required`.
///
/// The answer is as new as can be, and old when it arrives: only a target that compares fences in the transaction of its
/// write refuses every stale one.
#[utoipa::path(post, path = "/v1/verify", operation_id = "verify_grant", tag = "targets", request_body = VerifyV2,
    responses((status = 200, body = VerdictV2, description = "The lease is held and covers this.")))]
pub(super) async fn verify(call: Call, Json(body): Json<VerifyV2>) -> Result<Answer<VerdictV2>, Failure> {
    let claims: GrantClaims = authenticate(&call, &body)?;
    check_life(&claims, call.life())?;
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
        .map(|statement| call.app.keys.verify::<ApprovalClaimsV2>(APPROVAL_TYPE, statement));
    let approval = statement.as_ref().and_then(|statement| statement.as_ref().ok()?.approval);
    let question = GrantQuestion {
        tenant: claims.tenant.clone(),
        lease: claims.lease,
        fence: claims.fence,
        resource: body.resource,
        action: body.action,
    };
    let read = call.read(Consistency::Linearizable, |state, subject, now| {
        let mut verdict = VerdictV2::from(state.verify(subject, &question, now)?);
        verdict.approval_required =
            state.requires_approval(&question.tenant, &question.resource, &question.action);
        Ok((verdict, approval.and_then(|id| state.signable(id, Some(claims.sub), now.log_ms)).is_some()))
    });
    let ((mut verdict, is_usable), index) = read.await?;
    if let Some((key, fingerprint)) = write.filter(|_| verdict.approval_required) {
        let statement = statement.ok_or_else(|| {
            Failure::new(ErrorCode::ApprovalRequired, "this write needs approval; send its `statement`")
        })?;
        let mismatch = |what| {
            Failure::new(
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
            return Err(Failure::new(
                ErrorCode::ApprovalExpired,
                "the statement has expired or was withdrawn; read the approval again",
            ));
        }
        verdict.approval_required = false;
    }
    Ok(Answer::ok(verdict, index))
}

fn authenticate(call: &Call, body: &VerifyV2) -> Result<GrantClaims, Failure> {
    call.app.keys.verify(GRANT_TYPE, &body.grant).map_err(|error| {
        let detail = format!("the grant is not accepted: {error}");
        let mut problem =
            Problem::new(ErrorCode::Unauthenticated, detail).with_resource(body.resource.as_str());
        // Not the credential of whoever asks.
        problem.field = Some("grant".to_owned());
        Failure::from(problem)
    })
}

/// A grant of another cluster is none here, as it is none for the guard. One of an earlier life of this cluster is
/// genuine, and its lease is over: a restore ends all of them.
fn check_life(claims: &GrantClaims, life: Life) -> Result<(), Failure> {
    if claims.iss != life.cluster {
        let detail = "the grant is not accepted: it is a grant of another cluster";
        let mut problem = Problem::new(ErrorCode::Unauthenticated, detail);
        problem.field = Some("grant".to_owned());
        return Err(problem.into());
    }
    if claims.inc == life.incarnation {
        return Ok(());
    }
    let detail = format!("the cluster was restored since the grant was given: {} is over", claims.lease);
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
        body::Authority,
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
    fn a_grant_of_another_cluster_is_none_and_one_from_before_a_restore_is_over() {
        let life = Life { cluster: ClusterId::from_bits(1), incarnation: Incarnation::from_bits(2) };
        let code =
            |cluster, incarnation| check_life(&claims(cluster, incarnation), life).map_err(|f| f.code());
        assert_eq!(code(1, 2), Ok(()));
        assert_eq!(code(9, 2), Err(ErrorCode::Unauthenticated));
        assert_eq!(code(1, 1), Err(ErrorCode::LeaseEnded));
    }
}
