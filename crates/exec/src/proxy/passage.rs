//! Traffic to hosts that are not upstreams, which goes through the user's own proxy if there is one.
use super::{Failure, Shared, Stream, gateway::describe, plain};
use axum::{body::Body, response::Response};
use futures_util::FutureExt;
use http::{Request, StatusCode, Uri, uri::Authority};
use hyper::{body::Incoming, client::conn::http1, upgrade};
use hyper_util::{
    client::{
        legacy::connect::proxy::{SocksV5, Tunnel},
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use ringfence_connect::Connector;
use ringfence_protocol::Problem;
use std::sync::Arc;
use tokio::io::copy_bidirectional;
use tokio_rustls::TlsConnector;
use tower::ServiceExt;

pub(super) struct Passage(Matcher);

/// Loading the system's CAs takes time, so only a connection that needs them does it.
fn connector(target: &Uri) -> std::io::Result<Connector> {
    if target.scheme_str() == Some("https") {
        ringfence_connect::connector(None)
    } else {
        ringfence_connect::plain_connector()
    }
}

async fn connect(target: Uri) -> Result<Box<dyn Stream>, Failure> {
    Ok(Box::new(TokioIo::new(connector(&target)?.oneshot(target).boxed().await?)))
}

fn is_http(proxy: &Intercept) -> bool {
    matches!(proxy.uri().scheme_str(), Some("http" | "https"))
}

async fn through_socks(proxy: &Intercept, target: Uri) -> Result<Box<dyn Stream>, Failure> {
    let scheme = proxy.uri().scheme_str().unwrap_or_default();
    if !scheme.starts_with("socks5") || target.port().is_none() {
        return Err(format!("{scheme} proxies are not supported for this request; use an HTTP proxy").into());
    }
    let host = proxy.uri().host().unwrap_or_default();
    let address: Uri = format!("http://{host}:{}", proxy.uri().port_u16().unwrap_or(1080)).parse()?;
    let mut socks = SocksV5::new(address.clone(), connector(&address)?).local_dns(scheme == "socks5");
    if let Some((user, password)) = proxy.raw_auth() {
        socks = socks.with_auth(user.to_owned(), password.to_owned());
    }
    let stream = socks.oneshot(target).boxed().await.map_err(|error| error.to_string())?;
    Ok(Box::new(TokioIo::new(stream)))
}

impl Passage {
    pub(super) fn from_env() -> Self {
        let exclusions = ["NO_PROXY", "no_proxy"].into_iter().find_map(|name| std::env::var(name).ok());
        // The matcher applies `*` to names only.
        let excludes_all = exclusions.is_some_and(|list| list.split(',').any(|entry| entry.trim() == "*"));
        Self(if excludes_all { Matcher::builder().build() } else { Matcher::from_env() })
    }

    fn uses_proxy(&self, host: &Authority) -> bool {
        format!("https://{host}").parse().is_ok_and(|target| self.0.intercept(&target).is_some())
    }

    /// Opens a TCP connection for a CONNECT request.
    pub(super) async fn tunnel(&self, host: &Authority) -> Result<Box<dyn Stream>, Failure> {
        let target: Uri = format!("https://{host}").parse()?;
        match self.0.intercept(&target) {
            None => connect(format!("http://{host}").parse()?).await,
            Some(proxy) if is_http(&proxy) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), connector(proxy.uri())?);
                if let Some(credential) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(credential.clone());
                }
                Ok(Box::new(TokioIo::new(tunnel.oneshot(target).boxed().await?)))
            }
            Some(proxy) => through_socks(&proxy, target).await,
        }
    }

    /// Opens the connection for a request with an absolute URL, and addresses the request to its other end.
    async fn open(&self, request: &mut Request<Body>) -> Result<Box<dyn Stream>, Failure> {
        // aiohttp sends the URL of a WebSocket as it is.
        let target: Uri = match request.uri().to_string().strip_prefix("ws") {
            Some(rest) => format!("http{rest}").parse()?,
            None => request.uri().clone(),
        };
        let proxy = self.0.intercept(&target);
        if let Some(proxy) = proxy.as_ref().filter(|proxy| is_http(proxy)) {
            let credential =
                proxy.basic_auth().map(|value| (http::header::PROXY_AUTHORIZATION, value.clone()));
            request.headers_mut().extend(credential);
            return connect(proxy.uri().clone()).await;
        }
        *request.uri_mut() = target.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        match proxy {
            None => connect(target).await,
            Some(_) if target.scheme_str() == Some("https") => Err("use CONNECT with a SOCKS proxy".into()),
            Some(proxy) => {
                let host = target.host().unwrap_or_default();
                through_socks(&proxy, format!("http://{host}:{}", target.port_u16().unwrap_or(80)).parse()?)
                    .await
            }
        }
    }
}

