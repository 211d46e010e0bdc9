//! Dispatch of one request.
use super::{
    Active, Shared,
    ingress::{client_key, credential, key},
    upload::{discard, forwards_credential, read_body},
};
use crate::{
    cluster::{Cluster, rejection},
    config::MEMORY_REQUEST_BYTES,
    read,
    request::{Address, Call, Via, body::Upload, path::no_route},
    response,
    syntax::headers::single as header,
    upstream::Context,
    write::{Session, Write},
};
use axum::response::{IntoResponse, Response};
use http::{Request, request::Parts};
use hyper::body::Incoming;
use ringfence_protocol::{ErrorCode, Problem};
use ringfence_trace::Span;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// One request, and the configuration that was active when it arrived.
struct Exchange<'a> {
    shared: &'a Shared,
    active: &'a Active,
    head: Parts,
    /// Cancelled when the client disconnects or the gateway stops.
    abandoned: CancellationToken,
}

/// `listener` is the name of an upstream if the request came to its own listener.
pub(super) async fn handle(
    shared: Arc<Shared>,
    listener: Option<Arc<str>>,
    request: Request<Incoming>,
    abandoned: CancellationToken,
) -> Response {
    let (active, started) = (Arc::clone(&shared.active.borrow()), Instant::now());
    let (head, body) = request.into_parts();
    let address = Address::of(&active.config, listener.as_deref(), &head.uri, &head.headers);
    let format = response::ClientFormat::of(&head.headers);
    let result = match (address, head.uri.path()) {
        (None, "/healthz") => Ok("ok\n".into_response()),
        (None, "/metrics") => Ok(shared.metrics.render().into_response()),
        (None, "/readyz") => ready(&shared).await,
        _ => {
            let name = address.map_or("", |address| address.name);
            let span = Span::server(&head.headers, || format!("{} /{name}", head.method));
            let exchange = Exchange { shared: &shared, active: &active, head, abandoned };
            let result = span.scope(exchange.proxy(address, body)).await;
            span.set_status(
                result.as_ref().map_or_else(|problem| problem.status.try_into().ok(), |it| Some(it.status())),
            );
            result
        }
    };
    let mut response = result.unwrap_or_else(|problem| response::problem(&problem));
    let is_transparent = address.is_some_and(|address| address.upstream.is_transparent());
    if is_transparent {
        response::advise_on_retry(&mut response);
    }
    // Programs that use explicit mode may parse the problem document, whatever their `User-Agent`.
    let format = format.filter(|format| is_transparent || !matches!(format, response::ClientFormat::Git));
    format.into_iter().for_each(|format| format.apply(&mut response));
    if let Some(Address { name, .. }) = address {
        metrics::histogram!("ringfence_gateway_request_seconds", "upstream" => name.to_owned(), "status" => response.status().as_str().to_owned()).record(started.elapsed());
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

impl Exchange<'_> {
    async fn proxy(&self, address: Option<Address<'_>>, mut body: Incoming) -> Result<Response, Problem> {
        let Self { shared, active, head, .. } = self;
        let credential =
            credential(&head.headers, address.map(|address| address.upstream)).ok_or_else(|| {
                Problem::new(
                    ErrorCode::Unauthenticated,
                    "send a run credential as the API token, such as `Authorization: Bearer CREDENTIAL`",
                )
            })?;
        let cluster = Cluster { client: &shared.client, credential: &credential };
        if head.uri.path() == "/_ringfence/routes" {
            return read::list_routes(&cluster, &active.config).await;
        }
        let upload = self.receive(address, &cluster, &mut body).await;
        if upload.is_err() && address.is_some_and(|address| address.upstream.is_transparent()) {
            discard(head, body).await;
        }
        let (upload, address) = (upload?, address.ok_or_else(no_route)?);
        let call = Call::at(address, head, upload)?;
        if credential.starts_with("eyJ") && call.contains(&credential) {
            return Err(forwards_credential());
        }
        let base = self.base_url(address)?;
        let mut response = match self.forward(&call, &cluster).await {
            Ok(response) => response,
            // A caller without a credential must not fill the log.
            Err(problem) if problem.status == 401 => return Err(problem),
            Err(problem) => response::problem(&problem),
        };
        shared.dropped_headers.report(&call, response.headers_mut());
        response::rewrite_links(response.headers_mut(), &call.upstream.url, &base);
        Ok(response)
    }

    async fn receive(
        &self,
        address: Option<Address<'_>>,
        cluster: &Cluster<'_>,
        body: &mut Incoming,
    ) -> Result<Upload, Problem> {
        let (limits, spool) = (self.active.config.limits, &self.active.spool);
        let Some(address) = address.filter(|address| address.upstream.is_faithful()) else {
            let max_bytes = limits.request_bytes(false);
            return read_body(&self.head, body, spool.writer(usize::MAX, max_bytes), None).await;
        };
        // A large body must not arrive only to be rejected.
        let route = Call::check_head(address, &self.head);
        if !route.as_ref().is_ok_and(|route| route.is_read() && hyper::body::Body::is_end_stream(body)) {
            self.shared.credentials.check(cluster).await?;
        }
        let route = route
            .inspect_err(|problem| self.shared.dropped_headers.report_rejection(address.name, problem))?;
        let memory_bytes =
            if route.reads_fields() { crate::config::MAX_PARSED_BYTES } else { MEMORY_REQUEST_BYTES };
        let writer = spool.writer(memory_bytes, limits.request_bytes(true));
        read_body(&self.head, body, writer, Some(cluster.credential)).await
    }

    /// Returns the URL at which the client reaches the upstream's `url`.
    fn base_url(&self, address: Address<'_>) -> Result<String, Problem> {
        let config = &self.active.config;
        let host = header(&self.head.headers, "host")?.unwrap_or(&config.listen);
        let public = match address.via {
            Via::Prefix => config.public_url.as_deref(),
            Via::Listener => address.upstream.public_url.as_deref(),
            Via::Host => None,
        };
        let own = || format!("{}://{host}", if self.active.tls.is_some() { "https" } else { "http" });
        Ok(public.map_or_else(own, |url| url.trim_end_matches('/').to_owned()) + &address.prefix())
    }

    async fn forward(&self, call: &Call<'_>, cluster: &Cluster<'_>) -> Result<Response, Problem> {
        let Self { shared, active, head, abandoned } = self;
        let (secrets, backend) = (&active.secrets[call.name], &active.backends[call.name]);
        let context = Context { cluster, secrets, limits: active.config.limits, spool: &active.spool, call };
        if let Some(http) = backend.as_http().filter(|_| !call.is_operation()) {
            let anyway = header(&head.headers, "ringfence-read-anyway")?
                .is_some_and(|value| value.eq_ignore_ascii_case("true"));
            return read::read(context, http, anyway).await;
        }
        if !call.upstream.is_transparent() {
            return Box::pin(Write { context, backend, session: None }.run(&key(&head.headers, call)?)).await;
        }
        shared.credentials.check(cluster).await?;
        let key = client_key(&head.headers, call)?;
        let session = Session::new(call, key.as_deref(), abandoned.clone(), Arc::clone(&shared.deliveries))?;
        Box::pin(Write { context, backend, session: Some(&session) }.run_transparent(&session)).await
    }
}
