//! The listener, with connection limits and a draining shutdown.
pub(crate) mod condition;
mod delivery;
mod dropped_headers;
mod handler;
mod ingress;
mod mcp;
mod reload;
mod status;
pub(crate) mod survey;
mod telemetry;
mod undo;
mod upload;
mod writes;

pub use reload::check;
pub use undo::PARTIAL_UNDO;

use crate::{
    cluster::{Deliveries, KnownCredentials},
    config::ConfigError,
    syntax::fragments::Fragments,
    upstream::{Backend, mcp::Mcp},
};
use dropped_headers::DroppedHeaderLog;
use futures_util::future::{join, join_all, join5};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use metrics_exporter_prometheus::PrometheusHandle;
use reload::Active;
use ringfence_client::Client;
use std::{
    path::{Path, PathBuf},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinError,
    time::{sleep, timeout},
};
use tokio_util::{either::Either, sync::CancellationToken, task::TaskTracker};

/// Time limit for a TLS handshake, for request headers (including idle time), and for a request body.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Time limit at shutdown for confirming the last responses.
const LAST_CONFIRMATIONS: Duration = Duration::from_secs(2);

struct Shared {
    client: Client,
    active: watch::Sender<Arc<Active>>,
    dropped_headers: DroppedHeaderLog,
    credentials: KnownCredentials,
    deliveries: Arc<Deliveries>,
    calls: Arc<mcp::Calls>,
    /// Each open stream of an MCP host holds a clone.
    subscribers: Arc<()>,
    rejections: status::Rejections,
    /// The MCP upstreams whose program cannot start.
    failed_programs: watch::Sender<Vec<String>>,
    is_reload_failing: watch::Sender<bool>,
    metrics: PrometheusHandle,
    tasks: TaskTracker,
    draining: CancellationToken,
}

/// The reason that a gateway cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The address cannot be bound.
    #[error(
        "failed to listen on {0}: {1}; stop what uses that address, or change `listen` in the gateway's configuration"
    )]
    Listen(String, std::io::Error),
    /// The process already has a metrics recorder.
    #[error(transparent)]
    Metrics(#[from] metrics_exporter_prometheus::BuildError),
}

struct Listener {
    /// The upstream that has this listener to itself.
    upstream: Option<Arc<str>>,
    url: String,
    socket: TcpListener,
}

/// A gateway that is bound to its addresses.
pub struct Server {
    file: PathBuf,
    access: condition::ClusterAccess,
    /// The main listener is the first.
    listeners: Vec<Listener>,
    shared: Arc<Shared>,
}

impl Server {
    /// Loads the configuration and binds. `client` needs a token with the role `gateway`.
    ///
    /// # Errors
    /// If the configuration is invalid or the address is taken.
    pub async fn bind(file: &Path, client: Client) -> Result<Self, StartError> {
        Self::bind_at(file, client, None).await
    }

    /// Like [`Self::bind`], with an address that replaces the main `listen` of the file.
    #[doc(hidden)]
    pub async fn bind_at(file: &Path, client: Client, main: Option<&str>) -> Result<Self, StartError> {
        let active = Active::load(file, None)?;
        active.log_warnings();
        let (scheme, mut listeners) = (if active.tls.is_some() { "https" } else { "http" }, Vec::new());
        for (upstream, address) in active.listeners() {
            let address = main.filter(|_| upstream.is_none()).unwrap_or(address);
            let failed = |error| StartError::Listen(address.to_owned(), error);
            let socket = TcpListener::bind(address).await.map_err(failed)?;
            let url = format!("{scheme}://{}", socket.local_addr().map_err(failed)?);
            listeners.push(Listener { upstream: upstream.map(Arc::from), url, socket });
        }
        let metrics = telemetry::recorder()?;
        telemetry::publish(&active);
        let shared = Shared {
            client,
            active: watch::Sender::new(Arc::new(active)),
            dropped_headers: DroppedHeaderLog::default(),
            credentials: KnownCredentials::default(),
            deliveries: Arc::default(),
            calls: Arc::default(),
            subscribers: Arc::default(),
            rejections: status::Rejections::default(),
            failed_programs: watch::Sender::default(),
            is_reload_failing: watch::Sender::default(),
            metrics,
            tasks: TaskTracker::new(),
            draining: CancellationToken::new(),
        };
        Ok(Self {
            file: file.to_owned(),
            access: condition::ClusterAccess::default(),
            listeners,
            shared: Arc::new(shared),
        })
    }

    /// Lets `ringfence doctor` compare the settings of the client with the cluster.
    #[must_use]
    pub fn reporting(self, access: condition::ClusterAccess) -> Self {
        Self { access, ..self }
    }

