//! Dispatch of one request.
use super::{
    Active, Shared,
    ingress::{Proxied, credential, upstream_key},
    mcp,
    upload::{discard, forwards_credential, read_body},
    writes::Writer,
};
use crate::{
    check::Reader,
    cluster::{Cluster, KnownRun, rejection},
    config::{MAX_PARSED_BYTES, MEMORY_REQUEST_BYTES},
    preset::{Preset, error_format},
    protocol::Protocol,
    read,
    request::{Address, Call, Via, body::Upload, path::no_route},
    response::{self, ClientFormat},
    syntax::{exec::UPSTREAMS_PATH, headers::single as header, mcp::DIRECTORY_PATH},
    tools,
    upstream::Context,
};
use axum::response::{IntoResponse, Response};
use http::{Method, Request, request::Parts};
use hyper::body::Incoming;
use ringfence_protocol::{
    CALL_HEADER, ErrorCode, Problem,
    gateway::{Invocation, UNDO_PATH},
};
use ringfence_trace::Span;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// One request, and the configuration that was active when it arrived.
struct Exchange<'a> {
    shared: &'a Arc<Shared>,
    active: &'a Arc<Active>,
    head: Parts,
    proxied: Option<Proxied>,
    /// By the method, until the route is known.
    is_read: bool,
    /// The format of the gateway's errors.
    format: &'a mut Option<ClientFormat>,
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
    let (mut head, body) = request.into_parts();
    let proxied = Proxied::take(&mut head.headers);
    let challenge = head.headers.remove("ringfence-challenge");
    if listener.is_none() {
        Address::use_path_style(&active.config, &mut head);
    }
    let address = Address::of(&active.config, listener.as_deref(), &head.uri, &head.headers);
    // The configuration may have changed since the proxy read it.
    let address = address.filter(|address| proxied.is_none() || address.via != Via::Prefix);
    let is_transparent = address.is_some_and(|address| address.upstream.is_transparent());
    // The proxy has replaced the signature by which the client of an object store is recognized.
    let store = proxied.and(address).and_then(|address| address.upstream.object_store());
    let preset = store.or_else(|| address?.upstream.preset);
    let mut format = error_format(preset.map(Preset::name), &head);
    let is_foreign = proxied.and(address).is_some_and(|address| is_foreign(address, &head));
    let result = match (address, head.uri.path()) {
        (None, "/healthz") => Ok("ok\n".into_response()),
        (None, "/metrics") => Ok(shared.metrics.render().into_response()),
        (None, "/readyz") => ready(&shared).await,
        _ => {
            let name = address.map_or("", |address| address.name);
            let span = Span::server(&head.headers, || format!("{} /{name}", head.method));
            let format = &mut format;
            let mut exchange = Exchange {
                shared: &shared,
                active: &active,
                is_read: head.method.is_safe(),
                head,
                proxied,
                format,
                abandoned,
            };
            let result = span.scope(exchange.proxy(address, body)).await;
            exchange.record(address, &result);
            span.set_status(
                result.as_ref().map_or_else(|problem| problem.status.try_into().ok(), |it| Some(it.status())),
            );
            result
        }
    };
    let mut response = result.unwrap_or_else(|problem| response::problem(&problem));
    if is_transparent {
        response::advise_on_retry(&mut response);
    }
    if proxied.is_some() {
        response::inform_proxy(&mut response, is_foreign, shared.draining.is_cancelled());
    }
    let format = format.filter(|format| is_transparent || !format.needs_transparent_mode);
    format.into_iter().for_each(|format| format.apply(&mut response));
    if let Some(proof) = challenge.and_then(|challenge| shared.client.gateway_proof(challenge.as_bytes())) {
        crate::syntax::headers::set(response.headers_mut(), "ringfence-proof", &proof);
    }
    if let Some(Address { name, .. }) = address {
        metrics::histogram!("ringfence_gateway_request_seconds", "upstream" => name.to_owned(), "status" => response.status().as_str().to_owned()).record(started.elapsed());
    }
    response
}

