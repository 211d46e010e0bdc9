//! The proxy through which `ringfence exec` sends a command's requests to the gateway.
//!
//! It decrypts only connections to an upstream's hosts. Everything else passes as it would without the proxy.
//!
//! ```text
//! proxy::Shared::dispatch                check the client's password or user, and look at the host
//!   ├─ passage                           another host, or the user `tunnel`: relay it, through the user's own proxy
//!   └─ Shared::intercept                 an upstream: accept TLS with a certificate from proxy::authority
//!        └─ Shared::forward              buffer the body, and send it to the gateway as the run
//!             ├─ Shared::await_decision  approval is pending: poll the operation, and then send the request again
//!             ├─ pushes::respond         tell git itself that its push is held
//!             ├─ Shared::pass_on         a request that only shares its host with an upstream: send it there
//!             └─ Shared::keep_lock       renew a Terraform lock while the process that took it runs
//! ```
mod approvals;
mod authority;
mod egress;
mod endpoint;
mod forward;
mod gateway;
mod host;
mod inside;
mod interim;
mod locks;
mod passage;
mod pushes;
mod unserved;

pub use approvals::withdraw_approvals;
pub(crate) use egress::Egress;
pub(crate) use gateway::describe;
pub use gateway::{Gateway, GatewayError};
pub(crate) use host::Host;

use crate::environment::clients::has_host;
use authority::Authority;
use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use endpoint::Endpoint;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Method, Request, StatusCode};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use passage::Passage;
use ringfence_client::Client;
use ringfence_platform::connection::Peer;
use tokio::{net::TcpStream, time::Instant};

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use subtle::ConstantTimeEq;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader},
    net::{TcpListener, UnixListener},
    time::sleep,
};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use ringfence_syntax::fragments::Fragments;

/// Stands for a credential in tools that do not start without one. The proxy discards it.
pub(crate) const PLACEHOLDER: &str = "ringfence-placeholder";
const USER: &str = "ringfence";
/// The user whose connections are passed on unread, even to the host of an upstream.
const TUNNEL_USER: &str = "tunnel";
const TLS_HANDSHAKE: u8 = 0x16;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

type Failure = Box<dyn std::error::Error + Send + Sync>;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// The settings of a [`Proxy`].
pub struct ProxyOptions {
    /// A client of the cluster, with the run's credential.
    pub client: Client,
    /// The base URL of the console, for links to approvals.
    pub console: String,
    /// The scopes of `--allow`, to explain a rejection.
    pub allow: Vec<ringfence_protocol::Scope>,
    /// Whether git's SSH remotes stay as they are, and so bypass the gateway.
    pub keeps_ssh: bool,
    /// Whether the run passes to the next command.
    pub has_shared_run: bool,
    /// The TTL of Terraform locks.
    pub lock_ttl: Duration,
    /// Prints a line for the person who started the command.
    pub notify: fn(&str),
    /// A private directory, in which each request that waits for approval leaves a file for [`withdraw_approvals`].
    pub directory: PathBuf,
    /// The URL of an upstream that also gets an endpoint on loopback, for clients that use no proxy.
    pub endpoint_for: Option<String>,
    /// Chooses the format of the proxy's own errors, which the gateway's protocols define.
    pub error_format: ringfence_syntax::client_format::ChooseFormat,
}

