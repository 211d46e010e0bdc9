//! HTTP upstreams. Redirects are never followed.
mod idle;
mod incoming;
mod lookup;
mod outcome;
pub(super) mod outgoing;
mod pool;
mod prepared;
mod reserved;

pub(super) use idle::Purpose;
pub(crate) use incoming::masked;
pub(super) use outcome::classify;
pub(super) use prepared::Prepared;
pub(super) use reserved::Reserved;

use super::{
    Context,
    auth::{self, Credential, Scheme},
    error::{SendError, UpstreamError},
    reach,
};
use crate::{
    config::{Auth, ConfigError, Upstream},
    mask::Secrets,
    preset::Preset,
    request::Call,
    response::{Buffered, check_credential, errors::rejects_credential},
    spool::Payload,
    syntax::headers::set,
};
use axum::body::Body;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use pool::Pool;
use ringfence_connect::HttpClient;
use ringfence_protocol::{Problem, gateway::ReadAccess};
use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// How long a connection to an OAuth token endpoint is kept.
const TOKEN_IDLE_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) struct Http {
    pool: Pool,
    scheme: Option<Box<dyn Scheme>>,
    /// The kinds of request on which the upstream does not support the gateway's conditions.
    refused_pins: Mutex<BTreeSet<String>>,
    /// Whether the upstream has rejected the credential since its last success.
    is_rejected: AtomicBool,
}

impl Http {
    pub(super) fn new(upstream: &Upstream, url: &str) -> Result<Self, ConfigError> {
        let connector = upstream.connector()?;
        let token_client = HttpClient::pooled(connector.clone(), TOKEN_IDLE_TIMEOUT);
        Ok(Self {
            scheme: upstream
                .auth
                .as_ref()
                .map(|auth| auth::scheme(auth, url, &token_client))
                .transpose()?
                .flatten(),
            pool: Pool::new(connector, url),
            refused_pins: Mutex::default(),
            is_rejected: AtomicBool::new(false),
        })
    }

    async fn credential(&self, secrets: &Secrets) -> Result<Credential, UpstreamError> {
        match &self.scheme {
            Some(scheme) => scheme.credential(secrets).await,
            None => Ok(Credential::None),
        }
    }

    /// Describes what is wrong with the credential, for `ringfence doctor`.
    pub(crate) fn credential_fault(&self, is_transparent: bool) -> Option<&'static str> {
        if self.scheme.as_ref().is_some_and(|scheme| scheme.is_failing()) {
            return Some("cannot be renewed, because its program fails or hangs");
        }
        (is_transparent && self.is_rejected.load(Ordering::Relaxed)).then_some("was rejected in its last use")
    }

    /// Like [`Self::note_status`], for an API that rejects a credential with another status than 401.
    pub(crate) async fn note_response(&self, call: &Call<'_>, response: &Buffered) {
        if response.status != StatusCode::UNAUTHORIZED && rejects_credential(call, response) {
            self.note_status(StatusCode::UNAUTHORIZED).await;
        }
    }

    /// Discards a cached credential that the upstream rejected.
    pub(super) async fn note_status(&self, status: StatusCode) {
        if let Some(scheme) = self.scheme.as_ref().filter(|_| status == StatusCode::UNAUTHORIZED) {
            self.is_rejected.store(true, Ordering::Relaxed);
            scheme.invalidate().await;
        } else if status.is_success() {
            self.is_rejected.store(false, Ordering::Relaxed);
        }
    }

    /// Sends the client's read, and returns once the response headers have arrived.
    pub(crate) async fn forward(&self, context: Context<'_>) -> Result<Response<Incoming>, Problem> {
        let call = context.call;
        self.fetch(context, call.method.clone(), &call.target, call.headers.clone(), call.body.payload())
            .await
    }

    /// Sends a request of the gateway's own that has no effect, and returns its response without masking it.
    pub(crate) async fn fetch_whole(
        &self,
        context: Context<'_>,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Payload,
    ) -> Result<Buffered, Problem> {
        let response = self.fetch(context, method, target, headers, body).await?;
        let deadline = Instant::now() + Duration::from_millis(context.call.route.timeout_ms());
        let response = incoming::receive(context, response, deadline).await;
        self.note_response(context.call, &response).await;
        Ok(response)
    }

    pub(crate) fn refused_pins(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.refused_pins.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn fetch(
        &self,
        context: Context<'_>,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Payload,
    ) -> Result<Response<Incoming>, Problem> {
        let call = context.call;
        let span = ringfence_trace::Span::client(|| format!("upstream {}", call.name));
        let request = |credential: &Credential| {
            outgoing::build(call, method.clone(), target, headers.clone(), body.clone(), credential)
        };
        // Such a request prepares a write, so a resend could start another upload or take another lock.
        let is_once = call.route.access == ReadAccess::Write && !method.is_idempotent();
        let send = async {
            if !is_once {
                return self.fetch_with(context.secrets, request).await;
            }
            let request = request(&self.credential(context.secrets).await?)?;
            let response = self
                .pool
                .take_or_connect(Purpose::Write)
                .await?
                .stream(request)
                .await
                .map_err(SendError::into_cause)?;
            self.note_status(response.status()).await;
            Ok(response)
        };
        let exchange = reach(context, Duration::from_millis(call.timeout_ms()), send);
        let mut result = span.scope(exchange).await;
        span.set_status(result.as_ref().ok().map(Response::status));
        if let Ok(response) = &mut result {
            incoming::adopt_guard_version(call, response.headers_mut());
        }

        if method == Method::HEAD && result.as_ref().is_ok_and(|it| matches!(it.status().as_u16(), 400 | 403))
        {
            Box::pin(self.check_rejected_head(context, target)).await?;
        }
        result
    }

    /// Fails if a store has rejected renewable keys. It says so only in a body, which the response to a HEAD lacks.
    async fn check_rejected_head(&self, context: Context<'_>, target: &str) -> Result<(), Problem> {
        let (call, mut headers) = (context.call, HeaderMap::new());
        let is_renewable = call.upstream.auth.as_ref().is_some_and(Auth::is_renewable);
        if !is_renewable || !call.upstream.spoken_presets().any(Preset::signs_requests) {
            return Ok(());
        }

        set(&mut headers, "range", "bytes=0-0");
        let request = |credential: &Credential| {
            outgoing::build(
                call,
                Method::GET,
                target,
                headers.clone(),
                Payload::Memory(bytes::Bytes::new()),
                credential,
            )
        };
        let limit = Duration::from_millis(call.route.timeout_ms());
        let response = reach(context, limit, self.fetch_with(context.secrets, request)).await?;
        if !response.status().is_client_error() {
            return Ok(());
        }

        let response = incoming::receive(context, response, Instant::now() + limit).await;
        self.note_response(call, &response).await;
        check_credential(call, &response)
    }

    /// Sends a request that has no effect.
    pub(super) async fn fetch_with(
        &self,
        secrets: &Secrets,
        request: impl Fn(&Credential) -> Result<Request<Body>, UpstreamError>,
    ) -> Result<Response<Incoming>, UpstreamError> {
        let credential = self.credential(secrets).await?;
        // An idle connection may have been closed, and a read is safe to retry.
        let response =
            match self.pool.take_or_connect(Purpose::Read).await?.stream(request(&credential)?).await {
                Ok(response) => response,
                Err(_) => {
                    let connection = self.pool.connect(Purpose::Read).await?;
                    connection.stream(request(&credential)?).await.map_err(SendError::into_cause)?
                }
            };
        self.note_status(response.status()).await;
        Ok(response)
    }
}
