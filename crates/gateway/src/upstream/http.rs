//! HTTP upstreams. Redirects are never followed.
//!
//! Reads share a connection pool. Each write gets a new connection, because a pooled one that the upstream has just
//! closed would leave the outcome unknown.
use super::{
    Attempt, Sent,
    auth::{Credential, TokenCache},
    reach,
};
use crate::{
    config::{Statuses, Upstream, VersionSource},
    mask::Secrets,
    request::{
        Call,
        body::{insert, scalar},
        path::encode,
        template::expand,
    },
    response::{Buffered, sanitize, set},
    write::Write,
};
use axum::BoxError;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioTimer},
};
use ringfence_connect::Connector;
use ringfence_protocol::{
    APPROVAL_HEADER, ErrorCode, GRANT_HEADER, OperationId, PREVIEW_HEADER, Problem,
    gateway::{AttemptOutcome, GatewayStatement},
};
use serde_json::Value;
use std::time::Duration;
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

pub(crate) fn is_encoded(headers: &HeaderMap) -> bool {
    headers.get_all("content-encoding").iter().any(|encoding| encoding != "identity")
}

/// Returns the body to send, with the operation ID added if a lookup needs it.
pub(super) fn body_of(call: &Call<'_>, operation: OperationId) -> Result<Bytes, Problem> {
    let Some(pointer) = call.route.lookup.as_ref().and_then(|lookup| lookup.insert_at.as_ref()) else {
        return Ok(call.body.bytes.clone());
    };
    let mut fields = call.body.fields.clone();
    let is_free = call.body.is_json && fields.pointer(pointer).is_none();
    insert(&mut fields, pointer, operation.to_string().into()).filter(|()| is_free).ok_or_else(|| {
        Problem::invalid_field(
            pointer,
            format!("send a JSON object without {pointer}, which the gateway sets, and with long decimals as strings"),
        )
    })?;
    Ok(fields.to_string().into())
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
    Ok(request.map(Full::new))
}

async fn buffer(write: &Write<'_>, response: Response<Incoming>, deadline: Instant) -> Buffered {
    let ((head, body), mask) = (response.into_parts(), write.secrets.mask());
    let body = timeout_at(deadline, Limited::new(body, write.limits.response_bytes).collect())
        .await
        .ok()
        .and_then(Result::ok)
        .filter(|_| !is_encoded(&head.headers));
    let mut headers = sanitize(&head.headers, &mask);
    if write.call.route.version_source() == VersionSource::Gateway {
        headers.remove("etag");
    }
    Buffered { status: head.status, headers, body: body.map(|body| mask.apply(&body.to_bytes())) }
}

