//! The members of a hand-written route's JSON documents: those that count, and those that a write changes.
use super::fields::Fields;
use crate::{config::Route, request::Call};
use http::Method;
use ringfence_protocol::json::value_from_slice;
use serde_json::Value;

/// Removes the values at a JSON pointer, in which `*` stands for any member or item.
fn remove(value: &mut Value, pointer: &str) {
    let Some(pointer) = pointer.strip_prefix('/') else { return };
    let (segment, rest) = pointer.split_at(pointer.find('/').unwrap_or(pointer.len()));
    let name = segment.replace("~1", "/").replace("~0", "~");
    let is_named = |own: &str| segment == "*" || own == name;

    match value {
        Value::Object(members) if rest.is_empty() => members.retain(|own, _| !is_named(own)),
        Value::Object(members) => {
            members.iter_mut().filter(|(own, _)| is_named(own)).for_each(|(_, it)| remove(it, rest));
        }
        Value::Array(items) => {
            for (_, item) in items.iter_mut().enumerate().filter(|(index, _)| is_named(&index.to_string())) {
                if rest.is_empty() { *item = Value::Null } else { remove(item, rest) }
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns a document in the form in which it is compared, without the `ignore_members` of its read route.
pub(super) fn compared(read: &Route, mut document: Value) -> Value {
    read.ignore_members.iter().for_each(|pointer| remove(&mut document, pointer));
    document.sort_all_objects();
    document
}

/// Returns the members that a PUT or PATCH changes. A PUT removes those that it leaves out.
pub(super) fn changed_by(call: &Call<'_>, read: &Route, current: &Fields) -> Option<Vec<String>> {
    // A name in parentheses stands for the whole object.
    if !matches!(call.method, Method::PUT | Method::PATCH)
        || current.digests.keys().any(|it| it.starts_with('('))
    {
        return None;
    }
    let Value::Object(members) = compared(read, value_from_slice(&call.body.bytes).ok()?) else {
        return None;
    };

    let mut result = Fields::default();
    if call.method == Method::PATCH {
        // A member that the object lacks could stand for any change.
        if !members.keys().all(|name| current.digests.contains_key(name)) {
            return None;
        }
        result.clone_from(current);
    }
    for (name, value) in members {
        result.insert(name, &value);
    }
    Some(current.difference(&result))
}
