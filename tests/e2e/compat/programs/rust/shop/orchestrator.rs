//! The orchestrator, which decides what a job may write.
use anyhow::Result;
use ringfence_client::Client;
use ringfence_protocol::{
    Mode, RunId,
    api::{Actions, CreateAssignment, WriteSetEntry},
};

/// The name identifies the job, so a product is discounted only once in a sale.
pub(crate) async fn assign(client: &Client, sale: &str, product: i32) -> Result<RunId> {
    let scope = format!("product/{product}").parse()?;
    let write_set = vec![WriteSetEntry { scope, mode: Mode::Exclusive, actions: Actions::ANY }];
    let request = CreateAssignment::new(format!("{sale}-{product}").parse()?, write_set);
    Ok(client.assign_job(&request).await?.body.id)
}
