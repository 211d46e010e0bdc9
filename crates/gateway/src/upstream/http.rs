//! HTTP upstreams. Redirects are never followed.
//!
//! Reads share a connection pool. Each write gets a new connection, because a pooled one that the upstream has just
//! closed would leave the outcome unknown.
use super::{
    Attempt, Sent,
    auth::{Credential, TokenCache},
    outcome::{Preview, classify, classify_preview},
    reach,
};
use crate::{
    config::{Upstream, VersionSource},
    mask::{Mask, Secrets},
    request::{Call, body::Format, json, path::encode, template::expand},
    response::{Buffered, MASKED_HEADER, is_encoded, sanitize, set},
    write::Write,
};
use axum::BoxError;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioTimer},
};
use ringfence_connect::Connector;
use ringfence_protocol::{
    APPROVAL_HEADER, GRANT_HEADER, OperationId, PREVIEW_HEADER, Problem,
    gateway::{AttemptOutcome, GatewayStatement},
    json::is_strict_json,
};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};
use tower::ServiceExt;

pub(super) type Pool = Client<Connector, Full<Bytes>>;

pub(crate) struct Http {
    connector: Connector,
    pool: Pool,
    tokens: TokenCache,
}

/// Returns the body to send, with the operation ID added if a lookup needs it.
pub(crate) fn body_of(call: &Call<'_>, operation: OperationId) -> Result<Bytes, Problem> {
    let Some(pointer) = call.route.lookup.as_ref().and_then(|lookup| lookup.insert_at.as_ref()) else {
        return Ok(call.body.bytes.clone());
    };
    let text = call.body.text().filter(|_| call.body.format == Format::Json);
    text.and_then(|text| json::insert(text, pointer, &operation.to_string())).map(Bytes::from).ok_or_else(
        || {
            Problem::invalid_field(
                pointer,
                format!("send a JSON object without {pointer}, which the gateway sets"),
            )
        },
    )
}

fn build(
    call: &Call<'_>,
    method: Method,
    target: &str,
    mut headers: HeaderMap,
    body: Bytes,
    credential: &Credential,
) -> Result<Request<Full<Bytes>>, BoxError> {
    let mut request =
        Request::builder().method(method).uri(format!("{}{target}", call.upstream.url)).body(body)?;
    set(&mut headers, "host", request.uri().authority().ok_or("the URL has no host")?);
    set(&mut headers, "accept-encoding", "identity");
    if !headers.contains_key("user-agent") {
        set(&mut headers, "user-agent", "ringfence-gateway");
    }
    if !request.method().is_safe() {
        set(&mut headers, "content-length", &request.body().len());
    }
    ringfence_trace::inject(&mut headers);
    *request.headers_mut() = headers;
    credential.apply(&mut request)?;
    // After signing, because later proxies append to it.
    request.headers_mut().append("via", http::HeaderValue::from_static("1.1 ringfence"));
    Ok(request.map(Full::new))
}

/// Reads a response to its end, even if the body is discarded: until then, the upstream may still be working.
async fn receive(write: &Write<'_>, response: Response<Incoming>, deadline: Instant) -> Buffered {
    let (head, mut incoming) = response.into_parts();
    let mut body = (!is_encoded(&head.headers)).then(Vec::new);
    let read_all = async {
        while let Some(frame) = incoming.frame().await {
            let chunk = frame.ok()?.into_data().unwrap_or_default();
            body.take_if(|body| body.len() + chunk.len() > write.limits.response_bytes);
            body.iter_mut().for_each(|body| body.extend_from_slice(&chunk));
        }
        Some(())
    };
    let is_complete = timeout_at(deadline, read_all).await.is_ok_and(|end| end.is_some());
    Buffered { is_complete, ..Buffered::new(head.status, head.headers, body.filter(|_| is_complete)) }
}

/// Makes a response fit to be stored and returned.
fn masked(call: &Call<'_>, mask: &Arc<Mask>, mut response: Buffered) -> Buffered {
    response.headers = sanitize(&response.headers, mask);
    if call.route.version_source() == VersionSource::Gateway {
        response.headers.remove("etag");
    }
    if let Some(body) = response.body.as_deref().and_then(|body| mask.apply(body)) {
        response.body = Some(body);
        set(&mut response.headers, MASKED_HEADER, &true);
    }
    response
}

