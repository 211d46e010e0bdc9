//! The gateway's own reads at an upstream, made with its credential. Their content never reaches a client.
use crate::{
    config::Auth,
    request::Call,
    response::{Buffered, check_credential, unavailable},
    spool::Payload,
    syntax::headers::set,
    upstream::{Context, Http},
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use ringfence_protocol::Problem;
use serde_json::Value;
use std::{ops::ControlFlow, time::Duration};
use tokio::time::timeout;

#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) context: Context<'a>,
    pub(crate) http: &'a Http,
}

/// Whether the same request may succeed in a moment. GitHub reports its rate limit as 403.
fn is_passing(response: &Buffered) -> bool {
    matches!(response.status.as_u16(), 408 | 425 | 429 | 500 | 502..)
        || (response.status == StatusCode::FORBIDDEN && response.is_rate_limited())
}

pub(crate) fn json_of(response: &Buffered) -> Value {
    response.decompressed().and_then(|body| serde_json::from_slice(&body).ok()).unwrap_or_default()
}

pub(crate) const fn is_missing(status: StatusCode) -> bool {
    matches!(status, StatusCode::NOT_FOUND | StatusCode::GONE)
}

pub(crate) fn accept_json() -> HeaderMap {
    let mut headers = HeaderMap::new();
    set(&mut headers, "accept", "application/json");
    headers
}

impl<'a> Reader<'a> {
    pub(crate) const fn call(self) -> &'a Call<'a> {
        self.context.call
    }

    fn failure(self, cause: &dyn std::fmt::Display) -> Problem {
        let name = self.call().name;
        unavailable(format!(
            "failed to read the object from the upstream `{name}` ({cause}), so nothing was sent; retry the request"
        ))
    }

    /// Fails if the response is incomplete, or is an error that may pass.
    pub(crate) fn conclusive(self, response: Buffered) -> Result<Buffered, Problem> {
        // The write would get a new credential, and pass without its check.
        if self.call().upstream.auth.as_ref().is_some_and(Auth::is_renewable) {
            check_credential(self.call(), &response)?;
        }
        if is_passing(&response) {
            let mut problem = self.failure(&response.status);
            let requested_ms = response.retry_after().and_then(|wait| wait.as_millis().try_into().ok());
            problem.retry_after_ms = problem.retry_after_ms.max(requested_ms);
            return Err(problem);
        }
        if response.is_complete { Ok(response) } else { Err(self.failure(&"the response is incomplete")) }
    }

    /// Sends a request that has no effect, and returns any response.
    pub(crate) async fn send(
        self,
        method: Method,
        target: &str,
        headers: HeaderMap,
        body: Payload,
    ) -> Result<Buffered, Problem> {
        self.http.fetch_whole(self.context, method, target, headers, body).await
    }

    pub(crate) async fn read(
        self,
        method: Method,
        target: &str,
        headers: HeaderMap,
    ) -> Result<Buffered, Problem> {
        self.conclusive(self.send(method, target, headers, Payload::Memory(Bytes::new())).await?)
    }

    /// Sends a GET, and returns the response and its content, unless that exceeds `max_bytes`.
    pub(crate) async fn download(
        self,
        target: &str,
        headers: HeaderMap,
        max_bytes: usize,
    ) -> Result<(Buffered, Option<Bytes>), Problem> {
        let mut bytes = Vec::new();
        let collect = |chunk: &[u8]| {
            bytes.extend(chunk);
            if bytes.len() > max_bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        let response = self.stream((Method::GET, target), headers, Bytes::new(), collect).await?;
        Ok((response, (bytes.len() <= max_bytes).then(|| bytes.into())))
    }

    /// Sends a GET. The response has no body if that exceeds `max_bytes`, or if `needs_no_body` accepts its headers.
    pub(crate) async fn read_unless(
        self,
        target: &str,
        headers: HeaderMap,
        max_bytes: usize,
        needs_no_body: fn(&Buffered) -> bool,
    ) -> Result<Buffered, Problem> {
        let empty = Payload::Memory(Bytes::new());
        let (head, body) =
            self.http.fetch(self.context, Method::GET, target, headers, empty).await?.into_parts();
        let mut response = Buffered::new(head.status, head.headers, None);

        if !needs_no_body(&response) {
            let limit = Duration::from_millis(self.call().timeout_ms());
            match timeout(limit, Limited::new(body, max_bytes).collect()).await {
                Ok(Ok(content)) => response.body = Some(content.to_bytes().into()),
                Ok(Err(error)) if error.is::<LengthLimitError>() => {}
                Ok(Err(_)) | Err(_) => response.is_complete = false,
            }
        }
        self.conclusive(response)
    }

    /// Passes a body to `consume` until it ends or that breaks, and returns the response without it.
    pub(crate) async fn stream(
        self,
        (method, target): (Method, &str),
        headers: HeaderMap,
        body: Bytes,
        mut consume: impl FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<Buffered, Problem> {
        let response = self.http.fetch(self.context, method, target, headers, Payload::Memory(body)).await?;
        let (head, mut body) = response.into_parts();
        let read = async {
            while let Some(frame) = body.frame().await
                && consume(&frame.ok()?.into_data().unwrap_or_default()).is_continue()
            {}
            Some(())
        };
        let is_complete =
            matches!(timeout(Duration::from_millis(self.call().timeout_ms()), read).await, Ok(Some(())));
        self.conclusive(Buffered { is_complete, ..Buffered::new(head.status, head.headers, None) })
    }
}
