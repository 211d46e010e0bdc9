//! Reads: authorized and audited by the cluster, then streamed.
use crate::{
    cluster::{Cluster, rejection},
    config::{Config, VersionSource},
    mask::{Secrets, StreamMask},
    request::Call,
    response::{sanitize, set, unavailable},
    upstream::http::{Http, is_encoded},
};
use axum::{
    Json,
    body::Body,
    response::{IntoResponse, Response},
};
use http_body_util::BodyExt;
use ringfence_protocol::{ErrorCode, Problem, Reason, Scope, gateway::GatewayRead};
use serde_json::json;

pub(crate) async fn read(
    cluster: &Cluster<'_>,
    http: &Http,
    secrets: &Secrets,
    call: &Call<'_>,
    despite_unknown: bool,
) -> Result<Response, Problem> {
    let request = GatewayRead {
        resource: Some(call.resource()?),
        route: Reason::shortened(&format!("{} /{}{}", call.method, call.name, call.route.path)),
        despite_unknown,
    };
    // The version is sampled first: a write during the read must invalidate it.
    let status = cluster.call("read", &request).await.map_err(|error| {
        let mut problem = rejection(&error);
        if problem.error == ErrorCode::OutcomeUnknown {
            problem.detail += ", or send `Ringfence-Read-Anyway: true`";
        }
        problem
    })?;
    let (head, body) = http
        .fetch(call, call.method.clone(), &call.target, call.headers.clone(), secrets)
        .await?
        .into_parts();
    if is_encoded(&head.headers) {
        return Err(unavailable(
            "the upstream compressed its response despite `Accept-Encoding: identity`, so secrets cannot be masked",
        ));
    }
    let mask = secrets.mask();
    let mut headers = sanitize(&head.headers, &mask);
    if let Some(version) = status.version.filter(|_| {
        call.route.version_source() == VersionSource::Gateway
            && (head.status.is_success() || head.status == 404)
    }) {
        set(&mut headers, "etag", &format!("\"{version}\""));
    }
    // An upstream error aborts the connection, so that the agent cannot take a partial body for a whole one.
    let chunks = futures_util::stream::try_unfold(Some((body, StreamMask::new(mask))), |state| async move {
        let Some((mut body, mut mask)) = state else { return hyper::Result::Ok(None) };
        Ok(Some(match body.frame().await.transpose()? {
            Some(frame) => (mask.push(&frame.into_data().unwrap_or_default()), Some((body, mask))),
            None => (mask.finish(), None),
        }))
    });
    Ok((head.status, headers, Body::from_stream(chunks)).into_response())
}

/// Lists the routes that the run's `allow` list can reach.
pub(crate) async fn list_routes(cluster: &Cluster<'_>, config: &Config) -> Result<Response, Problem> {
    let request = GatewayRead {
        resource: None,
        route: Reason::shortened("GET /_ringfence/routes"),
        despite_unknown: true,
    };
    let allow = cluster.call("read", &request).await.map_err(|error| rejection(&error))?.allow;
    let mut routes = Vec::new();
    for (name, upstream) in &config.upstreams {
        for route in &upstream.routes {
            if allow.as_ref().is_none_or(|allow| {
                allow.iter().any(|scope| may_cover(scope, &route.resource, route.path.contains("{*")))
            }) {
                routes.push(json!({
                    "method": route.method, "path": format!("/{name}{}", route.path), "description": route.description,
                    "protocol": if route.exec.is_some() { "ssh" } else { "http" }, "resource": route.resource,
                    "action": route.action, "params": route.params, "query": route.query, "approval": upstream.approval,
                }));
            }
        }
    }
    Ok(Json(json!({"routes": routes, "allow": allow})).into_response())
}

fn may_cover(scope: &Scope, template: &str, has_wildcard: bool) -> bool {
    let (own, parts) = (scope.resource().split('/'), template.split('/'));
    let fits = match own.clone().count().cmp(&parts.clone().count()) {
        std::cmp::Ordering::Less => scope.is_subtree(),
        std::cmp::Ordering::Equal => true,
        std::cmp::Ordering::Greater => has_wildcard,
    };
    fits && own.zip(parts).all(|(own, part)| own == part || part.contains('{'))
}
