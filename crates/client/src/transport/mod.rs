//! Transport of one request to one node, without retries, timeouts or interpretation.
//!
//! A transport must return [`SendError::NotSent`] only if no byte of the request can have reached a node.
//! Retry safety depends on this.
mod connector;
mod error;
mod frames;

use crate::call::ResponseLimit;
use bytes::Bytes;
use connector::{Connector, IDLE_TIMEOUT};
pub use error::SendError;
use error::chain;
use http_body_util::{BodyExt, Full, Limited, combinators::UnsyncBoxBody};
use hyper::rt::Executor;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioTimer,
};
use std::{fmt, pin::Pin, sync::Arc};
use tokio_util::task::TaskTracker;

/// Default maximum size of a response body, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// An in-flight request. Dropping it discards the response but does not undo the request.
pub type Exchange = Pin<Box<dyn Future<Output = Result<http::Response<Bytes>, SendError>> + Send>>;

/// A streaming response body.
pub type Chunks = UnsyncBoxBody<Bytes, SendError>;

/// An in-flight request with a streaming response.
pub type StreamExchange = Pin<Box<dyn Future<Output = Result<http::Response<Chunks>, SendError>> + Send>>;

/// Sends one request to the node in its absolute URI.
///
/// The default implementation uses HTTP over TCP or TLS. Tests use an in-process cluster with a manual clock.
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Starts an exchange. The request is not sent until the future is polled.
    fn send(&self, request: http::Request<Bytes>) -> Exchange;

    /// Starts an exchange with a long or unbounded response.
    ///
    /// The default implementation buffers the whole response, so it does not support unbounded streams.
    fn stream(&self, request: http::Request<Bytes>) -> StreamExchange {
        let exchange = self.send(request);
        Box::pin(async {
            let whole = |body| Full::new(body).map_err(|never| match never {}).boxed_unsync();
            exchange.await.map(|response| response.map(whole))
        })
    }

    /// Whether [`Self::stream`] delivers a body as it arrives. If not, a holder learns of a revoke at its next renewal.
    fn supports_streams(&self) -> bool {
        false
    }
}

/// Pooled HTTP over TCP, with TLS for `https://` nodes.
#[derive(Debug)]
pub(crate) struct Tcp {
    http: Client<Connector, Full<Bytes>>,
    /// Multiplexed connections. Streams use dedicated connections, because a node disconnects slow readers.
    shared: Option<Arc<frames::Multiplexer>>,
}

/// Connection sharing mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Sharing {
    /// One HTTP/1.1 connection per concurrent call.
    #[default]
    InTurn,
    /// One multiplexed connection per node.
    AtOnce,
}

impl Tcp {
    #[cfg(not(feature = "tls-no-provider"))]
    pub(crate) fn new(sharing: Sharing) -> Self {
        Self::over(tcp(), sharing)
    }

    #[cfg(feature = "tls-no-provider")]
    pub(crate) fn with_tls(config: &rustls::ClientConfig, sharing: Sharing) -> Self {
        let mut tcp = tcp();
        tcp.enforce_http(false);
        let builder = hyper_rustls::HttpsConnectorBuilder::new().with_tls_config(config.clone());
        Self::over(builder.https_or_http().enable_http1().wrap_connector(tcp), sharing)
    }

    fn over(connector: Connector, sharing: Sharing) -> Self {
        let mut builder = Client::builder(Connections(TaskTracker::new()));
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        let http = builder.build(connector.clone());
        let shared = (sharing == Sharing::AtOnce).then(|| Arc::new(frames::Multiplexer::new(connector)));
        Self { http, shared }
    }
}

fn tcp() -> HttpConnector {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector
}

impl Transport for Tcp {
    fn supports_streams(&self) -> bool {
        true
    }

    fn send(&self, request: http::Request<Bytes>) -> Exchange {
        let max = request.extensions().get::<ResponseLimit>().map(|max| max.0);
        // A custom size limit implies a large response, which would block other multiplexed calls.
        if let Some(shared) = self.shared.as_ref().filter(|_| max.is_none())
            && let Some(framed) = shared.framed(&request)
        {
            return Box::pin(Arc::clone(shared).send(framed));
        }
        let client = self.http.clone();
        Box::pin(async move {
            let response = client.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, max.unwrap_or(MAX_RESPONSE_BYTES)).collect().await;
            let body = body.map_err(|error| SendError::NoAnswer(chain(&*error)))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        })
    }

    fn stream(&self, request: http::Request<Bytes>) -> StreamExchange {
        let client = self.http.clone();
        Box::pin(async move {
            let response = client.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
            let broken = |error: hyper::Error| SendError::NoAnswer(chain(&error));
            Ok(response.map(|body| body.map_err(broken).boxed_unsync()))
        })
    }
}

fn failed(error: &hyper_util::client::legacy::Error) -> SendError {
    if error.is_connect() { SendError::NotSent(chain(error)) } else { SendError::NoAnswer(chain(error)) }
}

/// Executor for a client's connection tasks, which end when the socket closes or the pool drops them.
#[derive(Debug, Clone)]
struct Connections(TaskTracker);

impl<F> Executor<F> for Connections
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, connection: F) {
        drop(self.0.spawn(connection));
    }
}
