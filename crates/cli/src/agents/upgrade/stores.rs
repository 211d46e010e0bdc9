//! Reads the intent stores of Python's and TypeScript's `once`.
//!
//! A slot has up to three files, written in this order: its key, its start and its ending. It has a further set for each
//! further cluster, which Python keeps in `clusters/*/` and TypeScript under a number.
use super::files::{files_in, is_hex, read, unreadable};
use crate::shared::failure::Failure;
use ringfence_protocol::{Action, api::CompleteOperation};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The reference of a result that the SDKs cannot replay.
pub(super) const NOT_STORED: &str = "result not stored";
/// TypeScript's reference for `undefined`.
const UNDEFINED: &str = "no return value";

/// The call that a record is about. The oldest records have none of these members.
#[derive(Debug, Clone, Default, Deserialize)]
pub(super) struct Binding {
    pub(super) cluster: Option<String>,
    pub(super) tenant: Option<String>,
    /// The fingerprint of the call, with an empty tenant.
    pub(super) command: Option<String>,
    key: Option<String>,
}

#[derive(Deserialize)]
struct Record {
    format: u64,
    slot: String,
    value: Value,
    #[serde(default)]
    binding: Binding,
}

/// One set of a slot's files.
#[derive(Debug, Default)]
pub(super) struct Records {
    pub(super) key: Option<String>,
    pub(super) has_started: bool,
    pub(super) ending: Option<CompleteOperation>,
    pub(super) binding: Binding,
}

/// A slot, or a key that a program has requested for its own use.
#[derive(Debug)]
pub(super) struct Slot {
    pub(super) action: Option<Action>,
    pub(super) name: String,
    pub(super) records: Vec<Records>,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Key,
    Started,
    Ending,
}

/// Returns what a file holds, the name that it shares with its set, and whether TypeScript wrote it.
fn classify(file: &Path) -> Option<(Kind, PathBuf, bool)> {
    let name = file.file_name()?.to_str()?;
    let (name, is_typescript) = name.strip_suffix(".json").map_or((name, false), |name| (name, true));
    let (set, kind) = name.rsplit_once('.').filter(|_| name.get(..64).is_some_and(is_hex))?;
    let kind = match kind {
        "key" => Kind::Key,
        "started" => Kind::Started,
        "ending" | "outcome" => Kind::Ending,
        _ => return None,
    };
    Some((kind, file.with_file_name(set), is_typescript))
}

/// Converts TypeScript's outcome to the form that the cluster and Python's store have.
fn ending_of(outcome: &Value) -> Value {
    let result = match (outcome["omitted"] == true, outcome["empty"] == true) {
        (true, _) => json!({"status": outcome["status"], "reference": NOT_STORED}),
        (false, true) => json!({"status": outcome["status"], "reference": UNDEFINED}),
        (false, false) => json!({"status": outcome["status"], "body": outcome["body"]}),
    };
    json!({"state": outcome["state"], "result": result})
}

impl Records {
    fn add(&mut self, kind: Kind, record: Record, is_typescript: bool) -> Result<(), serde_json::Error> {
        let Record { value, binding, .. } = record;
        if kind == Kind::Key {
            self.key = self.key.take().or_else(|| value.as_str().map(str::to_owned));
            return Ok(());
        }
        if kind == Kind::Ending {
            self.ending =
                Some(serde_json::from_value(if is_typescript { ending_of(&value) } else { value })?);
        }

        self.has_started = true;
        if binding.command.is_some() {
            self.key = binding.key.clone().or(self.key.take());
            self.binding = binding;
        }
        Ok(())
    }
}

/// Returns the slots of a directory. Fails if any record is unreadable, because its effect may have happened.
pub(super) fn slots_in(directory: &Path) -> Result<Vec<Slot>, Failure> {
    let mut files = files_in(directory)?;
    for branch in files_in(&directory.join("clusters"))? {
        files.extend(files_in(&branch)?);
    }

    let mut slots = BTreeMap::<_, BTreeMap<PathBuf, Records>>::new();
    for file in files {
        let Some((kind, set, is_typescript)) = classify(&file) else { continue };
        let record: Record = read(&file)?;
        if !matches!(record.format, 1 | 2) {
            return Err(unreadable(&file, &format!("its format is {}", record.format)));
        }

        let parts = record.slot.split_once(if is_typescript { ' ' } else { '/' });
        let (action, name) = parts
            .and_then(|(action, name)| Some((Some(action.parse::<Action>().ok()?), name.to_owned())))
            .unwrap_or_else(|| (None, record.slot.clone()));
        let records = slots.entry((action, name)).or_default().entry(set).or_default();
        records.add(kind, record, is_typescript).map_err(|error| unreadable(&file, &error))?;
    }

    let slots = slots.into_iter();
    Ok(slots
        .map(|((action, name), sets)| Slot { action, name, records: sets.into_values().collect() })
        .collect())
}
