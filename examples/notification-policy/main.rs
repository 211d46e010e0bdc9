//! A target service for notification policies. Every change requires a valid grant and the expected version.
//! The guard performs these checks, so this file contains only the service logic.
//!
//! `cargo run --example notification-policy -- --cluster http://127.0.0.1:7101 --db policies.sqlite`
use clap::Parser;
use example_common::{guard, serve};
use example_notification_policy::{router, unguarded};
use ringfence_guard::{protocol::Tenant, sqlite};
use std::{
    error::Error,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
};

#[derive(Parser)]
struct Options {
    /// Address to listen on. Port 0 selects a free port.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Comma-separated node URLs of the cluster that issues grants.
    #[arg(long, value_delimiter = ',', required_unless_present = "unguarded")]
    cluster: Vec<String>,
    /// Tenant whose grants are accepted.
    #[arg(long, default_value = "default")]
    tenant: Tenant,
    /// SQLite file for the policies and the guard's high-water marks.
    #[arg(long)]
    db: PathBuf,
    /// A token with the `target` role. With it the service follows revoked leases and withdrawn approvals.
    #[arg(long)]
    token: Option<String>,
    /// Serve the same API without the guard, to demonstrate the failures it prevents.
    #[arg(long)]
    unguarded: bool,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let options = Options::parse();
    let db = sqlite::open(&options.db)?;
    if options.unguarded {
        return serve(options.listen, unguarded::router(db)?).await;
    }
    let store = Arc::new(Mutex::new(sqlite::open(&options.db)?));
    let guard = guard(&options.cluster, options.token.as_deref(), options.tenant, store).await?;
    serve(options.listen, router(guard, db)?).await
}
