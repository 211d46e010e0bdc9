//! How one request travels to one node and its answer back: no retries, no time-outs, no meaning.
//!
//! A transport's one promise is to be honest about failure: [`SendError::NotSent`] only where not a byte of the
//! request can have reached a node. All that may be repeated hangs on this difference.
mod frames;

use crate::call::AnswerBytes;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited, combinators::UnsyncBoxBody};
use hyper::rt::Executor;
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioTimer,
};
use std::{error::Error, fmt, pin::Pin, sync::Arc, time::Duration};
use tokio_util::task::TaskTracker;

/// The most bytes of an answer's body, where a request says nothing else.
const MAX_ANSWER_BYTES: usize = 64 << 20;
/// How long an unused connection is kept.
const IDLE: Duration = Duration::from_secs(30);
/// For how long a shared connection may be silent while calls are under way on it before the node is asked whether it is there, and how long it may take to say so.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// Nothing of the request left: nothing has happened.
    #[error("not sent: {0}")]
    NotSent(String),
    /// It may have arrived and been done.
    #[error("no answer: {0}")]
    NoAnswer(String),
}

/// One exchange under way. Dropping it gives up the answer, not what the node does.
pub type Exchange = Pin<Box<dyn Future<Output = Result<http::Response<Bytes>, SendError>> + Send>>;

/// The body of an answer as it arrives.
pub type Chunks = UnsyncBoxBody<Bytes, SendError>;

/// One exchange under way whose answer is read as it arrives.
pub type StreamExchange = Pin<Box<dyn Future<Output = Result<http::Response<Chunks>, SendError>> + Send>>;

/// Carries one request to the node that its absolute URI names.
///
/// There are two: HTTP over TCP or TLS, and in tests a cluster within the process on a clock turned by hand.
pub trait Transport: fmt::Debug + Send + Sync + 'static {
    /// Starts an exchange. A request whose exchange was never polled has not been sent.
    fn send(&self, request: http::Request<Bytes>) -> Exchange;

    /// Starts an exchange whose answer has no end, or one that is far away.
    ///
    /// A transport that doesn't say otherwise reads the answer whole: streams that go on don't come through it.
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

#[cfg(feature = "tls")]
type Connector = hyper_rustls::HttpsConnector<HttpConnector>;
#[cfg(not(feature = "tls"))]
type Connector = HttpConnector;

/// HTTP over TCP, and TLS for `https://` nodes, with kept connections.
#[derive(Debug)]
pub(crate) struct Tcp {
    http: Client<Connector, Full<Bytes>>,
    /// For calls that share a connection. Streams have one for themselves: a node ends that of a reader who is too slow.
    shared: Option<Arc<frames::Shared>>,
}

/// How calls share connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Sharing {
    /// Each has one for itself (HTTP/1.1).
    #[default]
    InTurn,
    /// All to one node share one.
    AtOnce,
}

impl Tcp {
    #[cfg(not(feature = "tls"))]
    pub(crate) fn new(sharing: Sharing) -> Self {
        Self::over(tcp(), sharing)
    }

    #[cfg(feature = "tls")]
    pub(crate) fn with_tls(config: &rustls::ClientConfig, sharing: Sharing) -> Self {
        let mut tcp = tcp();
        tcp.enforce_http(false);
        let builder = hyper_rustls::HttpsConnectorBuilder::new().with_tls_config(config.clone());
        Self::over(builder.https_or_http().enable_http1().wrap_connector(tcp), sharing)
    }

    fn over(connector: Connector, sharing: Sharing) -> Self {
        let mut builder = Client::builder(Connections(TaskTracker::new()));
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE);
        let http = builder.build(connector.clone());
        let shared = (sharing == Sharing::AtOnce).then(|| Arc::new(frames::Shared::new(connector)));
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
        let most = request.extensions().get::<AnswerBytes>().map(|most| most.0);
        // Whoever says how long an answer may be expects a long one: it would hold up others.
        if let Some(shared) = self.shared.as_ref().filter(|_| most.is_none())
            && let Some(framed) = shared.framed(&request)
        {
            return Box::pin(Arc::clone(shared).send(framed));
        }
        let client = self.http.clone();
        Box::pin(async move {
            let answer = client.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
            let (head, body) = answer.into_parts();
            let body = Limited::new(body, most.unwrap_or(MAX_ANSWER_BYTES)).collect().await;
            let body = body.map_err(|error| SendError::NoAnswer(chain(&*error)))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        })
    }

    fn stream(&self, request: http::Request<Bytes>) -> StreamExchange {
        let client = self.http.clone();
        Box::pin(async move {
            let answer = client.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
            let broken = |error: hyper::Error| SendError::NoAnswer(chain(&error));
            Ok(answer.map(|body| body.map_err(broken).boxed_unsync()))
        })
    }
}

fn failed(error: &hyper_util::client::legacy::Error) -> SendError {
    if error.is_connect() { SendError::NotSent(chain(error)) } else { SendError::NoAnswer(chain(error)) }
}

/// Runs the connections of one client. They end with their sockets, or when the pool drops them.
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

/// An error with its causes: "client error (Connect): tcp connect error: connection refused".
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text.push_str(": ");
        text.push_str(&error.to_string());
        cause = error.source();
    }
    text
}