impl Http {
    pub(super) fn new(upstream: &Upstream) -> Result<Self, String> {
        let ca = upstream.ca_file.as_deref().map(ringfence_input::file::read_pem).transpose();
        let connector = ca
            .and_then(|ca| ringfence_connect::connector(ca.as_deref()))
            .map_err(|error| format!("`ca_file`: {error}"))?;
        Ok(Self {
            pool: Client::builder(TokioExecutor::new())
                .pool_timer(TokioTimer::new())
                .build(connector.clone()),
            connector,
            tokens: TokenCache::default(),
        })
    }

    async fn credential(&self, call: &Call<'_>, secrets: &Secrets) -> Result<Credential, BoxError> {
        Credential::obtain(call.upstream.auth.as_ref(), secrets, &self.tokens, &self.pool).await
    }

    /// Sends a read and returns once the response headers have arrived.
    pub(crate) async fn fetch(
        &self,
        call: &Call<'_>,
        method: Method,
        target: &str,
        headers: HeaderMap,
        secrets: &Secrets,
    ) -> Result<Response<Incoming>, Problem> {
        let span = ringfence_trace::Span::client(|| format!("upstream {}", call.name));
        let exchange = reach(call.name, secrets, Duration::from_millis(call.route.timeout_ms()), async {
            let credential = self.credential(call, secrets).await?;
            let request = build(call, method, target, headers, Bytes::new(), &credential)?;
            // The pooled connection may have been closed, and a read is safe to repeat.
            let response = match self.pool.request(request.clone()).await {
                Err(error) if !error.is_connect() => self.pool.request(request).await?,
                first => first?,
            };
            if response.status() == StatusCode::UNAUTHORIZED {
                self.tokens.clear().await;
            }
            Ok(response)
        });
        let result = span.scope(exchange).await;
        span.set_status(result.as_ref().ok().map(Response::status));
        result
    }

    pub(super) async fn prepare(&self, write: &Write<'_>, body: Bytes) -> Result<Prepared<'_>, BoxError> {
        let credential = self.credential(write.call, write.secrets).await?;
        let url: http::Uri = write.call.upstream.url.parse()?;
        let stream = self.connector.clone().oneshot(url).await?;
        let (sender, connection) = http1::handshake(stream).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        Ok(Prepared { http: self, credential, body, sender, _driver: driver })
    }

    /// Returns the lookup's response if it proves that this operation succeeded. Absence proves nothing.
    pub(crate) async fn lookup(&self, write: &Write<'_>, operation: OperationId) -> Option<Buffered> {
        let (call, lookup) = (write.call, write.call.route.lookup.as_ref()?);
        let value =
            |name: &str| if name == "operation" { Ok(operation.to_string()) } else { call.value(name) };
        let target = expand(&lookup.path, |name| value(name).map(|value| encode(&value)))
            .ok()
            .filter(|target| !target.contains("/.."))?;
        let response = self.fetch(call, Method::GET, &target, HeaderMap::new(), write.secrets).await.ok()?;
        let response =
            receive(write, response, Instant::now() + Duration::from_millis(call.route.timeout_ms())).await;
        let found = response.body.as_deref().filter(|body| is_strict_json(body))?;
        let found = str::from_utf8(found).ok()?;
        let is_proof = lookup.expect.iter().all(|(pointer, expected)| {
            let actual = json::find(found, pointer);
            // A literal such as `10.0` in the configuration matches the number that is written in the same way.
            expand(expected, value).is_ok_and(|expected| {
                actual.is_some_and(|actual| {
                    json::scalar(actual).is_some_and(|scalar| scalar == expected || actual == expected)
                })
            })
        });
        (response.status == StatusCode::OK && is_proof).then(|| masked(call, &write.secrets.mask(), response))
    }
}

/// An open connection and a credential for one write.
pub(crate) struct Prepared<'a> {
    http: &'a Http,
    credential: Credential,
    body: Bytes,
    sender: http1::SendRequest<Full<Bytes>>,
    _driver: JoinSet<hyper::Result<()>>,
}

