//! HTTP transport with one connection per request, for concurrent sends and deliberate disconnects.
use crate::routes::VersionAt;
use bytes::Bytes;
use futures_util::future::{join, join_all};
use http::{HeaderMap, HeaderValue, Request, Uri, header::HOST};
use http_body_util::{BodyExt, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use ringfence_connect::{Body, handshake};
use serde_json::Value;
use std::{fmt, io, str::FromStr, time::Duration};
use tokio::{io::AsyncWriteExt, time::timeout};
use tower::ServiceExt;

type Connection = hyper_rustls::MaybeHttpsStream<ringfence_connect::Stream>;

/// Timeout for one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size of a response body, in bytes.
const MAX_BODY_BYTES: usize = 4 << 20;

/// The address and connection settings of the service under test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    authority: String,
    prefix: String,
    is_https: bool,
    ca_pem: Option<Vec<u8>>,
    headers: HeaderMap,
}

/// An invalid target URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid target URL {0:?}: expected `http(s)://host:port` with an optional path prefix")]
pub struct TargetError(String);

impl FromStr for Target {
    type Err = TargetError;

    fn from_str(text: &str) -> Result<Self, TargetError> {
        let wrong = || TargetError(text.to_owned());
        let uri: Uri = text.parse().map_err(|_| wrong())?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(wrong)?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) || uri.query().is_some() || text.contains('@')
        {
            return Err(wrong());
        }
        let is_https = uri.scheme_str() == Some("https");
        if uri.port().is_none() && uri.authority().is_some_and(|authority| authority != host) {
            return Err(wrong());
        }
        let authority = format!("{host}:{}", uri.port_u16().unwrap_or(if is_https { 443 } else { 80 }));
        let prefix = uri.path().trim_end_matches('/').to_owned();
        Ok(Self { authority, prefix, is_https, ca_pem: None, headers: HeaderMap::new() })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", if self.is_https { "https" } else { "http" }, self.authority, self.prefix)
    }
}

/// A response from the service.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct TargetResponse {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    /// The parsed body, or `null` if it is not JSON.
    pub(crate) body: Value,
}

impl TargetResponse {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(crate) fn text_at(&self, location: &VersionAt) -> Option<String> {
        match location {
            VersionAt::Header(name) => self.header(name).map(str::to_owned),
            VersionAt::Body(pointer) => {
                let value = self.body.pointer(pointer)?;
                Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
            }
        }
    }
}

impl Target {
    /// Sets headers to send with every request, such as `Authorization`. They never appear in reports.
    #[must_use]
    pub fn with_headers(mut self, headers: HeaderMap) -> Self {
        self.headers = headers;
        self
    }

    /// Trusts these CA certificates (PEM) for an `https://` target, instead of those of the system.
    #[must_use]
    pub fn with_ca_certificate(mut self, pem: Vec<u8>) -> Self {
        self.ca_pem = Some(pem);
        self
    }

    /// Sends a request and returns the response.
    pub(crate) async fn exchange(&self, request: Request<Bytes>) -> io::Result<TargetResponse> {
        let mut responses = self.exchange_concurrently(vec![request]).await;
        responses.pop().unwrap_or_else(|| Err(io::ErrorKind::NotConnected.into()))
    }

    /// Sends requests concurrently. Opens all connections first, so that the requests arrive close together.
    pub(crate) async fn exchange_concurrently(
        &self,
        requests: Vec<Request<Bytes>>,
    ) -> Vec<io::Result<TargetResponse>> {
        let connections = join_all(requests.iter().map(|_| self.connect())).await;
        let exchanges = connections.into_iter().zip(requests).map(async |(connection, request)| {
            let exchange = round_trip(connection?, self.addressed(request));
            timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        });
        join_all(exchanges).await
    }

    /// Sends a request and closes the connection, discarding any response.
    pub(crate) async fn send_and_disconnect(&self, request: Request<Bytes>) -> io::Result<()> {
        let mut connection = TokioIo::new(self.connect().await?);
        connection.write_all(&encode_request(&self.addressed(request))).await?;
        connection.flush().await?;
        if self.is_https {
            // Closing with unread session tickets would reset the connection, and could discard the request.
            connection.shutdown().await?;
            timeout(REQUEST_TIMEOUT, tokio::io::copy(&mut connection, &mut tokio::io::sink())).await.ok();
        }
        Ok(())
    }

    async fn connect(&self) -> io::Result<Connection> {
        let uri: Uri = self.to_string().parse().map_err(io::Error::other)?;
        timeout(REQUEST_TIMEOUT, ringfence_connect::connector(self.ca_pem.as_deref())?.oneshot(uri))
            .await?
            .map_err(|error| {
                let cause = error.source().unwrap_or(&*error);
                let hint = if self.is_https { "; for a private CA, use --target-ca-file" } else { "" };
                io::Error::other(format!("failed to connect to {self}: {cause}{hint}"))
            })
    }

    fn addressed(&self, mut request: Request<Bytes>) -> Request<Bytes> {
        let path = format!("{}{}", self.prefix, request.uri());
        *request.uri_mut() = path.parse().unwrap_or_default();
        let headers = request.headers_mut();
        headers.extend(self.headers.clone());
        if let Ok(host) = HeaderValue::from_str(&self.authority) {
            headers.insert(HOST, host);
        }
        request
    }
}

async fn round_trip(connection: Connection, request: Request<Bytes>) -> io::Result<TargetResponse> {
    let (mut sender, connection) =
        handshake(&http1::Builder::new(), connection).await.map_err(io::Error::other)?;
    let exchange = async move {
        let response = sender.send_request(request.map(Body::from)).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(io::Error::other)?.to_bytes();
        let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
        Ok(TargetResponse { status: head.status.as_u16(), headers: head.headers, body })
    };
    // The connection future drives I/O until the sender is dropped. Its errors also fail the exchange.
    join(exchange, connection).await.0
}

/// Encodes a request as HTTP/1.1 (RFC 9112), for sending without reading the response.
fn encode_request(request: &Request<Bytes>) -> Vec<u8> {
    let mut bytes = format!("{} {} HTTP/1.1\r\n", request.method(), request.uri()).into_bytes();
    for (name, value) in request.headers() {
        bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
    }
    bytes.extend(format!("content-length: {}\r\n\r\n", request.body().len()).as_bytes());
    bytes.extend(request.body());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_host_port_and_optional_path() {
        let target = |text: &str| text.parse::<Target>().map(|target| target.to_string()).ok();
        assert_eq!(target("http://127.0.0.1:8080").as_deref(), Some("http://127.0.0.1:8080"));
        assert_eq!(target("http://svc/api/").as_deref(), Some("http://svc:80/api"));
        for wrong in [
            "127.0.0.1:8080",
            "ftp://svc",
            "http://svc:99999",
            "/v1",
            "http://",
            "http://a?b",
            "http://me@svc",
        ] {
            assert_eq!(target(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn encodes_the_complete_request_before_disconnecting() {
        let request = Request::put("/a").header("If-Match", "\"1\"").body(Bytes::from_static(b"{}"));
        let sent = String::from_utf8(encode_request(&request.unwrap())).unwrap();
        assert_eq!(sent, "PUT /a HTTP/1.1\r\nif-match: \"1\"\r\ncontent-length: 2\r\n\r\n{}");
    }
}
