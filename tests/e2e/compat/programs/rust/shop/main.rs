//! A protected shop whose routes compare versions, and a worker that applies a discount.
mod service;
mod worker;

use anyhow::Result;
use clap::Parser;
use ringfence_client::{Client, ClientBuilder, Role, RunId};
use std::{
    io::{self, Write},
    time::Duration,
};
use tokio::net::TcpListener;

/// Each command finds the cluster through `RINGFENCE_DIR`, or `RINGFENCE_URL` and `RINGFENCE_TOKEN`.
#[derive(Parser)]
enum Command {
    /// Serve the shop, with a `target` token.
    Serve {
        /// URL of a PostgreSQL database.
        database: String,
        #[arg(long, default_value = "127.0.0.1:8080")]
        listen: String,
    },
    /// Discount a product in a job from `ringfence job assign`, with an `orchestrator` token.
    Work {
        job: RunId,
        /// URL of the product.
        url: String,
        /// Seconds after this worker's crash at which another can take over.
        #[arg(long, default_value_t = 5)]
        ttl: u64,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    let command = Command::parse();
    tracing_subscriber::fmt().with_env_filter("warn").with_writer(io::stderr).init();

    match command {
        Command::Serve { database, listen } => {
            let client = ClientBuilder::from_env(Role::Target)?.build()?;
            let (app, listener) =
                (service::start(&database, client).await?, TcpListener::bind(listen).await?);
            writeln!(io::stdout(), "listening on http://{}", listener.local_addr()?)?;
            axum::serve(listener, app).await?;
        }
        Command::Work { job, url, ttl } => {
            worker::work(&Client::from_env()?, job, &url, Duration::from_secs(ttl)).await?;
        }
    }
    Ok(())
}
