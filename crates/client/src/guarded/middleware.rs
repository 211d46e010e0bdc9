//! The two layers around the caller's own middleware.
//!
//! The outer one sees a request once, so it chooses the key and judges the outcome. The inner one sees each try, so it
//! adds the grant, which changes with every renewal.
use super::{
    convert::{describe, is_unsent, response_of, whole},
    invocation::{InvocationWrite, Tries},
    keys::{Identity, Sending, WriteKeys, digest_of},
};
use crate::{
    Error, LeaseView,
    hold::{GrantRenewals, wants_newer_grant},
    reads::{Location, Rejection, TaskReads, WriteReads},
    retry::{CALL_HEADER, Invocation, check_outside},
    verdict::{Earlier, KeyState, Verdict},
};
use async_trait::async_trait;
use bytes::Bytes;
use http::{Extensions, HeaderValue, Method, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use reqwest::{Request, Response};
use reqwest_middleware::{Middleware, Next, Result};
use ringfence_protocol::{
    GRANT_HEADER, LeaseId,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};
use std::sync::{Arc, OnceLock};

/// Asks a guard for the position of a read, which has no grant.
const READ_HEADER: &str = "ringfence-read";

/// The key of a request, which the clones of its builder share.
#[derive(Clone, Default)]
pub(super) struct WriteKey(Arc<OnceLock<IdempotencyKey>>);

/// Tags a request from [`Http::read`](super::Http::read).
#[derive(Clone, Copy)]
pub(super) struct DeclaredRead;

/// Tags a request to the gateway, which asks its upstream for a position itself, and rejects `Ringfence-Read`.
#[derive(Clone, Copy)]
pub(crate) struct ToGateway;

fn tries(extensions: &mut Extensions) -> &mut Tries {
    extensions.get_or_insert_default()
}

pub(crate) fn is_read(request: &Request, extensions: &Extensions) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS)
        || extensions.get::<DeclaredRead>().is_some()
}

fn location_of(request: &Request) -> Location {
    let url = request.url();
    Location::new(url.scheme(), url.host_str().unwrap_or_default(), url.port(), url.path())
}

/// Replaces a streamed body by its bytes.
async fn keep_body(request: &mut Request) -> reqwest::Result<()> {
    if let Some(stream) = request.body_mut().take_if(|body| body.as_bytes().is_none()) {
        *request.body_mut() = Some(stream.collect().await?.to_bytes().into());
    }
    Ok(())
}

/// Applies the function of [`Http::read_if`](super::Http::read_if), before any layer can take a request for a write.
pub(super) struct DeclareReads<F>(pub(super) F);

#[async_trait]
impl<F: Fn(&Request) -> bool + Send + Sync + 'static> Middleware for DeclareReads<F> {
    async fn handle(
        &self,
        request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        if !is_read(&request, extensions) && self.0(&request) {
            extensions.insert(DeclaredRead);
        }
        next.run(request, extensions).await
    }
}

/// The outer layer.
pub(super) struct Identify {
    pub(super) keys: WriteKeys,
    pub(super) lease: Option<LeaseView>,
    pub(super) invocation: Option<Invocation>,
}

impl Identify {
    /// Gives a write its key, unless it has one.
    async fn begin(
        &self,
        request: &mut Request,
        lease: LeaseId,
        WriteKey(shared): WriteKey,
    ) -> Result<(Option<IdempotencyKey>, Sending)> {
        if let Some(value) = request.headers().get(IDEMPOTENCY_KEY_HEADER) {
            let key = IdempotencyKey::from_header(value.as_bytes()).ok();
            let sending = self.keys.resume(key.as_ref());
            return Ok((key, sending));
        }

        keep_body(request).await?;
        let begun = self.keys.begin(Identity::of(request), lease, shared.get());
        let (key, sending) = begun.map_err(reqwest_middleware::Error::middleware)?;
        let key = shared.get_or_init(|| key);
        let value = HeaderValue::from_str(key.as_str()).map_err(reqwest_middleware::Error::middleware)?;
        request.headers_mut().insert(IDEMPOTENCY_KEY_HEADER, value);
        Ok((Some(key.clone()), sending))
    }

