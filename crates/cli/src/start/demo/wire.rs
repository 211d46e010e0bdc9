//! HTTP requests of the demo. Each prints one line, and with `--verbose` the exchange, with credentials abbreviated.
//!
//! Only the deliberate disconnect writes to a socket directly.
use crate::shared::{failure::Failure, output};
use axum::{BoxError, body::Bytes};
use http_body_util::BodyExt;
use ringfence_connect::{Body, HttpClient, plain_connector};
use serde_json::Value;
use std::{
    fmt::Write as _,
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};

const LIMIT: Duration = Duration::from_secs(15);
/// Column at which results start.
const STEP_WIDTH: usize = 66;
/// Maximum number of body characters to print.
const SHOWN_CHARS: usize = 300;
/// Headers to print.
const SHOWN_HEADERS: [&str; 7] = [
    "authorization",
    "idempotency-key",
    "if-match",
    "if-none-match",
    "ringfence-grant",
    "etag",
    "idempotency-replayed",
];
/// JSON fields to redact.
const SECRET_FIELDS: [&str; 3] = ["grant", "token", "secret"];
/// Response fields that are irrelevant to the demo.
const HIDDEN_FIELDS: [&str; 14] = [
    "type",
    "title",
    "category",
    "retryable",
    "resolver",
    "status",
    "tenant",
    "labels",
    "authority",
    "waited_ms",
    "expires_at",
    "granted_at",
    "created_at",
    "held_since",
];

static IS_VERBOSE: AtomicBool = AtomicBool::new(false);

pub(super) fn set_verbose(is_verbose: bool) {
    IS_VERBOSE.store(is_verbose, Ordering::Relaxed);
}

pub(super) fn is_verbose() -> bool {
    IS_VERBOSE.load(Ordering::Relaxed)
}

