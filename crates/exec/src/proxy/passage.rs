//! Traffic to hosts that are not upstreams, which goes through the user's own proxy if there is one.
use super::{
    Failure, Host, Shared, Stream,
    egress::{Egress, Refused},
    gateway::describe,
    plain,
};
use crate::confine::network::Network;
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
use std::sync::{Arc, OnceLock};
use tokio::{io::copy_bidirectional, net::TcpStream};
use tokio_rustls::TlsConnector;
use tower::ServiceExt;

const CONNECT_DELAY: std::time::Duration = std::time::Duration::from_millis(100);

pub(super) struct Passage {
    proxies: Matcher,
    pub(super) confinement: OnceLock<(Arc<Egress>, Network)>,
}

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

/// Prepares a request and a TCP connection to the host of its URL for each other.
async fn address(
    request: &mut Request<Body>,
    target: &Uri,
    stream: Box<dyn Stream>,
    ca_pem: Option<&[u8]>,
) -> Result<Box<dyn Stream>, Failure> {
    *request.uri_mut() = target.path_and_query().map_or("/", |path| path.as_str()).parse()?;
    if target.scheme_str() != Some("https") {
        return Ok(stream);
    }
    let name = target.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
    let own = ca_pem.and_then(|pem| ringfence_connect::system_tls_with(pem).ok());
    let tls = own.map_or_else(ringfence_connect::system_tls, Ok)?;
    Ok(Box::new(TlsConnector::from(Arc::new(tls)).connect(name.try_into()?, stream).await?))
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
        Self {
            proxies: if excludes_all { Matcher::builder().build_lossy() } else { Matcher::from_env() },
            confinement: OnceLock::new(),
        }
    }

    fn uses_proxy(&self, host: &Authority) -> bool {
        format!("https://{host}").parse().is_ok_and(|target| self.proxies.intercept(&target).is_some())
    }

    /// Checks the connection of a confined command, and opens it unless the user's proxy is to.
    async fn open_confined(&self, target: &Uri) -> Result<Option<Box<dyn Stream>>, Failure> {
        let Some((egress, network)) = self.confinement.get() else { return Ok(None) };
        let host = Host::of_url(&target.to_string()).ok_or("the host is invalid")?;
        let loopback = host.address().filter(|address| address.ip().is_loopback());
        // If an upstream is on loopback, `NO_PROXY` cannot exempt the command's own servers.
        if let Some(address) = loopback.filter(|_| !egress.is_named(&host))
            && let Ok(stream) = network.connect(address).await
        {
            return Ok(Some(Box::new(stream)));
        }
        let addresses = egress.resolve(&host).await?;
        if loopback.is_none() && !egress.own.contains(&host) && self.proxies.intercept(target).is_some() {
            return Ok(None);
        }
        // An address that does not respond must not hold up the next.
        let connections: Vec<_> = (0..)
            .zip(addresses)
            .map(|(rank, address)| {
                tokio::time::sleep(CONNECT_DELAY * rank).then(move |()| TcpStream::connect(address)).boxed()
            })
            .collect();
        if connections.is_empty() {
            return Err("the name cannot be resolved".into());
        }
        let (stream, _) = futures_util::future::select_ok(connections).await?;
        stream.set_nodelay(true)?;
        Ok(Some(Box::new(stream)))
    }

    /// Opens a TCP connection for a CONNECT request.
    pub(super) async fn tunnel(&self, host: &Authority) -> Result<Box<dyn Stream>, Failure> {
        match self.open_confined(&format!("https://{host}").parse()?).await? {
            Some(stream) => Ok(stream),
            None => self.tunnel_unchecked(host).await,
        }
    }

    async fn tunnel_unchecked(&self, host: &Authority) -> Result<Box<dyn Stream>, Failure> {
        let target: Uri = format!("https://{host}").parse()?;
        match self.proxies.intercept(&target) {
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
        let Some(stream) = self.open_confined(&target).await? else {
            return self.open_unchecked(request, target).await;
        };
        address(request, &target, stream, None).await
    }

    async fn open_unchecked(
        &self,
        request: &mut Request<Body>,
        target: Uri,
    ) -> Result<Box<dyn Stream>, Failure> {
        let proxy = self.proxies.intercept(&target);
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
        if error.is::<Refused>() {
            return plain(StatusCode::FORBIDDEN, error);
        }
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
                // A server of the command that has not started yet must not seem to respond.
                let is_refused = error.is::<Refused>() && !ringfence_syntax::hosts::is_loopback(host.host());
                // wget retries a closed connection for minutes, and fails on an error status as it does on a refusal.
                let is_wget = request
                    .headers()
                    .get("user-agent")
                    .is_some_and(|agent| agent.as_bytes().starts_with(b"Wget/"));
                (is_wget || is_refused).then(|| self.unreachable(host, &*error)).ok_or(error)
            }
        }
    }

    /// Sends a request that the proxy has decrypted to its own host. `ca_pem` adds to the CAs of the system.
    pub(super) async fn send_directly(
        self: &Arc<Self>,
        mut request: Request<Body>,
        ca_pem: Option<&[u8]>,
    ) -> Result<Response, Failure> {
        let target = request.uri().clone();
        let host = Host::of_url(&target.to_string()).ok_or("the host is invalid")?;
        // This is a read, so it may go to an upstream's own address if the user has named that.
        if let Some((egress, _)) = self.passage.confinement.get()
            && !egress.is_named(&host)
        {
            return Ok(plain(StatusCode::FORBIDDEN, egress.refuse_unnamed(&host)));
        }
        let stream = if target.scheme_str() == Some("https") {
            let tunnel = self.passage.tunnel_unchecked(&host.authority().parse()?).await?;
            address(&mut request, &target, tunnel, ca_pem).await?
        } else {
            self.passage.open_unchecked(&mut request, target).await?
        };
        self.exchange(stream, request).await
    }

    async fn exchange(
        self: &Arc<Self>,
        stream: Box<dyn Stream>,
        mut request: Request<Body>,
    ) -> Result<Response, Failure> {
        let stream = ringfence_connect::Stream::new(TokioIo::new(stream)).into();
        let (mut sender, connection) =
            ringfence_connect::handshake(http1::Builder::new().preserve_header_case(true), stream).await?;
        self.spawn(|_| connection);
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
