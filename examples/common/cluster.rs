//! What ties an example service to the cluster, and to those who call it.
use axum::Router;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use ringfence_guard::protocol::body::TargetEvent;
use ringfence_guard::protocol::{Tenant, json, jws::Jwks};
use ringfence_guard::{Guard, Keys, Verifier, keys::FetchError};
use std::{error::Error, io::Write, net::SocketAddr, sync::Arc, time::Duration};

/// A guard that takes the grants of this tenant from the cluster of these nodes, one of which must answer.
///
/// A service that has to start while the cluster is down keeps the keys with its deployment: `Keys::pinned(id, &kept)?.fetched_from(…)`.
pub(crate) async fn guard(nodes: Vec<String>, tenant: Tenant) -> Result<Guard, Box<dyn Error>> {
    let keys = Keys::from_source(move || fetch_keys(nodes.clone())).await?;
    Ok(Guard::new(Verifier::new(Arc::new(keys), tenant)))
}

/// Serves until it is stopped, and says where.
pub(crate) async fn serve(listen: SocketAddr, service: Router) -> Result<(), Box<dyn Error>> {
    let listener = tokio::net::TcpListener::bind(listen).await?;
    writeln!(std::io::stdout(), "listening http://{}", listener.local_addr()?)?;
    Ok(axum::serve(listener, service).await?)
}

/// The keys from the first node that answers.
async fn fetch_keys(nodes: Vec<String>) -> Result<Jwks, FetchError> {
    let client = Client::builder(TokioExecutor::new()).build_http::<Empty<&[u8]>>();
    let fetch = async |node: &str| {
        let uri = format!("{}/.well-known/jwks.json", node.trim_end_matches('/')).parse()?;
        let answer = client.get(uri).await?;
        let body = Limited::new(answer, 1 << 20).collect().await?.to_bytes();
        Ok::<Jwks, Box<dyn Error + Send + Sync>>(json::from_slice(&body)?)
    };
    let mut why = Vec::new();
    for node in &nodes {
        match tokio::time::timeout(Duration::from_secs(2), fetch(node)).await {
            Ok(Ok(keys)) => return Ok(keys),
            Ok(Err(error)) => why.push(format!("{node}: {error}")),
            Err(_) => why.push(format!("{node}: no answer in time")),
        }
    }
    Err(FetchError::new(format!("no node gave its keys ({})", why.join("; "))))
}

/// Passes each message of the fences stream to `record`, so that revoked leases and withdrawn approvals are rejected
/// before they expire. Returns only if the cluster rejects the token. Does nothing without a token.
pub(crate) async fn follow<E: std::fmt::Debug>(
    nodes: &[String],
    token: Option<&str>,
    record: impl AsyncFn(Vec<TargetEvent>) -> Result<(), E>,
) -> Result<(), Box<dyn Error>> {
    let Some(token) = token else { return std::future::pending().await };
    let mut stream = ringfence_client::Client::new(nodes, token)?.target_events(None);
    loop {
        let events = stream.next().await?.events;
        while !events.is_empty()
            && let Err(error) = record(events.clone()).await
        {
            writeln!(std::io::stderr(), "failed to record fence events, retrying: {error:?}")?;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}
