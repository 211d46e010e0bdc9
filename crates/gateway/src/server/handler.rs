//! Dispatch of one request.
use super::{Active, CLIENT_TIMEOUT, Shared};
use crate::{
    cluster::{Cluster, rejection},
    config::{Auth, Upstream},
    read,
    request::{Call, headers::single as header},
    response,
    upstream::Backend,
    write::Write,
};
use axum::response::{IntoResponse, Response};
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use ringfence_protocol::{ErrorCode, Problem, idempotency::IdempotencyKey};
use ringfence_trace::Span;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

const READY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn handle(shared: Arc<Shared>, request: Request<Incoming>) -> Response {
    let (active, started) = (Arc::clone(&shared.active.borrow()), Instant::now());
    let upstream =
        request.uri().path().split('/').nth(1).and_then(|name| active.config.upstreams.get_key_value(name));
    let format = response::ClientFormat::of(request.headers());
    let result = match request.uri().path() {
        "/healthz" => Ok("ok\n".into_response()),
        "/metrics" => Ok(shared.metrics.render().into_response()),
        "/readyz" => ready(&shared).await,
        _ => {
            let name = upstream.map_or("", |(name, _)| name.as_str());
            let span = Span::server(request.headers(), || format!("{} /{name}", request.method()));
            let result =
                span.scope(proxy(&shared, &active, upstream.map(|(_, upstream)| upstream), request)).await;
            span.set_status(
                result.as_ref().map_or_else(|problem| problem.status.try_into().ok(), |it| Some(it.status())),
            );
            result
        }
    };
    let mut response = result.unwrap_or_else(|problem| response::problem(&problem));
    format.into_iter().for_each(|format| format.apply(&mut response));
    if let Some((name, _)) = upstream {
        metrics::histogram!("ringfence_gateway_request_seconds", "upstream" => name.clone(), "status" => response.status().as_str().to_owned()).record(started.elapsed());
    }
    response
}

/// Checks the quorum and the gateway's token.
async fn ready(shared: &Shared) -> Result<Response, Problem> {
    use ringfence_client::Call;
    shared
        .client
        .send(Call::get("/readyz").within(READY_TIMEOUT))
        .await
        .map_err(|error| rejection(&error))?;
    // The role is checked before the body, so a 400 proves that the token is accepted.
    if let Err(error) =
        shared.client.send(Call::read_only_post("/v1/gateway/read", &()).within(READY_TIMEOUT)).await
        && error.problem().is_none_or(|problem| problem.status != 400)
    {
        return Err(rejection(&error));
    }
    Ok("ok\n".into_response())
}

async fn proxy(
    shared: &Shared,
    active: &Active,
    upstream: Option<&Upstream>,
    request: Request<Incoming>,
) -> Result<Response, Problem> {
    let ((head, body), config) = (request.into_parts(), &active.config);
    let credential = credential(&head.headers, upstream).ok_or_else(|| {
        Problem::new(
            ErrorCode::Unauthenticated,
            "send a run credential as the API token, such as `Authorization: Bearer CREDENTIAL`",
        )
    })?;
    let cluster = Cluster { client: &shared.client, credential: &credential };
    if head.uri.path() == "/_ringfence/routes" {
        return read::list_routes(&cluster, config).await;
    }
    let call = Call::parse(config, &head, read_body(body, config.limits.request_bytes).await?)?;
    if credential.starts_with("eyJ") && call.contains(&credential) {
        return Err(Problem::invalid_field(
            "credential",
            "the run credential would be forwarded to the upstream; send it only as the API token",
        ));
    }
    let host = header(&head.headers, "host")?.unwrap_or(&config.listen);
    let base = config
        .public_url
        .clone()
        .unwrap_or_else(|| format!("{}://{host}", if active.tls.is_some() { "https" } else { "http" }));
    let secrets = &active.secrets[call.name];
    let result = match &active.backends[call.name] {
        Backend::Http(http) if !call.is_operation() => {
            let anyway = header(&head.headers, "ringfence-read-anyway")?
                .is_some_and(|value| value.eq_ignore_ascii_case("true"));
            read::read(&cluster, http, secrets, config.limits, &call, anyway).await
        }
        backend @ (Backend::Http(_) | Backend::Ssh(_)) => {
            let write = Write { cluster: &cluster, backend, secrets, limits: config.limits, call: &call };
            Box::pin(write.run(&key(&head.headers, &call)?)).await
        }
    };
    let mut response = match result {
        Ok(response) => response,
        // A caller without a credential must not fill the log.
        Err(problem) if problem.status == 401 => return Err(problem),
        Err(problem) => response::problem(&problem),
    };
    shared.dropped_headers.report(&call, response.headers_mut());
    response::rewrite_links(
        response.headers_mut(),
        &call.upstream.url,
        &format!("{}/{}", base.trim_end_matches('/'), call.name),
    );
    Ok(response)
}

/// Finds the run credential wherever the upstream's client library puts its API token.
fn credential(headers: &HeaderMap, upstream: Option<&Upstream>) -> Option<String> {
    let custom = if let Some(Auth::Header { name, .. }) = upstream.and_then(|upstream| upstream.auth.as_ref())
    {
        Some(name.as_str())
    } else {
        None
    };
    let value = ["x-amz-security-token", "authorization", "x-api-key"]
        .into_iter()
        .chain(custom)
        .find_map(|name| headers.get(name))?
        .to_str()
        .ok()?;
    let (scheme, token) = value.rsplit_once(' ').unwrap_or(("", value));
    if !scheme.eq_ignore_ascii_case("basic") {
        return Some(token.to_owned());
    }
    let pair = String::from_utf8(BASE64_STANDARD.decode(token).ok()?).ok()?;
    pair.split(':').max_by_key(|part| part.len()).map(str::to_owned)
}

fn key(headers: &HeaderMap, call: &Call<'_>) -> Result<IdempotencyKey, Problem> {
    let native =
        call.route.idempotency.as_ref().map(|keys| header(headers, &keys.header)).transpose()?.flatten();
    match header(headers, "idempotency-key")?.or(native) {
        Some(key) => IdempotencyKey::from_header(key.as_bytes())
            .map_err(|error| Problem::new(ErrorCode::IdempotencyKeyInvalid, error.to_string())),
        None if call.route.key_optional => Ok(ringfence_client::fresh_key()),
        None => Err(Problem::new(
            ErrorCode::IdempotencyKeyMissing,
            "this call requires an Idempotency-Key header; use one random key per action, and reuse it on every retry",
        )),
    }
}

async fn read_body(body: Incoming, limit: usize) -> Result<Bytes, Problem> {
    let too_large = || {
        Problem::new(
            ErrorCode::BodyTooLarge,
            format!("the body exceeds {limit} bytes (`limits.request_bytes`)"),
        )
    };
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    match timeout(CLIENT_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) if body.trailers().is_some_and(|trailers| !trailers.is_empty()) => {
            Err(Problem::invalid_field(
                "trailer",
                "the gateway does not forward a trailer; remove it, or send it as a header",
            ))
        }
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
        Ok(Err(_)) | Err(_) => Err(Problem::invalid_field(
            "body",
            "the body did not arrive completely within 30 s; send the request again",
        )),
    }
}
