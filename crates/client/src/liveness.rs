//! Liveness probes for a node that holds a long poll.
//!
//! A stopped or crashed node closes its connections, but a frozen or partitioned one does not, and the
//! request would hang for its whole wait. The client therefore probes the node periodically. Other requests
//! rely on the send timeout and are not probed.
use crate::{
    link::Link,
    transport::{Exchange, SendError},
};
use bytes::Bytes;
use http::uri::PathAndQuery;
use std::{pin::pin, time::Duration};
use tokio::time::{sleep, timeout};

/// Interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Awaits the exchange, and fails it if the node stops responding to probes.
pub(crate) async fn with_liveness_probe(
    exchange: Exchange,
    link: &Link,
    node: usize,
) -> Result<http::Response<Bytes>, SendError> {
    let absent = pin!(until_unresponsive(link, node));
    tokio::select! {
        biased;
        result = exchange => result,
        () = absent => Err(SendError::NoAnswer("the node did not respond to a health check".to_owned())),
    }
}

async fn until_unresponsive(link: &Link, node: usize) {
    loop {
        sleep(PROBE_INTERVAL).await;
        let mut question = http::Request::new(Bytes::new());
        *question.uri_mut() = link.ring.url(node).join(&PathAndQuery::from_static("/healthz"));
        let response = timeout(PROBE_TIMEOUT, link.transport.send(question)).await;
        // Any response proves liveness, regardless of its status.
        if !matches!(response, Ok(Ok(_))) {
            return;
        }
    }
}
