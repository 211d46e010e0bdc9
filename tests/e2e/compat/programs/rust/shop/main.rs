//! A protected shop, an orchestrator that assigns a discount, and the worker that applies it.
//!
//! `docs/guides/rust-jobs.md` runs all three, and `docs/guides/job-approvals.md` adds a takeover and an approval.
mod orchestrator;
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
    /// Assign the job of discounting a product, with an `orchestrator` token, and print its ID.
    Assign { sale: String, product: i32 },
    /// Work on that job, with an `orchestrator` token.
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
        Command::Assign { sale, product } => {
            writeln!(io::stdout(), "{}", orchestrator::assign(&Client::from_env()?, &sale, product).await?)?;
        }
        Command::Work { job, url, ttl } => {
            worker::work(&Client::from_env()?, job, &url, Duration::from_secs(ttl)).await?;
        }
    }
    Ok(())
}