    /// Returns the URL of the main listener.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.listeners[0].url
    }

    /// Returns the URL at which agents reach the main listener.
    #[must_use]
    pub fn public_url(&self) -> String {
        self.shared.active.borrow().config.public_url.clone().unwrap_or_else(|| self.url().to_owned())
    }

    /// Returns one line for each listener. The main one is the first.
    #[must_use]
    pub fn announcement(&self) -> String {
        let own = self
            .listeners
            .iter()
            .filter_map(|it| Some(format!("\nupstream {} {}", it.upstream.as_ref()?, it.url)));
        own.fold(format!("listening {}", self.url()), |text, line| text + &line)
    }

    /// Serves until `stop` is cancelled, then waits for the calls in progress.
    pub fn run(self, stop: CancellationToken) -> impl Future<Output = ()> + Send {
        // An `async fn` is compiled in each crate that awaits it, with that crate's optimization level.
        futures_util::FutureExt::boxed(self.run_until(stop))
    }

    async fn run_until(self, stop: CancellationToken) {
        let Self { file, access, listeners, shared } = self;
        let reporter = status::Reporter::new(&shared, listeners[0].url.clone(), access);
        let permits = Arc::new(Semaphore::new(shared.active.borrow().config.limits.connections));
        let stopped = CancellationToken::new();
        let upkeep = async {
            loop {
                sleep(Duration::from_secs(5)).await;
                shared.metrics.run_upkeep();
            }
        };
        let serving = async {
            stop.run_until_cancelled(join5(
                join_all(listeners.into_iter().map(|listener| accept(listener, &permits, &shared))),
                reload::follow(&file, &shared.active, &shared.is_reload_failing),
                join(shared.start_servers(), mcp::sweep_sessions(&shared)),
                reporter.run(),
                upkeep,
            ))
            .await;
            shared.draining.cancel();
            shared.tasks.close();
            let limit = Duration::from_millis(shared.active.borrow().config.limits.drain_ms);
            if join(timeout(limit, shared.tasks.wait()), reporter.sign_off()).await.0.is_err() {
                tracing::warn!("stopping with calls in progress; unfinished writes will become unknown");
            }
            let active = Arc::clone(&shared.active.borrow());
            join_all(active.backends.values().filter_map(Backend::as_mcp).map(Mcp::close)).await;
            stopped.cancel();
        };
        let confirming = async {
            shared.deliveries.flush_when_due(&shared.client, &stopped).await;
            drop(timeout(LAST_CONFIRMATIONS, shared.deliveries.flush(&shared.client)).await);
        };
        join(serving, confirming).await;
    }
}

async fn accept(listener: Listener, permits: &Arc<Semaphore>, shared: &Arc<Shared>) -> ! {
    loop {
        match listener.socket.accept().await {
            // An idle listener must not hold a permit. Further connections wait in the backlog.
            Ok((stream, _)) => {
                let permit =
                    Arc::clone(permits).acquire_owned().await.expect("the semaphore is never closed");
                shared.tasks.spawn(serve(
                    stream,
                    listener.upstream.clone(),
                    Arc::clone(shared),
                    Arc::new(permit),
                ));
            }
            Err(error) => {
                tracing::error!(%error, "failed to accept a connection");
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve(
    stream: TcpStream,
    upstream: Option<Arc<str>>,
    shared: Arc<Shared>,
    permit: Arc<OwnedSemaphorePermit>,
) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let tls = shared.active.borrow().tls.clone();
    let stream = match tls {
        Some(tls) => Either::Left(timeout(CLIENT_TIMEOUT, tls.accept(stream)).await.ok()?.ok()?),
        None => Either::Right(stream),
    };
    let fragments = Fragments::default();
    // Each request is a task, so that a write is reported even if the agent disconnects. It keeps the permit.
    let service = service_fn(|mut request: http::Request<_>| {
        fragments.tag(&mut request);
        let (abandoned, permit) = (shared.draining.child_token(), Arc::clone(&permit));
        let response = handler::handle(Arc::clone(&shared), upstream.clone(), request, abandoned.clone());
        let task = shared.tasks.spawn(Box::pin(async move {
            let _permit = permit;
            response.await
        }));
        // hyper drops this future when the client disconnects, and otherwise writes its result at once.
        let connected = abandoned.drop_guard();
        async move {
            let _connected = connected;
            Ok::<_, JoinError>(delivery::confirm_when_sent(task.await?))
        }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(CLIENT_TIMEOUT)
            .max_buf_size(delivery::BUFFER_BYTES)
            .serve_connection(TokioIo::new(fragments.watch(stream)), service)
    );
    if shared.draining.run_until_cancelled(&mut connection).await.is_none() {
        connection.as_mut().graceful_shutdown();
        connection.await.ok()?;
    }
    Some(())
}