fn json_of(response: &Buffered) -> Value {
    response.body.as_ref().and_then(|body| serde_json::from_slice(body).ok()).unwrap_or_default()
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
            buffer(write, response, Instant::now() + Duration::from_millis(call.route.timeout_ms())).await;
        let found = json_of(&response);
        let is_proof = lookup.expect.iter().all(|(pointer, expected)| {
            expand(expected, value)
                .is_ok_and(|expected| found.pointer(pointer).and_then(scalar) == Some(expected))
        });
        (response.status == StatusCode::OK && is_proof).then_some(response)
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
        let mut may_have_written = false;
        let Ok(Ok(request)) =
            timeout_at(attempt.deadline, self.request(write, attempt, &mut may_have_written)).await
        else {
            return if may_have_written { Sent::NO_RESPONSE } else { Sent::NOTHING };
        };
        let tokens = [GRANT_HEADER, APPROVAL_HEADER].map(|name| request.headers().get(name).cloned());
        let response = match timeout_at(attempt.deadline, self.sender.try_send_request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(mut error)) => {
                return if error.take_message().is_some() && !may_have_written {
                    Sent::NOTHING
                } else {
                    Sent::NO_RESPONSE
                };
            }
            Err(_) => return Sent::NO_RESPONSE,
        };
        let mut response = buffer(write, response, attempt.deadline).await;
        tokens.iter().flatten().for_each(|token| response.hide(token.as_bytes()));
        if response.status == StatusCode::UNAUTHORIZED {
            self.http.tokens.clear().await;
        }
        let mut outcome = classify(&write.call.route.status, response.status.as_u16());
        if write.call.upstream.guarded && outcome == AttemptOutcome::Failed {
            match json_of(&response)["error"].as_str().and_then(|code| code.parse().ok()) {
                Some(
                    ErrorCode::OutcomeUnknown | ErrorCode::OperationInProgress | ErrorCode::AnswerTooLarge,
                ) => outcome = AttemptOutcome::Unknown,
                Some(ErrorCode::GrantExpired | ErrorCode::StaleFence) => outcome = AttemptOutcome::NoEffect,
                _ => {}
            }
        }
        if may_have_written && outcome != AttemptOutcome::Succeeded {
            outcome = AttemptOutcome::Unknown;
        }
        Sent { outcome, response: Some(response) }
    }

    async fn request(
        &self,
        write: &Write<'_>,
        attempt: &Attempt,
        may_have_written: &mut bool,
    ) -> Result<Request<Full<Bytes>>, BoxError> {
        let (call, mut headers) = (write.call, write.call.headers.clone());
        let build = |headers| {
            build(call, call.method.clone(), &call.target, headers, self.body.clone(), &self.credential)
        };
        set(&mut headers, "ringfence-operation", &attempt.operation);
        set(&mut headers, "ringfence-fence", &attempt.fence);
        if let Some(keys) = &call.route.idempotency {
            headers.insert(keys.header.parse::<HeaderName>()?, attempt.operation.to_string().parse()?);
        }
        if call.upstream.guarded {
            set(&mut headers, GRANT_HEADER, attempt.grant.as_ref().ok_or("the lease has ended")?);
        }
        if call.upstream.guarded && attempt.is_approved {
            // The statement must name the command as the guard derives it. Without previews, that is the body.
            let mut preview = headers.clone();
            set(&mut preview, PREVIEW_HEADER, "true");
            let preview = build(preview)?;
            // A service that ignores the header performs the write.
            *may_have_written = true;
            let preview = self
                .http
                .pool
                .request(preview)
                .await
                .inspect_err(|error| *may_have_written = !error.is_connect())?;
            let is_rejected = preview.status().is_client_error();
            let preview = json_of(&buffer(write, preview, attempt.deadline).await);
            *may_have_written = !is_rejected && preview.get("command").is_none();
            let request = GatewayStatement {
                operation: attempt.operation,
                command: preview.get("command").unwrap_or(&call.body.fields).into(),
            };
            let statement =
                write.cluster.call("statement", &request).await?.token.ok_or("the approval was withdrawn")?;
            set(&mut headers, APPROVAL_HEADER, &statement);
        }
        let mut request = build(headers)?;
        *request.uri_mut() = request.uri().path_and_query().cloned().map(Into::into).unwrap_or_default();
        Ok(request)
    }
}

fn classify(declared: &Statuses, status: u16) -> AttemptOutcome {
    use AttemptOutcome::{Failed, NoEffect, Succeeded, Unknown};
    let lists = [
        (&declared.succeeded, Succeeded),
        (&declared.failed, Failed),
        (&declared.no_effect, NoEffect),
        (&declared.unknown, Unknown),
    ];
    // A proxy in front of the upstream can send 408 or 499 after it has forwarded the request.
    let default = match status {
        202 | 408 | 499 => Unknown,
        401 | 425 | 429 => NoEffect,
        200..300 => Succeeded,
        400..500 => Failed,
        _ => Unknown,
    };
    lists.into_iter().find(|(codes, _)| codes.contains(&status)).map_or(default, |(_, outcome)| outcome)
}