/// Whether a request only shares its host with an upstream, as the download of a release does with a git server.
fn is_foreign(address: Address<'_>, head: &Parts) -> bool {
    address.strip(head.uri.path()).is_none()
        || (address.upstream.shares_host()
            && Call::check_head(address, head).is_err_and(|problem| problem.error == ErrorCode::NotFound))
}

/// Removes a guard's read positions from the headers that identify a request.
fn take_read_positions(headers: &mut http::HeaderMap) -> Option<String> {
    let lines = headers.get_all(ringfence_protocol::READ_POSITION_HEADER).iter();
    let positions = lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect::<Vec<_>>().join(",");
    headers.remove(ringfence_protocol::READ_POSITION_HEADER);
    (!positions.is_empty()).then_some(positions)
}

/// Removes `Ringfence-Call`, which no upstream gets.
fn take_invocation(headers: &mut http::HeaderMap) -> Result<Option<Invocation>, Problem> {
    let parse = |value| {
        Invocation::parse(value).ok_or_else(|| {
            let detail = "`Ringfence-Call` is malformed; send 32 lowercase hexadecimal digits, optionally followed by \
                          `; drafts=unused`";
            Problem::invalid_field(CALL_HEADER, detail)
        })
    };
    let invocation = header(headers, CALL_HEADER)?.map(parse).transpose();
    headers.remove(CALL_HEADER);
    invocation
}

/// Checks the quorum, the gateway's token and the MCP programs.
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
    let failed: Vec<_> = shared
        .failed_programs
        .borrow()
        .iter()
        .map(|name| format!("the MCP server of `{name}` cannot start; see the gateway's log"))
        .collect();
    // One server must not take the other upstreams out of a load balancer.
    if !failed.is_empty() && failed.len() >= shared.active.borrow().backends.len() {
        return Err(response::unavailable(failed.join("; ")));
    }
    Ok(failed.iter().fold("ok\n".to_owned(), |text, line| text + line + "\n").into_response())
}

