//! Returns restored fields to their earlier managers, whose next server-side apply would otherwise conflict with the undo.
//!
//! The server gives every field that a write alters to that write's manager, so this takes a write of its own.
use serde_json::{Map, Value};

pub(super) const UNDO_MANAGER: &str = "ringfence-undo";

/// Returns the part of a set of fields that another set has too.
fn intersection(own: &Value, other: &Value) -> Map<String, Value> {
    let shared = |(name, below): (&String, &Value)| {
        let common = intersection(below, other.get(name)?);
        (below.as_object()?.is_empty() || !common.is_empty()).then(|| (name.clone(), common.into()))
    };
    own.as_object().into_iter().flatten().filter_map(shared).collect()
}

fn extend(fields: &mut Value, added: &Map<String, Value>) {
    let Some(fields) = fields.as_object_mut() else { return };
    for (name, below) in added.iter().filter_map(|(name, below)| Some((name, below.as_object()?))) {
        extend(fields.entry(name).or_insert_with(|| Map::new().into()), below);
    }
}

/// Returns the `managedFields` without the undo, or `None` if they need no change.
pub(super) fn without_undo(earlier: &[Value], present: &[Value]) -> Option<Vec<Value>> {
    let (undos, mut entries): (Vec<_>, Vec<_>) =
        present.iter().cloned().partition(|entry| entry["manager"] == UNDO_MANAGER);
    let restored = &undos.first()?["fieldsV1"];

    for old in earlier.iter().filter(|old| old["manager"] != UNDO_MANAGER) {
        let fields = intersection(&old["fieldsV1"], restored);
        let is_same = |entry: &&mut Value| {
            ["manager", "operation", "subresource"].iter().all(|it| entry[it] == old[it])
        };
        if let Some(entry) = entries.iter_mut().find(is_same).and_then(|entry| entry.get_mut("fieldsV1")) {
            extend(entry, &fields);
        } else if !fields.is_empty() {
            let mut entry = old.clone();
            entry["fieldsV1"] = fields.into();
            entries.push(entry);
        }
    }

    // The server ignores an empty list.
    (!entries.is_empty()).then_some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_restored_fields_return_to_their_manager() {
        let entry = |manager: &str, fields: &[&str]| {
            let fields: Map<_, _> = fields.iter().map(|name| (format!("f:{name}"), json!({}))).collect();
            json!({"manager": manager, "fieldsV1": {"f:data": fields}})
        };
        let earlier = [entry("helm", &["a", "b", "c"]), entry("ci", &["d"])];
        let present = [entry("helm", &["a"]), entry("person", &["c"]), entry(UNDO_MANAGER, &["b", "d"])];

        let expected = [entry("helm", &["a", "b"]), entry("person", &["c"]), entry("ci", &["d"])];
        assert_eq!(without_undo(&earlier, &present).unwrap(), expected);
        assert_eq!(without_undo(&earlier, &expected), None);
    }
}
