//! Reads: authorized and audited by the cluster, then streamed.
use crate::{
    cluster::{Cluster, rejection},
    config::{Config, Limits, VersionSource},
    mask::{Secrets, StreamMask},
    request::Call,
    response::{MASKED_HEADER, is_encoded, sanitize, set, set_etag, unavailable},
    upstream::http::Http,
};
use axum::{
    BoxError, Json,
    body::Body,
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use ringfence_protocol::{ErrorCode, Problem, Reason, Scope, gateway::GatewayRead};
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a body without a length is held back, in total and during a pause. It may be an event stream.
const STREAM_HOLD: Duration = Duration::from_secs(1);
const STREAM_PAUSE: Duration = Duration::from_millis(250);

/// The body of a read, masked as it arrives.
struct MaskedBody {
    body: Incoming,
    mask: StreamMask,
    has_ended: bool,
}

impl MaskedBody {
    /// Returns the next bytes. Cancel safe.
    async fn next(&mut self) -> hyper::Result<Vec<u8>> {
        let frame = self.body.frame().await.transpose()?;
        self.has_ended = frame.is_none();
        let chunk = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        Ok(self.mask.scan(&chunk, self.has_ended))
    }

    /// Collects the beginning, and usually the whole, so that the headers can say whether it was masked.
    async fn hold_back(&mut self, max_bytes: usize, timeout: Duration) -> (Vec<u8>, Option<hyper::Error>) {
        let is_sized = self.body.size_hint().exact().is_some();
        let (total, pause) = if is_sized { (timeout, timeout) } else { (STREAM_HOLD, STREAM_PAUSE) };
        let (deadline, mut held) = (Instant::now() + total, Vec::new());
        while !self.has_ended && held.len() <= max_bytes {
            match timeout_at(deadline.min(Instant::now() + pause), self.next()).await {
                Ok(Ok(chunk)) => held.extend(chunk),
                Ok(Err(error)) => return (held, Some(error)),
                Err(_) => break,
            }
        }
        (held, None)
    }

    /// An error aborts the connection, so that the agent cannot take a partial or altered body for the original.
    fn into_stream(self, is_marked: bool) -> impl stream::Stream<Item = Result<Vec<u8>, BoxError>> {
        stream::try_unfold(self, move |mut body| async move {
            if body.has_ended {
                return Ok(None);
            }
            let chunk = body.next().await?;
            if body.mask.has_masked() && !is_marked {
                const PROBLEM: &str =
                    "aborted a read: it contains the upstream's secret, and its headers were already sent";
                tracing::warn!("{PROBLEM}");
                return Err(PROBLEM.into());
            }
            Ok(Some((chunk, body)))
        })
    }
}

pub(crate) async fn read(
    cluster: &Cluster<'_>,
    http: &Http,
    secrets: &Secrets,
    limits: Limits,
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
    if call.version.as_ref().is_some_and(|expected| status.version.as_deref() != Some(expected.as_str())) {
        return Err(Problem::new(
            ErrorCode::StaleVersion,
            "the resource has changed since the version in If-Match; read it without that header",
        ));
    }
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
        set_etag(&mut headers, &version);
    }
    let mut body = MaskedBody { body, mask: StreamMask::new(mask), has_ended: false };
    let (held, error) =
        body.hold_back(limits.response_bytes, Duration::from_millis(call.route.timeout_ms())).await;
    if body.mask.has_masked() {
        set(&mut headers, MASKED_HEADER, &true);
    }
    let rest = match error {
        Some(error) => stream::once(async {
            // Lets the headers go out first, as they would have without the gateway.
            tokio::task::yield_now().await;
            Err(error.into())
        })
        .left_stream(),
        None => body.into_stream(headers.contains_key(MASKED_HEADER)).right_stream(),
    };
    Ok((head.status, headers, Body::from_stream(stream::iter([Ok(held)]).chain(rest))).into_response())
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