    /// Begins the one write of an invocation, whose body must be in memory for a resend.
    async fn begin_in<'a>(
        &self,
        invocation: &'a Invocation,
        request: &mut Request,
        lease: &'a LeaseView,
        shared: WriteKey,
    ) -> Result<InvocationWrite<'a>> {
        keep_body(request).await?;
        let previous = invocation.begin_write().map_err(reqwest_middleware::Error::middleware)?;
        if let Some(key) = invocation.lost_key() {
            shared.0.get_or_init(|| key);
        }
        let (key, sending) =
            self.begin(request, lease.id(), shared).await.inspect_err(|_| invocation.release(None))?;
        Ok(InvocationWrite { invocation, lease, key, sending, previous })
    }
}

/// The body of an error, as an extension of its response.
#[derive(Clone)]
struct ErrorBody(Bytes);

fn verdict_of(response: &Response, earlier: Earlier) -> Verdict {
    let body = response.extensions().get::<ErrorBody>().map_or(&[][..], |it| &it.0[..]);
    Verdict::of_parts(response.status(), response.headers(), body, earlier)
}

#[async_trait]
impl Middleware for Identify {
    async fn handle(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        let Some(lease) = self.lease.as_ref().filter(|_| !is_read(&request, extensions)) else {
            return next.run(request, extensions).await;
        };
        let shared = extensions.remove().unwrap_or_default();
        if let Some(invocation) = &self.invocation {
            let write = self.begin_in(invocation, &mut request, lease, shared).await?;
            return write.send(request, extensions, next).await;
        }
        check_outside(
            lease.run(),
            "another client has sent a write",
            "use the client that the function gets",
        )
        .map_err(reqwest_middleware::Error::middleware)?;
        let (key, sending) = self.begin(&mut request, lease.id(), shared).await?;

        let result = next.run(request, extensions).await;
        let Tries { in_doubt, refusal } = extensions.remove().unwrap_or_default();
        extensions.remove::<WriteReads>();
        let earlier = if in_doubt > 0 { Earlier::Lost } else { sending.earlier };
        match &result {
            Ok(response) => sending.settle(verdict_of(response, earlier)),
            Err(_) if earlier == Earlier::Lost => drop(sending),
            Err(_) => sending.end_unsent(),
        }

        // A middleware in between may have wrapped the error, and the last try says nothing about an earlier one.
        result.map_err(|error| {
            let unknown =
                (in_doubt > 0).then(|| Error::Unknown { key, tries: in_doubt, last: describe(&error) });
            unknown.or(refusal).map_or(error, reqwest_middleware::Error::middleware)
        })
    }
}

/// The inner layer.
pub(super) struct Authorize {
    pub(super) lease: Option<LeaseView>,
    pub(super) reads: TaskReads,
}

#[async_trait]
impl Middleware for Authorize {
    async fn handle(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        if !is_read(&request, extensions) {
            return self.write(request, extensions, next).await;
        }
        let location = location_of(&request);
        if extensions.get::<ToGateway>().is_none() {
            request.headers_mut().insert(READ_HEADER, HeaderValue::from_static("true"));
        }
        if let Some(call) = self.reads.call_header().and_then(|text| text.parse().ok()) {
            request.headers_mut().insert(CALL_HEADER, call);
        }

        let sent_after = self.reads.begin_read();
        let response = next.run(request, extensions).await?;
        self.reads.note_read(&location, response.headers(), sent_after);
        Ok(response)
    }
}

