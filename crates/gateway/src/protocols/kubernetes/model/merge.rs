//! The three-way merge that takes one writer's change out of an object. Nothing here does I/O.
use super::object::{LAST_APPLIED, item_names};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Returns `current` without the change from `before` to `after`, or `None` if a later change overlaps with that.
/// `null` stands for a missing value.
pub(super) fn revert(before: &Value, after: &Value, current: &Value) -> Option<Value> {
    if before == after || current == before {
        return Some(current.clone());
    }
    if current == after {
        return Some(before.clone());
    }

    let sides = [before, after, current];
    if sides.iter().all(|side| side.is_object() || side.is_null()) {
        revert_members(sides)
    } else if sides.iter().all(|side| side.is_array() || side.is_null()) {
        revert_items(sides.map(|side| side.as_array().map_or(&[][..], Vec::as_slice)))
    } else {
        None
    }
}

fn revert_members([before, after, current]: [&Value; 3]) -> Option<Value> {
    let mut merged = current.as_object().cloned().unwrap_or_default();
    for name in
        BTreeSet::from_iter([before, after].into_iter().filter_map(Value::as_object).flat_map(Map::keys))
    {
        match revert(&before[name], &after[name], &current[name]) {
            Some(value) if value == current[name] => None,
            Some(Value::Null) => merged.remove(name),
            Some(value) => merged.insert(name.clone(), value),
            // Every `kubectl apply` rewrites this, whichever fields it changes.
            None if name == LAST_APPLIED => None,
            None => return None,
        };
    }

    // Another writer has removed the whole value, and a part of it must not return.
    if current.is_null() && !merged.is_empty() {
        return None;
    }
    Some(if merged.is_empty() && (before.is_null() || current.is_null()) {
        Value::Null
    } else {
        merged.into()
    })
}

/// Merges lists whose items have names. Any other list is one value.
fn revert_items([before, after, current]: [&[Value]; 3]) -> Option<Value> {
    let (old, new) = (item_names(before)?, item_names(after)?);
    item_names(current)?;
    if old.iter().filter(|name| new.contains(name)).ne(new.iter().filter(|name| old.contains(name))) {
        return None;
    }

    let (mut merged, mut next) = (current.to_vec(), 0);
    for name in old.iter().chain(new.iter().filter(|name| !old.contains(name))) {
        let find = |items: &[Value]| items.iter().position(|item| item["name"] == *name);
        let [was, became, is] =
            [before, after, current].map(|items| find(items).map_or(&Value::Null, |at| &items[at]));
        // An item that was added or removed goes or returns as a whole.
        if (was.is_null() || became.is_null()) && is != was && is != became {
            return None;
        }
        match (find(&merged), revert(was, became, is)?) {
            (None, Value::Null) => {}
            (Some(at), Value::Null) => drop(merged.remove(at)),
            (Some(at), item) => (merged[at], next) = (item, at + 1),
            (None, item) => {
                merged.insert(next.min(merged.len()), item);
                next += 1;
            }
        }
    }
    Some(if merged.is_empty() { Value::Null } else { merged.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_the_altered_fields_return() {
        let (before, after) =
            (json!({"a": 1, "b": 1, "c": 1}), json!({"a": 2, "c": 1, "labels": {"x": "1"}}));
        let current = json!({"a": 2, "c": 5, "labels": {"x": "1", "y": "2"}});
        assert_eq!(
            revert(&before, &after, &current),
            Some(json!({"a": 1, "b": 1, "c": 5, "labels": {"y": "2"}}))
        );
        for overlapping in [json!({"a": 3, "c": 1}), json!({"c": 1}), json!({"a": 2, "b": 7}), Value::Null] {
            assert_eq!(revert(&before, &after, &overlapping), None, "{overlapping}");
        }
    }

    #[test]
    fn items_with_names_return_to_their_positions() {
        let list = |names: &str| names.chars().map(|name| json!({"name": name})).collect::<Value>();
        assert_eq!(revert(&list("abc"), &list("acd"), &list("xacdy")), Some(list("xabcy")));
        assert_eq!(revert(&list("ab"), &list("ba"), &list("bax")), None);
        assert_eq!(revert(&list(""), &list("a"), &json!([{"name": "a", "image": "2"}])), None);
        assert_eq!(revert(&json!([1]), &json!([1, 2]), &json!([1, 2, 3])), None);
    }
}
