//! What every example service needs and none is about: its options, the guard, a listener.
mod cluster;

use axum::Router;
use clap::Parser;
use ringfence_guard::protocol::body::TargetEvent;
use ringfence_guard::{Guard, http::GuardLayer, protocol::Tenant};
use std::{error::Error, net::SocketAddr};

#[derive(Debug, Clone, Parser)]
pub(crate) struct Options {
    /// Where to listen; port 0 lets the system choose.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Nodes of the cluster whose grants are taken.
    #[arg(long, value_delimiter = ',', required = true)]
    pub(crate) cluster: Vec<String>,
    /// The tenant whose grants are taken.
    #[arg(long, default_value = "default")]
    tenant: Tenant,
    /// The database with the service's data, the guard's marks and its records: a SQLite file, or where an example says so
    /// how to connect to PostgreSQL.
    #[arg(long)]
    pub(crate) db: String,
    /// A token with the `target` role. With it the service follows revoked leases and withdrawn approvals.
    #[arg(long)]
    pub(crate) token: Option<String>,
}

impl Options {
    /// A guard that trusts the cluster.
    pub(crate) async fn guard(&self) -> Result<Guard, Box<dyn Error>> {
        cluster::guard(self.cluster.clone(), self.tenant.clone()).await
    }

    /// Serves routes behind the guard until it is stopped.
    pub(crate) async fn serve<E: std::fmt::Debug>(
        self,
        guard: Guard,
        routes: Router,
        record: impl AsyncFn(Vec<TargetEvent>) -> Result<(), E>,
    ) -> Result<(), Box<dyn Error>> {
        let serving = cluster::serve(self.listen, routes.route_layer(GuardLayer::new(guard).with_previews()));
        tokio::try_join!(serving, cluster::follow(&self.cluster, self.token.as_deref(), record)).map(drop)
    }
}
