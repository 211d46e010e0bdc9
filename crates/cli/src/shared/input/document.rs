//! YAML and JSON documents, parsed as strictly as a request body.
use super::flags::{duration_ms, keyword};
use crate::shared::failure::Failure;
use ringfence_input::{
    file::{self, MAX_DOCUMENT_BYTES, MAX_OPENAPI_BYTES},
    look_alike::LookAlike,
    yaml,
};
use ringfence_protocol::{Problem, api::CreateOperation, json};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use std::{fmt::Display, fs::File, io, path::Path};

/// Reads a request body from a file, or from standard input for `-`.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    parse(path, json::from_slice)
}

/// Reads the body of `POST /v1/operations`.
pub(crate) fn read_operation(path: &Path) -> Result<CreateOperation, Failure> {
    let operation = parse(path, CreateOperation::from_json)?;
    if !operation.steps.is_empty() {
        return Err(failed(
            path,
            "an operation can no longer have `steps`; use a job whose steps undo others",
        ));
    }
    Ok(operation)
}

/// Reads a service's discovery document.
pub(crate) fn read_discovery(path: &Path) -> Result<Value, Failure> {
    parse_lenient(path, &read_text(path, MAX_OPENAPI_BYTES)?)
}

/// Parses another service's document, whose values are neither stored nor sent.
pub(super) fn parse_lenient(path: &Path, text: &str) -> Result<Value, Failure> {
    if is_json(path, text) {
        json::from_slice(text.as_bytes()).map_err(|problem| malformed(path, text, &problem))
    } else {
        yaml::check_characters(text).and_then(|()| yaml::lenient(text)).map_err(|error| failed(path, error))
    }
}

pub(crate) fn read_text(path: &Path, max_bytes: u64) -> Result<String, Failure> {
    let text = if path == Path::new("-") {
        file::read_text(io::stdin().lock(), max_bytes)
    } else {
        File::open(path).and_then(|file| file::read_text(file, max_bytes))
    };
    let text = text.map_err(|error| failed(path, error))?;
    if text.trim().is_empty() { Err(failed(path, "the file is empty; check the path")) } else { Ok(text) }
}

fn parse<T>(path: &Path, from_json: fn(&[u8]) -> Result<T, Problem>) -> Result<T, Failure> {
    parse_text(path, &read_text(path, MAX_DOCUMENT_BYTES)?, from_json)
}

/// Returns the line of the list item that a field such as `rules[2].scope` is in.
pub(crate) fn line_of(text: &str, field: &str) -> Option<usize> {
    let (list, rest) = field.split_once('[')?;
    yaml::line_of_item(text, list, rest.split_once(']')?.0.parse().ok()?)
}

pub(crate) fn parse_text<T>(
    path: &Path,
    text: &str,
    from_json: fn(&[u8]) -> Result<T, Problem>,
) -> Result<T, Failure> {
    let json = if is_json(path, text) {
        text.to_owned()
    } else {
        yaml::to_json(text).map_err(|error| failed(path, error))?
    };
    let mut document =
        json::value_from_slice(json.as_bytes()).map_err(|problem| malformed(path, &json, &problem))?;
    normalize("", &mut document).map_err(|error| failed(path, error))?;
    from_json(document.to_string().as_bytes()).map_err(|mut problem| {
        problem.detail.extend(
            problem
                .field
                .as_ref()
                .and_then(|field| line_of(text, field))
                .map(|line| format!(" (line {line})")),
        );
        rejected(path, &problem)
    })
}