struct Shared {
    gateway: Gateway,
    options: ProxyOptions,
    authority: Authority,
    passage: Passage,
    /// The user and password, as in `Proxy-Authorization`.
    secret: String,
    tunnel_secret: String,
    endpoint: Option<Endpoint>,
    /// The time since which the gateway has been unreachable.
    outage: Mutex<Option<Instant>>,
    /// Whether a write has lost its response. Many clients send such a request again by themselves.
    has_unanswered_write: AtomicBool,
    /// Whether the user has yet to learn how to keep an SSH remote that now goes to the gateway.
    has_ssh_remotes: AtomicBool,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// A running proxy, which stops when it is dropped.
pub struct Proxy {
    url: String,
    port: u16,
    shared: Arc<Shared>,
    _stop: DropGuard,
}

impl Proxy {
    /// Makes a CA, and listens on loopback. This process's own proxy variables apply to the hosts of no upstream.
    ///
    /// # Errors
    /// If no port is free, or a host of an upstream cannot be named in a certificate.
    pub async fn start(gateway: Gateway, options: ProxyOptions) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, user) = (listener.local_addr()?, format!("{USER}:{:032x}", rand::random::<u128>()));
        let (endpoint, endpoint_listener) = Endpoint::bind(options.endpoint_for.as_deref()).await?.unzip();
        let shared = Arc::new(Shared {
            authority: Authority::new(gateway.upstreams(), endpoint.is_some()).map_err(io::Error::other)?,
            gateway,
            options,
            passage: Passage::from_env(),
            secret: BASE64_STANDARD.encode(&user),
            tunnel_secret: BASE64_STANDARD.encode(user.replacen(USER, TUNNEL_USER, 1)),
            endpoint,
            outage: Mutex::default(),
            has_unanswered_write: AtomicBool::new(false),
            has_ssh_remotes: AtomicBool::new(false),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        shared.accept(listener, None, Shared::serve_proxy);
        endpoint_listener
            .into_iter()
            .for_each(|listener| shared.accept(listener, None, Shared::serve_endpoint));
        Ok(Self {
            url: format!("http://{user}@{address}"),
            port: address.port(),
            _stop: shared.stop.clone().drop_guard(),
            shared,
        })
    }

    /// Also accepts direct connections to upstreams on a Unix socket, for clients that ignore proxy variables.
    ///
    /// # Errors
    /// If the socket cannot be created. Its directory must be private, because no password is asked for.
    pub fn listen_at(&self, socket: &Path) -> io::Result<()> {
        let listener = UnixListener::bind(socket)?;
        self.shared.spawn(|shared| async move {
            loop {
                match listener.accept().await {
                    Ok((stream, _)) => shared.spawn(|shared| shared.intercept(stream, None)),
                    Err(_) => sleep(ACCEPT_PAUSE).await,
                }
            }
        });
        Ok(())
    }

    pub(crate) fn keeps_ssh(&self) -> bool {
        self.shared.options.keeps_ssh
    }

    pub(crate) fn note_ssh_remotes(&self) {
        self.shared.has_ssh_remotes.store(true, Ordering::Relaxed);
    }

    /// Returns the port of the proxy.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns the URL that stands for [`ProxyOptions::endpoint_for`], if the system can keep other users away from it.
    #[must_use]
    pub fn endpoint(&self) -> Option<&str> {
        self.shared.endpoint.as_ref().map(|endpoint| endpoint.url.as_str())
    }

    /// Returns the URL of the proxy, with its password.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn tunnel_url(&self) -> String {
        self.url.replacen(USER, TUNNEL_USER, 1)
    }

    /// Returns the certificate of the CA, as PEM.
    #[must_use]
    pub fn ca_certificate(&self) -> &str {
        self.shared.authority.pem()
    }

    /// Returns the gateway behind the proxy.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.shared.gateway
    }
}

fn plain(status: StatusCode, text: impl std::fmt::Display) -> Response {
    (status, format!("ringfence exec: {text}\n")).into_response()
}

