//! `/v1/gateways`: the upstreams and recent rejections of a tenant's gateway replicas.
use crate::http::{
    extract::{
        body::Json,
        call::{Call, Consistency},
    },
    response::{ApiError, ApiResponse, NoContent},
};
use ringfence_protocol::gateway::{Announcement, Condition, GatewayProof, GatewayVerdict};
use ringfence_protocol::{
    ErrorCode,
    gateway::{GatewayReplica, GatewayReplicas, MAX_REJECTIONS, MAX_REPORTED_UPSTREAMS},
};
use subtle::ConstantTimeEq;

/// Report a gateway replica's upstreams and recent rejections.
///
/// The node keeps the report in memory for a minute. It is not replicated or audited. The gateway adds an internal member
/// `condition`, from which `GET /v1/cluster/health` derives problems.
#[utoipa::path(post, path = "/v1/gateways", operation_id = "announce_gateway", tag = "gateway",
    request_body = GatewayReplica, responses((status = 204, description = "The report was received.")))]
pub(crate) async fn announce(call: Call, Json(report): Json<Announcement>) -> Result<NoContent, ApiError> {
    let replica = &report.replica;
    if report
        .condition
        .iter()
        .flat_map(|it| [&it.nodes, &it.authorities, &it.faults])
        .any(|list| list.len() > Condition::MAX_ITEMS)
    {
        return Err(ApiError::new(
            ErrorCode::InvalidField,
            format!("report at most {} items in each list of `condition`", Condition::MAX_ITEMS),
        ));
    }
    if replica.rejections.len() > MAX_REJECTIONS || replica.upstreams.len() > MAX_REPORTED_UPSTREAMS {
        let detail =
            format!("report at most {MAX_REJECTIONS} rejections and {MAX_REPORTED_UPSTREAMS} upstreams");
        return Err(ApiError::new(ErrorCode::InvalidField, detail));
    }
    call.app.consensus.bulletin().add_gateway(call.tenant().await?, report);
    Ok(NoContent { index: call.app.consensus.read(|_, index| index) })
}

/// List the tenant's gateway replicas, with their upstreams and recent rejections.
#[utoipa::path(get, path = "/v1/gateways", operation_id = "list_gateways", tag = "gateway",
    responses((status = 200, body = GatewayReplicas, description = "The replicas that reported to a reachable node.")))]
pub(crate) async fn list(call: Call) -> Result<ApiResponse<GatewayReplicas>, ApiError> {
    let read = call.read(Consistency::Linearizable, |state, subject, _| state.list_gateways(subject));
    let ((tenant, shows_rejections), index) = read.await?;
    let mut items = call.app.consensus.gateways(&tenant).await;
    items.iter_mut().filter(|_| !shows_rejections).for_each(|replica| replica.rejections.clear());
    Ok(ApiResponse::ok(GatewayReplicas { items }, index))
}

/// Check that a response came from one of the tenant's gateways.
///
/// A gateway answers the request header `Ringfence-Challenge` with `Ringfence-Proof`. Use a new random challenge each time.
#[utoipa::path(post, path = "/v1/gateways/verify", operation_id = "verify_gateway", tag = "gateway",
    request_body = GatewayProof, responses((status = 200, body = GatewayVerdict, description = "The verdict.")))]
pub(crate) async fn verify(
    call: Call,
    Json(body): Json<GatewayProof>,
) -> Result<ApiResponse<GatewayVerdict>, ApiError> {
    let tenant = call.tenant().await?;
    let read = call.read(Consistency::Linearizable, |state, _, _| {
        Ok(Vec::from_iter(state.gateway_token_hashes(&tenant).copied()))
    });
    let (hashes, index) = read.await?;

    let verified = body.proof.as_ref().is_some_and(|proof| {
        let expected = |hash| GatewayProof::compute(hash, body.challenge.as_str().as_bytes());
        hashes.iter().any(|hash| expected(hash).as_bytes().ct_eq(proof.as_str().as_bytes()).into())
    });

    Ok(ApiResponse::ok(GatewayVerdict { verified, has_older_gateway: false }, index))
}
