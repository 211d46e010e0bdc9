//! Setup shared by the example services: options, guard and listener.
pub mod store;

use axum::Router;
use clap::Parser;
use ringfence_guard::{
    Guard, Verifier,
    cluster::{self, Client, SharedStore},
    http::GuardLayer,
    protocol::Tenant,
};
use std::{error::Error, io::Write, net::SocketAddr, sync::Arc};

/// An example target for ringfence.
#[derive(Debug, Clone, Parser)]
pub struct Options {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Comma-separated node URLs of the cluster that issues grants.
    #[arg(long, value_delimiter = ',', required = true)]
    pub cluster: Vec<String>,
    /// Tenant whose grants are accepted.
    #[arg(long, default_value = "default")]
    tenant: Tenant,
    /// Database for the service's data and the guard's state: a SQLite file, or a connection string in
    /// PostgreSQL examples.
    #[arg(long)]
    pub db: String,
    /// A token with the `target` role. With it the service follows revoked leases and withdrawn approvals.
    #[arg(long)]
    pub token: Option<String>,
}

impl Options {
    /// Creates a guard that trusts the cluster's keys.
    pub async fn guard(&self, store: impl SharedStore) -> Result<Guard, Box<dyn Error>> {
        guard(&self.cluster, self.token.as_deref(), self.tenant.clone(), store).await
    }

    /// Serves `routes` behind the guard until the process stops.
    pub async fn serve(self, guard: Guard, routes: Router) -> Result<(), Box<dyn Error>> {
        serve(self.listen, routes.route_layer(GuardLayer::new(guard).with_previews())).await
    }
}

/// Connects a guard to the cluster. Without a token, it has fixed keys, and learns of no revocation.
pub async fn guard(
    nodes: &[String],
    token: Option<&str>,
    tenant: Tenant,
    store: impl SharedStore,
) -> Result<Guard, Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_max_level(tracing_subscriber::filter::LevelFilter::WARN)
        .with_writer(std::io::stderr)
        .init();
    let client = Client::builder().nodes(nodes);
    Ok(match token {
        Some(token) => Guard::connect(client.token(token).build()?, tenant, store).await?,
        None => Guard::new(Verifier::new(Arc::new(cluster::fixed_keys(&client.build()?).await?), tenant))
            .with_lookups(store),
    })
}

/// Prints the listen address and serves until the process stops.
pub async fn serve(listen: SocketAddr, service: Router) -> Result<(), Box<dyn Error>> {
    let listener = tokio::net::TcpListener::bind(listen).await?;
    writeln!(std::io::stdout(), "listening http://{}", listener.local_addr()?)?;
    Ok(axum::serve(listener, service).await?)
}