impl Shared {
    pub(super) fn unreachable(
        &self,
        host: &Authority,
        error: &(dyn std::error::Error + 'static),
    ) -> Response {
        let cause = describe(error);
        // Clients drop the body of this response, and would blame the wrong proxy.
        if self.passage.uses_proxy(host) {
            (self.options.notify)(&format!("ringfence: your proxy did not connect to {host}: {cause}"));
        }
        plain(StatusCode::BAD_GATEWAY, format_args!("failed to connect to {host}: {cause}"))
    }

    /// Passes on a request with an absolute URL. An unreachable host closes the connection, since a client could take any
    /// response for that of the host.
    pub(super) async fn relay(
        self: &Arc<Self>,
        request: Request<Incoming>,
        host: &Authority,
    ) -> Result<Response, Failure> {
        if let Some(problem) = request.extensions().get::<Problem>() {
            return Ok(plain(StatusCode::BAD_REQUEST, &problem.detail));
        }
        let mut request = request.map(Body::new);
        match self.passage.open(&mut request).await {
            Ok(stream) => self.exchange(stream, request).await,
            Err(error) => {
                // wget retries a closed connection for minutes, and fails on an error status as it does on a refusal.
                let is_wget = request
                    .headers()
                    .get("user-agent")
                    .is_some_and(|agent| agent.as_bytes().starts_with(b"Wget/"));
                Some(self.unreachable(host, &*error)).filter(|_| is_wget).ok_or(error)
            }
        }
    }

    /// Sends a request that the proxy has decrypted to its own host.
    pub(super) async fn send_directly(
        self: &Arc<Self>,
        mut request: Request<Body>,
    ) -> Result<Response, Failure> {
        let target = request.uri().clone();
        if target.scheme_str() != Some("https") {
            return self.exchange(self.passage.open(&mut request).await?, request).await;
        }
        let host = target.host().unwrap_or_default();
        let stream =
            self.passage.tunnel(&format!("{host}:{}", target.port_u16().unwrap_or(443)).parse()?).await?;
        let tls = TlsConnector::from(Arc::new(ringfence_connect::system_tls()?));
        let stream = tls.connect(host.trim_matches(['[', ']']).to_owned().try_into()?, stream).await?;
        *request.uri_mut() = target.path_and_query().map_or("/", |path| path.as_str()).parse()?;
        self.exchange(Box::new(stream), request).await
    }

    async fn exchange(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        mut request: Request<Body>,
    ) -> Result<Response, Failure> {
        let (mut sender, connection) =
            http1::Builder::new().preserve_header_case(true).handshake(TokioIo::new(stream)).await?;
        self.spawn(|_| connection.with_upgrades());
        let inside = upgrade::on(&mut request);
        let mut response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let outside = upgrade::on(&mut response);
            self.spawn(|_| async move {
                Ok::<_, Failure>(
                    copy_bidirectional(&mut TokioIo::new(inside.await?), &mut TokioIo::new(outside.await?))
                        .await?,
                )
            });
        }
        Ok(response.map(Body::new))
    }
}
