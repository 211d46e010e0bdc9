//! Cluster connection and HTTP listener shared by the example services.
use axum::Router;
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use ringfence_guard::protocol::body::TargetEvent;
use ringfence_guard::protocol::{Tenant, json, jws::Jwks};
use ringfence_guard::{Guard, Keys, Verifier, verify::keys::FetchError};
use std::{error::Error, io::Write, net::SocketAddr, sync::Arc, time::Duration};

/// Creates a guard that accepts the cluster's grants for `tenant`. At least one of `nodes` must be reachable.
///
/// To start while the cluster is down, deploy the keys with the service:
/// `Keys::pinned(id, &kept)?.fetched_from(…)`.
pub async fn guard(nodes: Vec<String>, tenant: Tenant) -> Result<Guard, Box<dyn Error>> {
    let keys = Keys::from_source(move || fetch_keys(nodes.clone())).await?;
    Ok(Guard::new(Verifier::new(Arc::new(keys), tenant)))
}

/// Prints the listen address and serves until the process stops.
pub async fn serve(listen: SocketAddr, service: Router) -> Result<(), Box<dyn Error>> {
    let listener = tokio::net::TcpListener::bind(listen).await?;
    writeln!(std::io::stdout(), "listening http://{}", listener.local_addr()?)?;
    Ok(axum::serve(listener, service).await?)
}

/// Fetches the public keys from the first node that responds.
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
            Err(_) => why.push(format!("{node}: request timed out")),
        }
    }
    Err(FetchError::new(format!(
        "failed to fetch the public keys from any node ({}); check --cluster",
        why.join("; ")
    )))
}

/// Passes each message of the fences stream to `record`, so that revoked leases and withdrawn approvals are rejected
/// before they expire. Returns only if the cluster rejects the token. Does nothing without a token.
pub async fn follow<E: std::fmt::Debug>(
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