/// Converts values that have one plain meaning to the type of their field. Commands are never changed.
fn normalize(field: &str, value: &mut Value) -> Result<(), String> {
    match (field, &mut *value) {
        ("command", Value::String(text)) if serde_json::from_str::<serde_json::Map<_, _>>(text).is_ok() => {
            return Err(
                "`command` is a string that contains JSON; write the object without quotes or `|`".to_owned()
            );
        }
        ("command" | "body", _) => {}
        (_, Value::Object(members)) => {
            for (field, member) in members {
                normalize(field, member)?;
            }
        }
        ("when", Value::String(text)) => *value = text.split(',').map(keyword).collect(),
        ("when", Value::Array(items)) => items.iter_mut().try_for_each(|item| normalize("mode", item))?,
        ("when" | "approval_after", Value::Null) => {
            return Err(format!("`{field}` is empty; give it a value, or remove it"));
        }
        (_, Value::Array(items)) => items.iter_mut().try_for_each(|item| normalize("", item))?,
        ("mode" | "statement", Value::String(text)) => *text = keyword(text),
        ("approval" | "lease", Value::String(text))
            if !text.contains(|character: char| character.is_ascii_digit()) =>
        {
            *text = keyword(text);
        }
        ("actions" | "require" | "registered", Value::String(text)) => {
            *value = text.split(',').map(str::trim).collect();
        }
        ("show" | "immutable" | "exact", Value::String(text)) if !text.contains(',') => {
            *value = [value.take()].into();
        }
        ("expected_version" | "business_key" | "name", Value::Number(number)) if number.is_u64() => {
            *value = number.to_string().into();
        }
        (_, Value::String(text)) if field.ends_with("_ms") => {
            let milliseconds = text.trim().parse().or_else(|_| duration_ms(text));
            *value = milliseconds.map_err(|error| format!("{field}: {error}"))?.into();
        }
        (_, Value::String(text)) if yaml::BOOLEAN_FIELDS.contains(&field) => match keyword(text).as_str() {
            "true" | "yes" | "y" | "on" => *value = true.into(),
            "false" | "no" | "n" | "off" => *value = false.into(),
            _ => {}
        },
        _ => {}
    }
    Ok(())
}

fn is_json(path: &Path, text: &str) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json"))
        || serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn failed(path: &Path, error: impl Display) -> Failure {
    Failure::local(&path.display().to_string(), error)
}

fn malformed(path: &Path, json: &str, problem: &Problem) -> Failure {
    LookAlike::in_toml_or_json(json).map_or_else(|| rejected(path, problem), |found| failed(path, found))
}

fn rejected(path: &Path, problem: &Problem) -> Failure {
    match &problem.field {
        Some(field) => failed(path, format!("{field}: {}", problem.detail)),
        None => failed(path, &problem.detail),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::api::Plan;

    fn parsed(yaml: &str) -> Result<Plan, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, yaml).unwrap();
        read(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn values_take_the_type_of_their_field_except_in_commands() {
        let mut document = serde_json::json!({"approval": "Per-Operation", "actions": "a, b", "max_ttl_ms": "1m", "reversible": "no", "command": {"mode": "X"}});
        normalize("", &mut document).unwrap();
        assert_eq!(
            document,
            serde_json::json!({"approval": "per_operation", "actions": ["a", "b"], "max_ttl_ms": 60_000, "reversible": false, "command": {"mode": "X"}})
        );
        assert!(normalize("command", &mut "{}".into()).is_err());
    }

    #[test]
    fn yaml_and_json_parse_to_the_same_value() {
        let yaml = "jobs:\n- name: a\n  write_set:\n  - {scope: a/b/**, mode: shared, actions: [read]}\n";
        let json =
            r#"{"jobs":[{"name":"a","write_set":[{"scope":"a/b/**","mode":"shared","actions":["read"]}]}]}"#;
        assert_eq!(parsed(yaml).unwrap(), parsed(json).unwrap());
        assert!(parsed(yaml).unwrap().against_live);
    }

    #[test]
    fn duplicate_and_unknown_keys_are_rejected() {
        for (yaml, part) in [
            ("jobs: []\njobs: []\n", "duplicate"),
            ("jobs: []\nagainst_life: true\n", "against_life: unknown field"),
            ("jobs: []\nagainst_live: yes please\n", "against_live: "),
            ("jobs:\n- name: 1.5\n  write_set: []\n", "jobs[0].name: "),
            ("jobs: [", "line 1"),
        ] {
            let refused = parsed(yaml).unwrap_err();
            assert!(refused.contains(part), "{yaml}: {refused}");
        }
    }
}
