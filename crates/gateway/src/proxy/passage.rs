//! Traffic to hosts that are not upstreams, which goes through the user's own proxy if there is one.
use super::{Failure, Shared, Stream, gateway::describe, plain};
use axum::{body::Body, response::Response};
use futures_util::FutureExt;
use http::{Request, StatusCode, Uri, uri::Authority};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::{
    client::{
        legacy::connect::proxy::{SocksV5, Tunnel},
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use ringfence_connect::Connector;
use std::sync::Arc;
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

pub(super) fn unreachable(host: &Authority, error: &(dyn std::error::Error + 'static)) -> Response {
    plain(StatusCode::BAD_GATEWAY, format_args!("failed to connect to {host}: {}", describe(error)))
}

impl Passage {
    pub(super) fn from_env() -> Self {
        let exclusions = ["NO_PROXY", "no_proxy"].into_iter().find_map(|name| std::env::var(name).ok());
        // The matcher applies `*` to names only.
        let excludes_all = exclusions.is_some_and(|list| list.split(',').any(|entry| entry.trim() == "*"));
        Self(if excludes_all { Matcher::builder().build() } else { Matcher::from_env() })
    }

    pub(super) fn uses_proxy(&self, host: &Authority) -> bool {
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
    async fn open(&self, request: &mut Request<Incoming>) -> Result<Box<dyn Stream>, Failure> {
        let target = request.uri().clone();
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
    pub(super) async fn relay(
        self: &Arc<Self>,
        mut request: Request<Incoming>,
        host: &Authority,
    ) -> Result<Response, Failure> {
        let stream = match self.passage.open(&mut request).await {
            Ok(stream) => stream,
            Err(error) => return Ok(unreachable(host, &*error)),
        };
        let handshake = http1::Builder::new().preserve_header_case(true).handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await?;
        self.spawn(|_| connection);
        Ok(sender.send_request(request).await?.map(Body::new))
    }
}
