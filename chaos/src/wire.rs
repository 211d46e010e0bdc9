//! HTTP transport with optional client-side fault injection.
//!
//! A *lost* response is dropped after the node has processed the request, so the client must not treat it as
//! a definite failure. A *doubled* request reaches the node twice.
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use rand::RngExt;
use ringfence_client::{Chunks, Exchange, SendError, StreamExchange, Transport};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

const MAX_RESPONSE_BYTES: usize = 64 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Rates of client-side faults.
#[derive(Debug, Default)]
pub(crate) struct ClientFaults {
    /// Dropped responses per 1,000 requests.
    pub(crate) lost: AtomicU32,
    /// Duplicates per 1,000 requests.
    pub(crate) doubled: AtomicU32,
    /// Agents that crash instead of releasing, per 1,000 leases.
    pub(crate) dying: AtomicU32,
}

impl ClientFaults {
    pub(crate) fn should_inject(of_thousand: &AtomicU32) -> bool {
        rand::rng().random_range(0..1000) < of_thousand.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Clone)]
pub(crate) struct ChaosTransport {
    http: Client<HttpConnector, Full<Bytes>>,
    client_faults: Arc<ClientFaults>,
}

impl ChaosTransport {
    pub(crate) fn new(client_faults: Arc<ClientFaults>) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        // Without a timeout, connecting to a deleted namespace would hang.
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let http = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(20))
            .build(tcp);
        Self { http, client_faults }
    }

    /// Sends one request without fault injection.
    pub(crate) async fn exchange(
        &self,
        request: http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, SendError> {
        let response = self.http.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
        let body = body.map_err(|error| SendError::NoAnswer(error.to_string()))?;
        Ok(http::Response::from_parts(head, body.to_bytes()))
    }
}

fn failed(error: &hyper_util::client::legacy::Error) -> SendError {
    let text = format!("{error:?}");
    if error.is_connect() { SendError::NotSent(text) } else { SendError::NoAnswer(text) }
}

impl Transport for ChaosTransport {
    fn send(&self, request: http::Request<Bytes>) -> Exchange {
        let wire = self.clone();
        Box::pin(async move {
            let twin = ClientFaults::should_inject(&wire.client_faults.doubled).then(|| request.clone());
            let response = match twin {
                // Return the response to the first request, like a proxy that resent it.
                Some(twin) => tokio::join!(wire.exchange(request), wire.exchange(twin)).0,
                None => wire.exchange(request).await,
            };
            if response.is_ok() && ClientFaults::should_inject(&wire.client_faults.lost) {
                return Err(SendError::NoAnswer("the response was dropped by fault injection".to_owned()));
            }
            response
        })
    }

    fn stream(&self, request: http::Request<Bytes>) -> StreamExchange {
        let http = self.http.clone();
        Box::pin(async move {
            let response = http.request(request.map(Full::new)).await.map_err(|error| failed(&error))?;
            let broken = |error: hyper::Error| SendError::NoAnswer(error.to_string());
            Ok(response.map(|body| -> Chunks { body.map_err(broken).boxed_unsync() }))
        })
    }
}
