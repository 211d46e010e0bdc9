//! Dispatch of one request.
use super::{
    Active, Shared,
    ingress::{credential, key, read_body},
};
use crate::{
    cluster::{Cluster, rejection},
    config::Upstream,
    read,
    request::Call,
    response,
    syntax::headers::single as header,
    upstream::Context,
    write::Write,
};
use axum::response::{IntoResponse, Response};
use http::Request;
use hyper::body::Incoming;
use ringfence_protocol::{ErrorCode, Problem};
use ringfence_trace::Span;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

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
    let context = Context {
        cluster: &cluster,
        secrets: &active.secrets[call.name],
        limits: config.limits,
        call: &call,
    };
    let backend = &active.backends[call.name];
    let result = match backend.as_http().filter(|_| !call.is_operation()) {
        Some(http) => {
            let anyway = header(&head.headers, "ringfence-read-anyway")?
                .is_some_and(|value| value.eq_ignore_ascii_case("true"));
            read::read(context, http, anyway).await
        }
        None => Box::pin(Write { context, backend }.run(&key(&head.headers, &call)?)).await,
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
