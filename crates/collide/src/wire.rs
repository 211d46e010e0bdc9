//! One connection a request: sent at once with others, answered, cut off, or never answered.
use bytes::Bytes;
use futures_util::future::{join, join_all};
use http::{HeaderMap, HeaderValue, Request, Uri, header::HOST};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::{fmt, io, str::FromStr, time::Duration};
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use tower::ServiceExt;

type Connection = hyper_rustls::MaybeHttpsStream<TokioIo<TcpStream>>;

/// How long a service may take to answer one request.
const LIMIT: Duration = Duration::from_secs(30);
/// The most bytes of an answer's body.
const MOST: usize = 4 << 20;

/// Where the service is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    authority: String,
    prefix: String,
    is_https: bool,
    ca_pem: Option<Vec<u8>>,
    headers: HeaderMap,
}

/// Why a text is no target's address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no target's address: write `http(s)://host:port`, with a path before all others if there is one"
)]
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

/// What the service answered.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    /// `null` where it is no JSON.
    pub(crate) body: Value,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

impl Target {
    /// Sends these headers with every request: what the service asks for beside ringfence's, such as `Authorization`.
    /// They are never shown.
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

    /// Sends a request and gives the answer.
    pub(crate) async fn exchange(&self, request: Request<Bytes>) -> io::Result<Answer> {
        let mut answers = self.exchange_at_once(vec![request]).await;
        answers.pop().unwrap_or_else(|| Err(io::ErrorKind::NotConnected.into()))
    }

    /// Opens a connection for each request first, so that they arrive as close together as can be.
    pub(crate) async fn exchange_at_once(&self, requests: Vec<Request<Bytes>>) -> Vec<io::Result<Answer>> {
        let connections = join_all(requests.iter().map(|_| self.connect())).await;
        let exchanges = connections.into_iter().zip(requests).map(async |(connection, request)| {
            let exchange = answered(connection?, self.addressed(request));
            timeout(LIMIT, exchange).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        });
        join_all(exchanges).await
    }

    /// Sends a request and closes the connection before a byte of the answer can be read.
    pub(crate) async fn cut_off(&self, request: Request<Bytes>) -> io::Result<()> {
        let mut connection = TokioIo::new(self.connect().await?);
        connection.write_all(&as_sent(&self.addressed(request))).await?;
        connection.flush().await?;
        if self.is_https {
            // Closing with unread session tickets would reset the connection, and could discard the request.
            connection.shutdown().await?;
            timeout(LIMIT, tokio::io::copy(&mut connection, &mut tokio::io::sink())).await.ok();
        }
        Ok(())
    }

    async fn connect(&self) -> io::Result<Connection> {
        let uri: Uri = self.to_string().parse().map_err(io::Error::other)?;
        timeout(LIMIT, crate::tls::connector(self.ca_pem.as_deref())?.oneshot(uri)).await?.map_err(|error| {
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

async fn answered(connection: Connection, request: Request<Bytes>) -> io::Result<Answer> {
    let (mut sender, connection) = http1::handshake(connection).await.map_err(io::Error::other)?;
    let exchange = async move {
        let response = sender.send_request(request.map(Full::new)).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MOST).collect().await.map_err(io::Error::other)?.to_bytes();
        let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
        Ok(Answer { status: head.status.as_u16(), headers: head.headers, body })
    };
    // The connection does the work, and ends with its sender. What breaks it, breaks the exchange too.
    join(exchange, connection).await.0
}

/// HTTP/1.1 as it travels (RFC 9112), for a connection that no answer is read from.
fn as_sent(request: &Request<Bytes>) -> Vec<u8> {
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
    fn an_address_is_a_host_a_port_and_perhaps_a_path() {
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
    fn what_is_cut_off_was_sent_whole() {
        let request = Request::put("/a").header("If-Match", "\"1\"").body(Bytes::from_static(b"{}"));
        let sent = String::from_utf8(as_sent(&request.unwrap())).unwrap();
        assert_eq!(sent, "PUT /a HTTP/1.1\r\nif-match: \"1\"\r\ncontent-length: 2\r\n\r\n{}");
    }
}