impl Prepared<'_> {
    pub(super) async fn send(mut self, write: &Write<'_>, attempt: &Attempt) -> Sent {
        let call = write.call;
        let Ok(mut headers) = write_headers(call, attempt) else { return Sent::NOTHING };
        let mut statement = None;
        if call.upstream.guarded && attempt.is_approved {
            match self.statement(write, attempt, headers.clone()).await {
                Ok(token) => set(&mut headers, APPROVAL_HEADER, statement.insert(token)),
                Err(sent) => return sent,
            }
        }
        let Ok(mut request) = self.build(call, headers) else { return Sent::NOTHING };
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Into::into).unwrap_or_default();
        let response = match timeout_at(attempt.deadline, self.sender.try_send_request(request)).await {
            Ok(Ok(response)) => receive(write, response, attempt.deadline).await,
            Ok(Err(mut error)) => {
                return if error.take_message().is_some() { Sent::NOTHING } else { Sent::NO_RESPONSE };
            }
            Err(_) => return Sent::NO_RESPONSE,
        };
        if response.status == StatusCode::UNAUTHORIZED {
            self.http.tokens.clear().await;
        }
        let outcome = classify(&call.route.status, call.upstream.guarded, &response);
        sent(write, attempt, statement.as_deref(), outcome, response)
    }

    fn build(&self, call: &Call<'_>, headers: HeaderMap) -> Result<Request<Full<Bytes>>, BoxError> {
        build(call, call.method.clone(), &call.target, headers, self.body.clone(), &self.credential)
    }

    /// Obtains the approval statement, which must name the command as the guard derives it.
    ///
    /// An error is the result of the attempt. The write must not follow, because the preview may have executed it.
    async fn statement(
        &self,
        write: &Write<'_>,
        attempt: &Attempt,
        mut headers: HeaderMap,
    ) -> Result<String, Sent> {
        let call = write.call;
        set(&mut headers, PREVIEW_HEADER, "true");
        let request = self.build(call, headers).map_err(|_| Sent::NOTHING)?;
        let response = match timeout_at(attempt.deadline, self.http.pool.request(request)).await {
            Ok(Ok(response)) => receive(write, response, attempt.deadline).await,
            Ok(Err(error)) if error.is_connect() => return Err(Sent::NOTHING),
            Ok(Err(_)) | Err(_) => return Err(Sent::NO_RESPONSE),
        };
        let command = match classify_preview(&call.route.status, &response) {
            Preview::Command(command) => command,
            Preview::Rejected => call.body.fields.clone(),
            Preview::Lost => return Err(sent(write, attempt, None, AttemptOutcome::Unknown, response)),
            Preview::Executed(outcome) => {
                tracing::warn!(
                    upstream = call.name,
                    route = call.route.path,
                    "the route ignored `Ringfence-Preview`; add the guard to it, or remove `guarded`"
                );
                let forbids_resend = outcome == AttemptOutcome::Unknown;
                return Err(sent(write, attempt, None, outcome, Buffered { forbids_resend, ..response }));
            }
        };
        let request = GatewayStatement { operation: attempt.operation, command: (&command).into() };
        let status = timeout_at(attempt.deadline, write.cluster.call("statement", &request)).await;
        status.ok().and_then(Result::ok).and_then(|status| status.token).ok_or(Sent::NOTHING)
    }
}

fn write_headers(call: &Call<'_>, attempt: &Attempt) -> Result<HeaderMap, BoxError> {
    let mut headers = call.headers.clone();
    set(&mut headers, "ringfence-operation", &attempt.operation);
    set(&mut headers, "ringfence-fence", &attempt.fence);
    if let Some(keys) = &call.route.idempotency {
        headers.insert(keys.header.parse::<HeaderName>()?, attempt.operation.to_string().parse()?);
    }
    if call.upstream.guarded {
        set(&mut headers, GRANT_HEADER, attempt.grant.as_ref().ok_or("the lease has ended")?);
    }
    Ok(headers)
}

/// Masks the upstream's secrets, and the tokens that only this request carried.
fn sent(
    write: &Write<'_>,
    attempt: &Attempt,
    statement: Option<&str>,
    outcome: AttemptOutcome,
    response: Buffered,
) -> Sent {
    let tokens: Vec<_> = attempt.grant.as_deref().into_iter().chain(statement).collect();
    Sent { outcome, response: Some(masked(write.call, &write.secrets.mask_with(&tokens), response)) }
}