impl Authorize {
    /// Sends a write, and again if the guard asks for a direct read or a newer grant.
    async fn write(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        if self.reads.gives_positions(&location_of(&request), request.headers()) {
            keep_body(&mut request).await?;
        }
        // A retry has the body of the first try, so no read since then counts for it.
        let begin = || {
            self.reads.begin_write(request.method(), location_of(&request), request.headers(), || {
                digest_of(&request)
            })
        };
        let (mut positions, mut renewals) =
            (extensions.get_or_insert_with(begin).clone(), GrantRenewals::default());

        loop {
            if let Some(lease) = &self.lease {
                // The check of the grant reports a loss.
                lease.wait_while_frozen().await.ok();
            }
            let grant = self.set_headers(&mut request, &positions);
            let grant = grant.inspect_err(|error| tries(extensions).refusal = Some(error.clone()));
            let grant = grant.map_err(reqwest_middleware::Error::middleware)?;

            let resend = request.try_clone();
            let (response, demand) = send(request, extensions, next.clone(), &mut positions).await?;
            let must_resend = match (demand, &self.lease) {
                (Some(Demand::DirectRead), _) => true,
                (Some(Demand::NewerGrant(rejection)), Some(lease)) => {
                    renewals.renew(lease, grant.to_str().unwrap_or_default(), &rejection).await
                }
                (Some(Demand::NewerGrant(_)) | None, _) => false,
            };
            match resend {
                Some(resend) if must_resend => request = resend,
                Some(_) | None => return Ok(response),
            }
        }
    }

    /// Adds the grant and the positions, and returns the grant.
    fn set_headers(
        &self,
        request: &mut Request,
        positions: &WriteReads,
    ) -> std::result::Result<HeaderValue, Error> {
        let lease = self.lease.as_ref().ok_or_else(|| {
            Error::Invalid(
                "a job must record its writes; pass the request to `write.send` in a step, or send a search with `Http::read`".to_owned(),
            )
        })?;
        let mut grant = HeaderValue::from_str(&lease.authority()?.grant)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        grant.set_sensitive(true);
        request.headers_mut().insert(GRANT_HEADER, grant.clone());
        positions.set_header(request.headers_mut())?;
        Ok(grant)
    }
}

/// The reason for which a guard's rejection calls for a resend.
enum Demand {
    /// The write's positions now have the read that its route requires.
    DirectRead,
    NewerGrant(Box<http::Response<Bytes>>),
}

async fn send(
    request: Request,
    extensions: &mut Extensions,
    next: Next<'_>,
    positions: &mut WriteReads,
) -> Result<(Response, Option<Demand>)> {
    // This comes first, because a middleware with a timeout can drop the future.
    tries(extensions).in_doubt += 1;
    let result = match next.run(request, extensions).await {
        Ok(response) => inspect(response, positions).await.map_err(Into::into),
        Err(error) => Err(error),
    };
    let is_certain = match &result {
        Ok((response, _)) => {
            let earlier = if positions.is_in_invocation() { Earlier::None } else { Earlier::Unseen };
            verdict_of(response, earlier).key != KeyState::Open
        }
        Err(reqwest_middleware::Error::Reqwest(error)) => is_unsent(error),
        Err(reqwest_middleware::Error::Middleware(_)) => false,
    };
    tries(extensions).in_doubt -= u32::from(is_certain);
    result
}

/// Takes note of a write's response.
async fn inspect(
    response: Response,
    positions: &mut WriteReads,
) -> reqwest::Result<(Response, Option<Demand>)> {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = content_type.is_some_and(|it| it.contains("json"));
    let is_problem = is_json && matches!(response.status().as_u16(), 409 | 410 | 412 | 422 | 428 | 503);
    // The body of a success can time out too, and the caller's retry then needs the key.
    if !(is_problem || response.headers().contains_key("ringfence-outcome")) {
        positions.receive(response.status(), response.headers(), &[]);
        return Ok((response, None));
    }

    let url = response.url().clone();
    let mut response = whole(response).await?;
    let demand = if positions.receive(response.status(), response.headers(), response.body()) {
        Some(Demand::DirectRead)
    } else {
        wants_newer_grant(&response).then(|| Demand::NewerGrant(Box::new(response.clone())))
    };
    if is_problem {
        positions.explain(&mut response);
        let (rejection, body) = (Rejection::parse(response.body()), ErrorBody(response.body().clone()));
        response.extensions_mut().insert(rejection);
        response.extensions_mut().insert(body);
    }
    Ok((response_of(response, url), demand))
}
