//! Setup shared by the example services: options, guard and listener.
pub mod cluster;
pub mod store;

use axum::Router;
use clap::Parser;
use ringfence_guard::protocol::body::TargetEvent;
use ringfence_guard::{Guard, http::GuardLayer, protocol::Tenant};
use std::{error::Error, net::SocketAddr};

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
    pub async fn guard(&self) -> Result<Guard, Box<dyn Error>> {
        cluster::guard(self.cluster.clone(), self.tenant.clone()).await
    }

    /// Serves `routes` behind the guard until the process stops.
    pub async fn serve<E: std::fmt::Debug>(
        self,
        guard: Guard,
        routes: Router,
        record: impl AsyncFn(Vec<TargetEvent>) -> Result<(), E>,
    ) -> Result<(), Box<dyn Error>> {
        let serving = cluster::serve(self.listen, routes.route_layer(GuardLayer::new(guard).with_previews()));
        tokio::try_join!(serving, cluster::follow(&self.cluster, self.token.as_deref(), record)).map(drop)
    }
}
