//! `ringfence op import`: migrates the intent stores of earlier releases.
mod import;
mod stores;
mod tasks;

use crate::shared::{
    failure::Failure,
    output,
    show::{Output, columns, print_result},
};
use futures_util::{StreamExt, stream};
use ringfence_client::{Client, Error, OperationFilter};
use ringfence_protocol::{api::Operation, idempotency::IdempotencyKey};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    fmt::Display,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
    time::Duration,
};

const NOT_IMPORTED: &str = "not_imported";
const CONCURRENT_SLOTS: usize = 16;
/// Long enough for the lease of an interrupted import to expire.
const LEASE_WAIT: Duration = Duration::from_mins(1);
const MAX_DURATION: Duration = Duration::from_hours(24);

/// A slot, or a step of a task.
#[derive(Debug, Serialize)]
struct Row {
    slot: String,
    outcome: String,
    detail: String,
}

impl Row {
    fn new(slot: impl Into<String>, outcome: &str, detail: impl Into<String>) -> Self {
        Self { slot: slot.into(), outcome: outcome.to_owned(), detail: detail.into() }
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn unreadable(file: &Path, error: &dyn Display) -> Failure {
    Failure::Local(format!(
        "failed to read {}: {error}; restore it, because an import without it can repeat an effect",
        file.display()
    ))
}

fn read<T: DeserializeOwned>(file: &Path) -> Result<T, Failure> {
    let bytes = fs::read(file).map_err(|error| unreadable(file, &error))?;
    serde_json::from_slice(&bytes).map_err(|error| unreadable(file, &error))
}

/// Returns the entries of a directory by name, or none if it does not exist.
fn files_in(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = fs::read_dir(directory).and_then(|entries| entries.map(|it| Ok(it?.path())).collect());
    let mut files: Vec<PathBuf> = match entries {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Vec::new()
        }
        entries => entries.map_err(|error| unreadable(directory, &error))?,
    };
    files.sort();
    Ok(files)
}

/// Returns the operation that the caller's principal has claimed with a key.
async fn find(client: &Client, key: &str) -> Result<Option<Operation>, Error> {
    let Ok(key) = IdempotencyKey::from_text(key) else { return Ok(None) };
    let filter = OperationFilter { key: Some(key), ..OperationFilter::default() };
    Ok(client.api().operations(&filter).await?.body.items.pop())
}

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
