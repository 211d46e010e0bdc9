//! The orchestrator, which decides what a job may write.
use anyhow::Result;
use ringfence_client::{Client, RunId};

/// The name identifies the job, so a product is discounted only once in a sale.
pub(crate) async fn assign(client: &Client, sale: &str, product: i32) -> Result<RunId> {
    let id = client.new_job(&format!("{sale}-{product}"), format!("product/{product}")).await?;
    Ok(id)
}