impl Shared {
    fn spawn<F: Future<Output: Send> + Send + 'static>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F) {
        let task = self.stop.clone().run_until_cancelled_owned(Box::pin(task(Arc::clone(self))));
        self.tasks.spawn(async move { drop(task.await) });
    }

    fn accept<F: Future<Output: Send> + Send + 'static>(
        self: &Arc<Self>,
        listener: TcpListener,
        network: Option<i32>,
        serve: fn(Arc<Self>, TcpStream, Peer) -> F,
    ) {
        self.spawn(|shared| async move {
            loop {
                match (listener.accept().await, listener.local_addr()) {
                    (Ok((stream, SocketAddr::V4(client))), Ok(SocketAddr::V4(server))) => {
                        stream.set_nodelay(true).ok();
                        shared.spawn(|shared| serve(shared, stream, Peer { client, server, network }));
                    }
                    _ => sleep(ACCEPT_PAUSE).await,
                }
            }
        });
    }

    async fn serve_proxy(self: Arc<Self>, stream: TcpStream, peer: Peer) -> hyper::Result<()> {
        let (fragments, is_same_user) = (Fragments::default(), OnceLock::new());
        let connection = interim::Connection::new(stream);
        let stream = fragments.watch(connection.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            fragments.tag(&mut request);
            request.extensions_mut().insert(connection.clone());
            // Many clients send no password. A wrong one is meant for the proxy of another run.
            let is_admitted = if request.headers().contains_key("proxy-authorization") {
                Self::has_password(&request, &self.secret) || self.is_tunnel(&request)
            } else {
                *is_same_user.get_or_init(|| peer.is_same_user())
            };
            Arc::clone(&self).dispatch(request, peer, is_admitted)
        });
        let mut builder = http1::Builder::new();
        builder.preserve_header_case(true).auto_date_header(false);
        builder.serve_connection(TokioIo::new(stream), service).with_upgrades().boxed().await
    }

    fn is_upstream(&self, host: &str) -> bool {
        self.gateway.upstreams().iter().any(|it| has_host(it, self.upstream_host(host)))
    }

    fn is_tunnel(&self, request: &Request<Incoming>) -> bool {
        self.passage.confinement.get().is_none() && Self::has_password(request, &self.tunnel_secret)
    }

    fn has_password(request: &Request<Incoming>, expected: &str) -> bool {
        let value = request.headers().get("proxy-authorization").and_then(|value| value.to_str().ok());
        value.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, secret)| {
            scheme.eq_ignore_ascii_case("basic") && secret.trim().as_bytes().ct_eq(expected.as_bytes()).into()
        })
    }

    /// An error closes the connection, which is how the client learns that a response was lost.
    fn dispatch(
        self: Arc<Self>,
        mut request: Request<Incoming>,
        peer: Peer,
        is_admitted: bool,
    ) -> BoxFuture<'static, Result<Response, Failure>> {
        Box::pin(async move {
            if !is_admitted {
                let text = "this proxy needs the password in HTTPS_PROXY";
                let challenge = [("proxy-authenticate", "Basic realm=\"ringfence exec\"")];
                return Ok(
                    (challenge, plain(StatusCode::PROXY_AUTHENTICATION_REQUIRED, text)).into_response()
                );
            }
            let is_tunnel = self.is_tunnel(&request);
            for name in ["proxy-authorization", "proxy-connection"] {
                request.headers_mut().remove(name);
            }
            let Some(authority) = request.uri().authority().cloned() else {
                return Ok(plain(
                    StatusCode::BAD_REQUEST,
                    "this is a proxy; send CONNECT or an absolute URL",
                ));
            };
            let is_upstream = !is_tunnel && self.is_upstream(authority.as_str());
            match (request.method() == Method::CONNECT, is_upstream) {
                (true, true) => self.spawn(|shared| async move {
                    shared.intercept(TokioIo::new(hyper::upgrade::on(request).await?), Some(peer)).await
                }),
                (true, false) => match self.passage.tunnel(&authority).await {
                    Ok(mut outside) => self.spawn(|_| async move {
                        let mut inside = TokioIo::new(hyper::upgrade::on(request).await?);
                        Ok::<_, Failure>(tokio::io::copy_bidirectional(&mut inside, &mut outside).await?)
                    }),
                    Err(error) => return Ok(self.unreachable(&authority, &*error)),
                },
                (false, true) => {
                    let scheme = if request.uri().scheme_str() == Some("https") { "https" } else { "http" };
                    return self.forward(request, scheme, authority.as_str(), Some(peer)).await;
                }
                (false, false) => return self.relay(request, &authority).await,
            }
            Ok(Response::new(Body::empty()))
        })
    }

    /// Serves a connection that the client takes for one to an upstream.
    async fn intercept(self: Arc<Self>, stream: impl Stream, peer: Option<Peer>) -> Result<(), Failure> {
        let mut stream = BufReader::new(stream);
        if stream.fill_buf().await?.first() != Some(&TLS_HANDSHAKE) {
            return self.serve_upstream(stream, "http", peer).await;
        }
        let handshake = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let name = handshake.client_hello().server_name().map(str::to_owned);
        let stream = handshake.into_stream(self.authority.server(name.as_deref())?).await.inspect_err(|error| {
            if let Some(rustls::Error::AlertReceived(_)) = error.get_ref().and_then(|it| it.downcast_ref()) {
                (self.options.notify)(&format!(
                    "ringfence: a client did not trust the certificate for {}; give it the CA file in SSL_CERT_FILE",
                    name.as_deref().unwrap_or("an upstream")
                ));
            }
        })?;
        self.serve_upstream(stream, "https", peer).await
    }

    async fn serve_upstream(
        self: Arc<Self>,
        stream: impl Stream,
        scheme: &'static str,
        peer: Option<Peer>,
    ) -> Result<(), Failure> {
        let fragments = Fragments::default();
        let connection = interim::Connection::new(stream);
        let stream = fragments.watch(connection.clone());
        let service =
            service_fn(move |mut request: Request<Incoming>| -> BoxFuture<'static, Result<_, Failure>> {
                fragments.tag(&mut request);
                request.extensions_mut().insert(connection.clone());
                let shared = Arc::clone(&self);
                let host = request.headers().get("host").and_then(|host| host.to_str().ok());
                let host = host.unwrap_or_default().to_owned();
                Box::pin(async move { shared.forward(request, scheme, &host, peer).await })
            });
        Ok(http1::Builder::new().serve_connection(TokioIo::new(stream), service).boxed().await?)
    }
}