impl Exchange<'_> {
    /// Records the result for the metrics and the console.
    fn record(&self, address: Option<Address<'_>>, result: &Result<Response, Problem>) {
        let (head, name) = (&self.head, address.map_or("", |address| address.name));
        let status =
            result.as_ref().map_or_else(|problem| problem.status, |response| response.status().as_u16());
        let problem = result.as_ref().map_or_else(Some, |response| response.extensions().get::<Problem>());
        let status = if problem.is_some_and(|problem| problem.title == response::WRONG_CREDENTIAL) {
            502
        } else {
            status
        };
        // A tool call is counted when it ends.
        if address.is_some_and(|address| address.upstream.mcp.is_none() || status >= 500) {
            super::telemetry::count_request(name, self.is_read, status, problem.map(|problem| problem.error));
        }
        if let Some(problem) = problem
            && let Some(credential) = credential(&head.headers, address.map(|address| address.upstream))
        {
            self.shared.note_rejection(
                credential,
                name,
                &format!("{} {}", head.method, head.uri.path()),
                problem,
            );
        }
    }

    fn prepare_head(&mut self, address: Option<Address<'_>>) -> Result<(), Problem> {
        if let Some(problem) = self.head.extensions.remove::<Problem>() {
            return Err(problem);
        }
        match address.map(|address| address.upstream) {
            Some(upstream) if upstream.mcp.is_some() => {
                mcp::check_origin(&self.active.config, &self.head.headers)?;
            }
            Some(upstream) if let Some(preset) = upstream.preset => {
                preset.dialect().negotiate(&mut self.head);
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    async fn proxy(&mut self, address: Option<Address<'_>>, mut body: Incoming) -> Result<Response, Problem> {
        let (shared, active) = (self.shared, self.active);
        self.prepare_head(address)?;
        let credential =
            credential(&self.head.headers, address.map(|address| address.upstream)).ok_or_else(|| {
                Problem::new(
                    ErrorCode::Unauthenticated,
                    "send a run credential as the API token, such as `Authorization: Bearer CREDENTIAL`",
                )
            })?;
        let cluster = Cluster { client: &shared.client, credential: &credential };
        match self.head.uri.path() {
            "/_ringfence/routes" => return read::list_routes(&cluster, &active.config, address).await,
            UPSTREAMS_PATH if address.is_none() => {
                shared.credentials.check(&cluster).await?;
                return Ok(read::list_upstreams(&active.config, self.head.uri.query()));
            }
            UNDO_PATH if address.is_none() && self.head.method == Method::POST => {
                shared.credentials.check(&cluster).await?;
                let upload = self.receive(None, &cluster, &mut body).await?;
                return super::undo::start(shared, active, credential.clone(), upload.start().0);
            }
            DIRECTORY_PATH if address.is_none() => {
                shared.credentials.check(&cluster).await?;
                return Ok(axum::Json(tools::directory(&cluster, &active.config).await?).into_response());
            }
            _ => {}
        }
        if let Some(address) = address.filter(|address| address.upstream.mcp.is_some()) {
            return Box::pin(self.serve_mcp(address, &cluster, body)).await;
        }
        let wants_resource = self.head.headers.remove(ringfence_protocol::WANT_RESOURCE_HEADER).is_some();
        let is_guarded = address.is_some_and(|address| address.upstream.guarded);
        let read_positions = if is_guarded { take_read_positions(&mut self.head.headers) } else { None };
        let invocation = take_invocation(&mut self.head.headers);
        let upload = match &invocation {
            Ok(_) => self.receive(address, &cluster, &mut body).await,
            Err(problem) => Err(problem.clone()),
        };
        let head = &self.head;
        if upload.is_err() && address.is_some_and(|address| address.upstream.is_transparent()) {
            discard(head, body).await;
        }
        let (upload, address) = (upload?, address.ok_or_else(no_route)?);
        self.format.iter_mut().for_each(|format| format.note_body(upload.start().0));
        let mut call = Call::at(address, head, upload)?;
        (call.read_positions, call.invocation) = (read_positions, invocation?);
        if credential.starts_with("eyJ") && call.contains(&credential) {
            return Err(forwards_credential());
        }
        let mut call = match call.upstream.preset.map(Preset::protocol) {
            Some(protocol) if protocol.needs_resolving(&call) => {
                Box::pin(self.resolve(protocol, call, &cluster)).await?
            }
            Some(_) | None => call,
        };
        call.upstream_key = upstream_key(&head.headers, &call)?;
        call.base_url = Some(self.base_url(address)?);
        self.is_read = !call.is_operation();
        if wants_resource
            && let Some(response) = response::name_resource(&call, head.headers.contains_key("if-match"))
        {
            shared.credentials.check(&cluster).await?;
            return Ok(response);
        }
        self.respond(&call, &cluster).await
    }

    async fn respond(&self, call: &Call<'_>, cluster: &Cluster<'_>) -> Result<Response, Problem> {
        let base = call.base_url.as_deref().unwrap_or_default();
        let mut response = match self.forward(call, cluster, base).instrument(call.log_span()).await {
            Ok(response) => response,
            // A caller without a credential must not fill the log.
            Err(problem) if problem.status == 401 => return Err(problem),
            Err(problem) => response::problem(&problem),
        };
        if let Some(protocol) = crate::check::model_of(call).undoable()
            && call.upstream.record_earlier_states
            && response.status().is_success()
        {
            protocol.note_part(call);
        }
        self.shared.dropped_headers.report(call, response.headers_mut());
        if let Some(http) = self.active.backends[call.name].as_http()
            && let Some(preset) = call.upstream.preset
            && response.status().is_redirection()
        {
            preset
                .protocol()
                .adapt_redirect(Reader { context: self.context(call, cluster), http }, response.headers_mut())
                .await;
        }
        response::rewrite_links(response.headers_mut(), &call.upstream.url, base);
        if let Some(preset) = call.upstream.preset {
            preset.protocol().adapt_links(call, response.headers_mut());
        }
        Ok(response)
    }

    async fn serve_mcp(
        &mut self,
        address: Address<'_>,
        cluster: &Cluster<'_>,
        mut body: Incoming,
    ) -> Result<Response, Problem> {
        let receive = async {
            let run = self.shared.credentials.check(cluster).await?;
            mcp::check_head(address, &self.head)?;
            let writer = self.active.spool.writer(usize::MAX, self.active.config.limits.call_bytes());
            Ok((run, read_body(&mut self.head, &mut body, writer, None, None).await?))
        };
        let (run, upload) = match receive.await {
            Ok(received) => received,
            Err(problem) => {
                discard(&self.head, body).await;
                return Err(problem);
            }
        };
        let (shared, active) = (Arc::clone(self.shared), Arc::clone(self.active));
        let (upstream, credential) = (address.name.to_owned(), cluster.credential.to_owned());
        let caller = mcp::Caller { shared, active, upstream, credential, run: run.id };
        caller.serve(&self.head, upload.start().0, &self.abandoned).await
    }

    async fn receive(
        &mut self,
        address: Option<Address<'_>>,
        cluster: &Cluster<'_>,
        body: &mut Incoming,
    ) -> Result<Upload, Problem> {
        let (limits, spool) = (self.active.config.limits, &self.active.spool);
        let Some(address) = address.filter(|address| address.upstream.is_faithful()) else {
            let max_bytes = limits.request_bytes(false);
            return read_body(&mut self.head, body, spool.writer(usize::MAX, max_bytes), None, None).await;
        };
        // A large body must not arrive only to be rejected.
        let route = Call::check_head(address, &self.head);
        if !route.as_ref().is_ok_and(|route| route.is_read() && hyper::body::Body::is_end_stream(body)) {
            self.shared.credentials.check(cluster).await?;
        }
        let route = route
            .inspect_err(|problem| self.shared.dropped_headers.report_rejection(address.name, problem))?;
        let preset = address.upstream.preset;
        let is_parsed = route.reads_fields()
            || (preset.is_some() && self.head.method == Method::POST)
            || address.upstream.description().parses_every_body;
        let memory_bytes = if is_parsed { MAX_PARSED_BYTES } else { MEMORY_REQUEST_BYTES };
        let writer = spool.writer(memory_bytes, limits.request_bytes(true));
        let framing =
            address.upstream.spoken_presets().next().and_then(|it| it.dialect().framing(&self.head));
        read_body(&mut self.head, body, writer, Some(cluster.credential), framing).await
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
        let scheme = if self.active.tls.is_some() { "https" } else { "http" };
        let own = || format!("{}://{host}", self.proxied.map_or(scheme, |proxied| proxied.scheme));
        Ok(public.map_or_else(own, |url| url.trim_end_matches('/').to_owned()) + &address.prefix())
    }

    fn context<'a>(&'a self, call: &'a Call<'a>, cluster: &'a Cluster<'a>) -> Context<'a> {
        let Active { config, secrets, spool, .. } = &**self.active;
        Context { cluster, secrets: &secrets[call.name], limits: config.limits, spool, call, link: None }
    }

    /// Looks up the objects of a request that does not name them itself.
    async fn resolve<'a>(
        &self,
        protocol: &dyn Protocol,
        call: Call<'a>,
        cluster: &Cluster<'_>,
    ) -> Result<Call<'a>, Problem> {
        let KnownRun { allow, .. } = self.shared.credentials.check(cluster).await?;
        let Some(http) = self.active.backends[call.name].as_http() else {
            return Ok(call);
        };
        protocol
            .resolve(Reader { context: self.context(&call, cluster), http }, &call, allow.as_deref())
            .await
    }

    async fn forward(
        &self,
        call: &Call<'_>,
        cluster: &Cluster<'_>,
        base_url: &str,
    ) -> Result<Response, Problem> {
        let Self { shared, active, head, abandoned, proxied, .. } = self;
        let (context, backend) = (self.context(call, cluster), &active.backends[call.name]);
        if let Some(http) = backend.as_http().filter(|_| !call.is_operation()) {
            if let Some(preset) = call.upstream.preset
                && let Some(response) =
                    preset.protocol().serve_read(Reader { context, http }, base_url).await?
            {
                return Ok(response);
            }
            let anyway = header(&head.headers, "ringfence-read-anyway")?
                .is_some_and(|value| value.eq_ignore_ascii_case("true"));
            return read::read(context, http, anyway).await;
        }
        Box::pin(
            Writer { shared, context, backend, headers: &head.headers, proxied: *proxied, abandoned }.run(),
        )
        .await
    }
}
