//! Lists the task in an intent store of the Rust agent, or of `ringfence mcp --intent-store`.
//!
//! No client continues such a task, so a person must see which of its steps have taken effect.
use super::{
    files::{files_in, is_hex, read, unreadable},
    row::{Row, find},
};
use crate::shared::failure::Failure;
use ringfence_client::Client;
use ringfence_protocol::ErrorCode;
use serde::Deserialize;
use serde_json::Value;
use std::path::Path;

#[derive(Deserialize)]
struct Record {
    number: u64,
    key: String,
    slot: Option<String>,
    intent: Value,
    sendings: u64,
    /// The endings of a saga's writes, in which its compensations follow the failed step.
    #[serde(default)]
    written: Vec<Value>,
    #[serde(default)]
    ending: Value,
    standing: Value,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("-")
}

fn write_of(step: &Value) -> String {
    format!("{} on {}", text(&step["action"]), text(&step["resource"]))
}

/// Returns the state of a key's operation, which can have changed since the store recorded it.
async fn state_in_cluster(client: &Client, key: &str) -> Result<Option<String>, Failure> {
    match find(client, key).await {
        Err(error) if error.code() == Some(ErrorCode::KeyRetired) => Ok(None),
        found => Ok(found?.map(|operation| operation.state.to_string())),
    }
}

impl Record {
    async fn outcome(&self, client: &Client) -> Result<String, Failure> {
        if let Some(state) = self.ending["state"].as_str() {
            return Ok(state.to_owned());
        }
        if let Some(state) = state_in_cluster(client, &self.key).await? {
            return Ok(state);
        }
        let outcome = match self.standing["heard"]["operation"]["state"].as_str() {
            Some(state @ ("succeeded" | "failed" | "canceled")) => state,
            Some(_) | None if self.sendings == 0 => "not_started",
            Some(_) | None => "unknown",
        };
        Ok(outcome.to_owned())
    }

    fn saga_rows(&self, name: &str) -> Vec<Row> {
        let steps = self.intent["operation"]["steps"].as_array().map_or(&[][..], Vec::as_slice);
        let failed = self.written.iter().position(|ending| ending["state"] == "failed");

        let mut rows = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            let undo = failed
                .filter(|failed| index < *failed)
                .and_then(|failed| self.written.get(2 * failed - index));
            let outcome = match self.written.get(index) {
                _ if failed.is_some_and(|failed| index > failed) => "not_started",
                Some(_) if undo.is_some_and(|undo| undo["state"] == "succeeded") => "undone",
                Some(ending) => text(&ending["state"]),
                None if index == self.written.len() && self.sendings > 0 => "unknown",
                None => "not_started",
            };
            rows.push(Row::new(format!("{name} #{}", index + 1), outcome, write_of(step)));
        }
        rows
    }
}

/// Returns the operations of the task, oldest first, and then its gateway calls.
pub(super) async fn steps_in(directory: &Path, client: &Client) -> Result<Vec<Row>, Failure> {
    let stem = |file: &Path, suffix| Some(file.file_name()?.to_str()?.strip_suffix(suffix)?.to_owned());

    let mut records = Vec::new();
    for file in files_in(directory)? {
        if stem(&file, ".json").is_some_and(|key| key.len() == 32 && is_hex(&key)) {
            records.push(read::<Record>(&file)?);
        }
    }
    records.sort_by_key(|record| record.number);

    let mut rows = Vec::new();
    for record in records.iter().filter(|record| record.intent["operation"].is_object()) {
        let name = record.slot.as_ref().unwrap_or(&record.key);
        rows.push(Row::new(name, &record.outcome(client).await?, write_of(&record.intent["operation"])));
        rows.extend(record.saga_rows(name));
    }

    for file in files_in(&directory.join("gateway"))? {
        let Some(name) = stem(&file, ".key") else { continue };
        let key = std::fs::read_to_string(&file).map_err(|error| unreadable(&file, &error))?;
        let state = state_in_cluster(client, key.trim()).await?;
        rows.push(Row::new(
            name,
            state.as_deref().unwrap_or("unknown"),
            format!("gateway call with the key {}", key.trim()),
        ));
    }
    Ok(rows)
}
