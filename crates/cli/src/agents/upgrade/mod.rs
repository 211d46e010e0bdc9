//! `ringfence op import`: migrates the intent stores of earlier releases.
mod files;
mod import;
mod row;
mod stores;
mod tasks;

use crate::shared::{
    failure::Failure,
    output,
    show::{Output, columns, print_result},
};
use futures_util::{StreamExt, stream};
use ringfence_client::Client;
use row::{NOT_IMPORTED, Row};
use std::{path::Path, process::ExitCode, time::Duration};
const CONCURRENT_SLOTS: usize = 16;
/// Long enough for the lease of an interrupted import to expire.
const LEASE_WAIT: Duration = Duration::from_mins(1);
const MAX_DURATION: Duration = Duration::from_hours(24);

/// Returns the outcome of each slot, and the principal that now owns them.
async fn import_all(client: &Client, slots: &[stores::Slot]) -> Result<(Vec<Row>, String), Failure> {
    let keys = client.jwks().await?.body;
    let work = async |run: ringfence_client::RunHandle| {
        let owner = client.api().run(run.id()).await?.body;
        let lease = run.lease(format!("{}/**", import::SCOPE)).wait(LEASE_WAIT).await?;
        let importer = import::Importer {
            client,
            lease: lease.id(),
            cluster: keys["cluster"].as_str().unwrap_or_default(),
            tenant: owner.tenant.as_str(),
        };
        let rows =
            stream::iter(slots).map(|slot| importer.import(slot)).buffered(CONCURRENT_SLOTS).collect().await;
        Ok((rows, owner.created_by.to_string()))
    };
    client.start_run("op import").lifetime(MAX_DURATION).with(work).await
}

pub(super) async fn run(directory: &Path, client: &Client, how: Output) -> Result<ExitCode, Failure> {
    let slots = stores::slots_in(directory)?;
    let (rows, advice) = if slots.is_empty() {
        let advice =
            "Nothing was imported, because no client continues this task. Make only its missing writes.";
        (tasks::steps_in(directory, client).await?, advice.to_owned())
    } else {
        let (rows, owner) = Box::pin(import_all(client, &slots)).await?;
        (
            rows,
            format!("The slots belong to {owner}. Check each unknown one, and run `ringfence op resolve`."),
        )
    };
    if rows.is_empty() {
        let directory = directory.display();
        return Err(Failure::Usage(format!(
            "{directory} has no slots; pass the directory of an intent store"
        )));
    }

    let cells =
        || rows.iter().map(|row| vec![row.slot.clone(), row.outcome.clone(), row.detail.clone()]).collect();
    print_result(how, &serde_json::json!({"items": rows}), || {
        columns(&["SLOT", "OUTCOME", "DETAIL"], cells())
    })?;
    match rows.iter().filter(|row| row.outcome == NOT_IMPORTED).count() {
        0 => output::note(&advice),
        count => {
            return Err(Failure::Local(format!(
                "{count} of the slots were not imported, and could run again; fix the causes above, and import again"
            )));
        }
    }
    Ok(ExitCode::SUCCESS)
}
