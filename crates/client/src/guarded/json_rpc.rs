//! The part of a JSON-RPC call that its retry repeats.
use serde_json::Value;

/// Returns a call or a batch without `id` and `params._meta`, or `None` for any other body.
pub(super) fn without_ids(body: &[u8]) -> Option<Vec<u8>> {
    str::from_utf8(body).ok().filter(|text| text.contains(r#""jsonrpc""#))?;
    let mut parsed: Value = serde_json::from_slice(body).ok()?;
    let calls = match &mut parsed {
        Value::Array(batch) => batch.as_mut_slice(),
        call @ (Value::Object(_) | Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
            std::slice::from_mut(call)
        }
    };

    for call in calls {
        if call["jsonrpc"] != "2.0" || !call["method"].is_string() {
            return None;
        }
        call.as_object_mut()?.remove("id");
        if let Some(Value::Object(params)) = call.get_mut("params") {
            params.remove("_meta");
        }
    }
    serde_json::to_vec(&parsed).ok()
}
