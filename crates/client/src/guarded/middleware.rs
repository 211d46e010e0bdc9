//! The two layers around the caller's own middleware.
//!
//! The outer one sees a request once, so it chooses the key and judges the outcome. The inner one sees each try, so it
//! adds the grant, which changes with every renewal.
use super::{describe, is_unsent, response_of, whole};
use crate::{
    Error, LeaseView, fresh_key,
    reads::{Location, Rejection, TaskReads, WriteReads},
};
use async_trait::async_trait;
use http::{Extensions, HeaderValue, Method, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use reqwest::{Request, Response};
use reqwest_middleware::{Middleware, Next, Result};
use ringfence_protocol::{
    GRANT_HEADER,
    idempotency::{IDEMPOTENCY_KEY_HEADER, IdempotencyKey},
};

/// Asks a guard for the position of a read, which has no grant.
const READ_HEADER: &str = "ringfence-read";

/// The key of a request, which the clones of its builder share.
#[derive(Clone)]
pub(super) struct WriteKey(pub(super) IdempotencyKey);

/// The resources that a rejection names.
#[derive(Clone)]
pub(super) struct Resources(pub(super) Vec<String>);

/// The tries of a write so far.
#[derive(Clone, Default)]
struct Tries {
    /// The number of those that may have taken effect unseen.
    in_doubt: u32,
    /// The reason that the last one was not sent.
    refusal: Option<Error>,
}

fn tries(extensions: &mut Extensions) -> &mut Tries {
    extensions.get_or_insert_default()
}

fn is_read(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS)
}

fn location_of(request: &Request) -> Location {
    let url = request.url();
    Location::new(url.scheme(), url.host_str().unwrap_or_default(), url.port(), url.path())
}

/// The outer layer.
pub(super) struct Identify;

#[async_trait]
impl Middleware for Identify {
    async fn handle(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        if is_read(&request) {
            return next.run(request, extensions).await;
        }
        let WriteKey(key) = extensions.remove().unwrap_or_else(|| WriteKey(fresh_key()));
        let value = HeaderValue::from_str(key.as_str()).map_err(reqwest_middleware::Error::middleware)?;
        let value = request.headers_mut().entry(IDEMPOTENCY_KEY_HEADER).or_insert(value);
        let key = IdempotencyKey::from_header(value.as_bytes()).ok();

        let result = next.run(request, extensions).await;
        let Tries { in_doubt, refusal } = extensions.remove().unwrap_or_default();
        extensions.remove::<WriteReads>();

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
        if !is_read(&request) {
            return self.write(request, extensions, next).await;
        }
        let location = location_of(&request);
        request.headers_mut().insert(READ_HEADER, HeaderValue::from_static("true"));
        let response = next.run(request, extensions).await?;
        self.reads.note_read(&location, response.status(), response.headers());
        Ok(response)
    }
}

impl Authorize {
    /// Sends a write, and again if the guard asks for read positions that it lacked.
    async fn write(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        // A retry has the body of the first try, so no read since then counts for it.
        let begin = || self.reads.begin_write(request.method(), location_of(&request), request.headers());
        let mut positions = extensions.get_or_insert_with(begin).clone();
        if positions.may_be_resent()
            && let Some(stream) = request.body_mut().take_if(|body| body.as_bytes().is_none())
        {
            *request.body_mut() = Some(stream.collect().await?.to_bytes().into());
        }

        loop {
            positions.set_header(request.headers_mut());
            let copy = request.try_clone();
            let response = self.send(request, extensions, next.clone()).await?;
            let (response, must_resend) = inspect(response, &mut positions).await?;
            match copy {
                Some(copy) if must_resend => request = copy,
                Some(_) | None => return Ok(response),
            }
        }
    }

    async fn send(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> Result<Response> {
        let grant = self.grant().inspect_err(|error| tries(extensions).refusal = Some(error.clone()));
        request.headers_mut().insert(GRANT_HEADER, grant.map_err(reqwest_middleware::Error::middleware)?);

        // This comes first, because a middleware with a timeout can drop the future.
        tries(extensions).in_doubt += 1;
        let result = next.run(request, extensions).await;
        let is_certain = match &result {
            // A proxy can give up on a request that the service still executes.
            Ok(response) => !matches!(response.status().as_u16(), 408 | 499..),
            Err(reqwest_middleware::Error::Reqwest(error)) => is_unsent(error),
            Err(reqwest_middleware::Error::Middleware(_)) => false,
        };
        tries(extensions).in_doubt -= u32::from(is_certain);
        result
    }

    fn grant(&self) -> std::result::Result<HeaderValue, Error> {
        let lease = self.lease.as_ref().ok_or_else(|| {
            Error::Invalid(
                "a job must record its writes; pass the request to `write.send` in a step".to_owned(),
            )
        })?;
        let mut grant = HeaderValue::from_str(&lease.check()?.grant)
            .map_err(|error| Error::Invalid(error.to_string()))?;
        grant.set_sensitive(true);
        Ok(grant)
    }
}

/// Takes note of a write's response. Also returns whether the write has got further positions, and must be resent.
async fn inspect(response: Response, positions: &mut WriteReads) -> reqwest::Result<(Response, bool)> {
    let content_type = response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = content_type.is_some_and(|it| it.contains("json"));
    if !(is_json && matches!(response.status().as_u16(), 409 | 412 | 428)) {
        let must_resend = positions.receive(response.status(), response.headers(), &[]);
        return Ok((response, must_resend));
    }

    let url = response.url().clone();
    let mut response = whole(response).await?;
    let must_resend = positions.receive(response.status(), response.headers(), response.body());
    let resources = Resources(Rejection::parse(response.body()).resources);
    response.extensions_mut().insert(resources);
    Ok((response_of(response, url), must_resend))
}