/// An HTTP request.
#[derive(Debug, Clone)]
pub(super) struct Request {
    method: &'static str,
    url: String,
    headers: Vec<(&'static str, String)>,
    body: Option<Value>,
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub(super) struct Response {
    pub(super) status: u16,
    headers: http::HeaderMap,
    pub(super) body: Value,
}

impl Request {
    pub(super) fn new(method: &'static str, url: impl Into<String>) -> Self {
        Self { method, url: url.into(), headers: Vec::new(), body: None }
    }

    pub(super) fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(super) fn bearer(self, token: &str) -> Self {
        self.with("Authorization", format!("Bearer {token}"))
    }

    pub(super) fn json(mut self, body: Value) -> Self {
        self.body = Some(body);
        self
    }

    /// Sends the request, and prints `step`, which describes it, with the result.
    ///
    /// # Errors
    /// Fails if no response arrives.
    pub(super) async fn show(&self, step: &str) -> Result<Response, Failure> {
        let response = self.send().await?;
        self.print(step, &response.summary())?;
        response.print()?;
        Ok(response)
    }

    /// Retries the request until it gets a response other than 503, and prints the last exchange.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn show_with_retry(&self, step: &str) -> Result<Response, Failure> {
        let available = async {
            loop {
                match self.send().await {
                    Ok(response) if response.status != 503 => return response,
                    Ok(_) | Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        };
        let response = timeout(LIMIT, available).await.map_err(|_| {
            Failure::Local(format!(
                "{} {} timed out while the service was unavailable",
                self.method, self.url
            ))
        })?;
        self.print(step, &response.summary())?;
        response.print()?;
        Ok(response)
    }

    /// Sends the request and returns the response.
    ///
    /// # Errors
    /// Fails if no valid response arrives.
    pub(super) async fn send(&self) -> Result<Response, Failure> {
        let failed = |error: BoxError| Failure::local(&format!("{} {}", self.method, self.url), error);
        let exchange = async {
            let mut request = http::Request::builder()
                .method(self.method)
                .uri(&self.url)
                .header("content-type", "application/json");
            for (name, value) in &self.headers {
                request = request.header(*name, value);
            }
            let request = request.body(self.body.as_ref().map(Value::to_string).unwrap_or_default())?;
            let (head, body) =
                HttpClient::unpooled(plain_connector()?).request(request.map(Body::from)).await?.into_parts();
            let body = body.collect().await?.to_bytes();
            let body = if body.is_empty() { Value::Null } else { serde_json::from_slice(&body)? };
            Ok(Response { status: head.status.as_u16(), headers: head.headers, body })
        };
        timeout(LIMIT, exchange).await.map_err(|elapsed| failed(elapsed.into()))?.map_err(failed)
    }

    /// Sends the request without reading the response.
    ///
    /// # Errors
    /// Fails if connecting or writing fails.
    pub(super) async fn start(&self) -> io::Result<TcpStream> {
        let address = self.url.trim_start_matches("http://").split('/').next().unwrap_or_default();
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(self.text(address).as_bytes()).await?;
        Ok(stream)
    }

    fn text(&self, host: &str) -> String {
        let path = self.url.trim_start_matches("http://").trim_start_matches(host);
        let body = self.body.as_ref().map(ToString::to_string).unwrap_or_default();
        let mut text = format!("{} {path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n", self.method);
        for (name, value) in &self.headers {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
        if self.body.is_some() {
            text.push_str("content-type: application/json\r\n");
        }
        text.push_str(&format!("content-length: {}\r\n\r\n{body}", body.len()));
        text
    }

    /// Prints a step with its result.
    ///
    /// # Errors
    /// Fails if standard output is closed.
    pub(super) fn print(&self, step: &str, result: &str) -> Result<(), Failure> {
        print_line(&format!("   {step:<STEP_WIDTH$} -> {result}"))?;
        let mut text = format!("    > {} {}", self.method, self.url);
        for (name, value) in &self.headers {
            text.push_str(&shown_header(name, value));
        }
        if let Some(body) = &self.body {
            text.push_str(&format!("\n      {}", shortened(&body.to_string())));
        }
        print_detail(&text)
    }
}

impl Response {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the version, in the form that `If-Match` takes.
    ///
    /// # Errors
    /// Fails if the response has none.
    pub(super) fn etag(&self) -> Result<String, Failure> {
        let tag = self.header("etag").map(str::to_owned);
        tag.ok_or_else(|| Failure::Local(format!("the response ({}) has no ETag", self.verdict())))
    }

    pub(super) fn into_http(self) -> http::Response<Bytes> {
        let mut response = http::Response::new(Bytes::from(self.body.to_string()));
        *response.status_mut() = http::StatusCode::from_u16(self.status).expect("a received status");
        *response.headers_mut() = self.headers;
        response
    }

    /// Returns a string field of the body, or an empty string.
    pub(super) fn text(&self, member: &str) -> &str {
        self.body[member].as_str().unwrap_or_default()
    }

    /// Formats the status and error code, such as `409 stale_fence`.
    pub(super) fn verdict(&self) -> String {
        format!("{} {}", self.status, self.text("error")).trim_end().to_owned()
    }

    /// Adds the fence, the version or the replay marker of a success to [`Self::verdict`].
    fn summary(&self) -> String {
        let fence = self.body["fence"].as_u64().map(|fence| format!("fence {fence}"));
        let version = self.header("etag").map(|tag| format!("version {}", tag.trim_matches('"')));
        let replay = (self.header("idempotency-replayed") == Some("true")).then(|| "replayed".to_owned());
        let facts = [fence, version, replay].into_iter().flatten().filter(|_| self.status < 300);
        std::iter::once(self.verdict()).chain(facts).collect::<Vec<_>>().join(", ")
    }

    fn print(&self) -> Result<(), Failure> {
        let mut text = format!("    < {}", self.status);
        for (name, value) in &self.headers {
            text.push_str(&shown_header(name.as_str(), value.to_str().unwrap_or_default()));
        }
        if !self.body.is_null() {
            text.push_str(&format!("\n      {}", shortened(&filter_body(&self.body).to_string())));
        }
        print_detail(&text)
    }
}

/// Prints a line.
///
/// # Errors
/// Fails if standard output is closed.
pub(super) fn print_line(text: &str) -> Result<(), Failure> {
    output::line(text).map_err(Failure::of_output)
}

/// Prints a line if `--verbose` is set.
///
/// # Errors
/// Fails if standard output is closed.
pub(super) fn print_detail(text: &str) -> Result<(), Failure> {
    if is_verbose() { print_line(text) } else { Ok(()) }
}

fn shown_header(name: &str, value: &str) -> String {
    let mut text = String::new();
    if SHOWN_HEADERS.contains(&name.to_ascii_lowercase().as_str()) {
        let secret = matches!(name, "Authorization" | "Ringfence-Grant");
        let value = if secret { redact(value) } else { value.to_owned() };
        // Writing to a `String` cannot fail.
        write!(text, "\n      {name}: {value}").ok();
    }
    text
}

/// Redacts a secret to its first four characters.
fn redact(value: &str) -> String {
    let (kind, secret) = value.split_once(' ').map_or(("", value), |(kind, secret)| (kind, secret));
    let begin: String = secret.chars().take(4).collect();
    format!("{kind} {begin}…").trim_start().to_owned()
}

/// Returns the body with secrets redacted, and without empty or irrelevant fields.
fn filter_body(body: &Value) -> Value {
    match body {
        Value::Object(members) => {
            let kept = members.iter().filter(|(name, value)| {
                !HIDDEN_FIELDS.contains(&name.as_str())
                    && !value.is_null()
                    && **value != Value::Array(Vec::new())
            });
            let shown = kept.map(|(name, value)| {
                let secret = SECRET_FIELDS.contains(&name.as_str());
                (name.clone(), if secret { Value::from("…") } else { filter_body(value) })
            });
            Value::Object(shown.collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(filter_body).collect()),
        other @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => other.clone(),
    }
}

fn shortened(text: &str) -> String {
    let mut shown: String = text.chars().take(SHOWN_CHARS).collect();
    if shown.len() < text.len() {
        shown.push('…');
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secrets_are_never_shown_in_full() {
        let body =
            json!({"grant": "eyJhbGci", "lease": {"token": "eyJhbGci"}, "list": [{"secret": "rft_hunter2"}]});
        let shown = filter_body(&body).to_string();
        assert!(!shown.contains("hbGci") && !shown.contains("hunter2"), "{shown}");
        for (name, value) in [("Authorization", "Bearer rft_hunter2"), ("Ringfence-Grant", "eyJhbGci")] {
            let shown = shown_header(name, value);
            assert!(shown.contains('…') && !shown.contains("hunter2") && !shown.contains("hbGci"), "{shown}");
        }
    }
}
