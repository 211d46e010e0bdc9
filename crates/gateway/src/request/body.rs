//! Request bodies, identified by their content rather than their formatting.
use bytes::Bytes;
use ringfence_protocol::{ErrorCode, Problem, body::Json, json};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

/// Two different numbers with more digits than this can parse to the same double.
const EXACT_DIGITS: usize = 15;

pub(crate) struct Body {
    pub(crate) bytes: Bytes,
    /// The members of a JSON or form body, otherwise null.
    pub(crate) fields: Value,
    /// Whether it is JSON that can be serialized again without changing a number.
    pub(crate) is_json: bool,
    pub(super) digest: String,
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn has_float(value: &Value) -> bool {
    value.is_f64()
        || value
            .as_array()
            .into_iter()
            .flatten()
            .chain(value.as_object().into_iter().flat_map(Map::values))
            .any(has_float)
}

impl Body {
    pub(super) fn parse(content_type: &str, bytes: Bytes) -> Result<Self, Problem> {
        let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
        let is_json =
            !bytes.is_empty() && (media_type == "application/json" || media_type.ends_with("+json"));
        let (fields, is_exact) = if is_json {
            let fields = json::value_from_slice(&bytes)?;
            let is_exact = !has_float(&fields)
                || bytes
                    .split(|byte| !byte.is_ascii_digit() && *byte != b'.')
                    .all(|digits| digits.len() <= EXACT_DIGITS);
            (fields, is_exact)
        // curl labels any `-d` body as a form, and some upstreams parse it as JSON anyway.
        } else if media_type == "application/x-www-form-urlencoded"
            && !matches!(bytes.trim_ascii_start().first(), None | Some(b'{' | b'['))
        {
            form(&bytes)
        } else {
            (Value::Null, false)
        };
        let digest = match (bytes.is_empty(), is_exact) {
            (true, _) => Sha256::new(),
            (false, true) => Sha256::new_with_prefix(format!("content {media_type}\n"))
                .chain_update(Json::from(&fields).as_str()),
            (false, false) => Sha256::new_with_prefix(format!("bytes {content_type}\n")).chain_update(&bytes),
        };
        Ok(Self { bytes, fields, is_json: is_json && is_exact, digest: hex(&digest.finalize()) })
    }

    /// Returns a field that a decision depends on.
    pub(super) fn field(&self, pointer: &str) -> Result<Option<&Value>, Problem> {
        if self.fields.is_null() && !self.bytes.is_empty() {
            return Err(Problem::new(
                ErrorCode::UnsupportedMediaType,
                "this route reads fields of the body; send JSON or a form, with its Content-Type",
            ));
        }
        // Go and .NET match member names in any case, so `Amount` could override the `amount` that was approved.
        let fold = |name: &str| name.to_uppercase().to_lowercase();
        for (end, _) in pointer.match_indices('/') {
            let name = pointer[end + 1..].split('/').next().unwrap_or_default();
            let mut members = self
                .fields
                .pointer(&pointer[..end])
                .and_then(Value::as_object)
                .into_iter()
                .flat_map(Map::keys);
            if let Some(other) = members.find(|other| *other != name && fold(other) == fold(name)) {
                return Err(Problem::invalid_field(pointer, format!("write `{other}` as `{name}`")));
            }
        }
        Ok(self.fields.pointer(pointer))
    }
}

/// Returns the fields, and whether they determine the body. The order of repeated names can matter.
fn form(bytes: &[u8]) -> (Value, bool) {
    let (mut fields, mut is_exact) = (Map::new(), !bytes.contains(&b';'));
    for (name, value) in form_urlencoded::parse(bytes) {
        is_exact &= !(name.contains("[]")
            || name.contains(char::REPLACEMENT_CHARACTER)
            || value.contains(char::REPLACEMENT_CHARACTER));
        match fields.get_mut(&*name) {
            Some(Value::Array(values)) => values.push(value.into()),
            Some(first) => *first = [first.take(), value.into()].into(),
            None => drop(fields.insert(name.into(), value.into())),
        }
    }
    (fields.into(), is_exact)
}

/// Returns a string, number or boolean as text.
pub(crate) fn scalar(value: &Value) -> Option<String> {
    value
        .as_str()
        .map(str::to_owned)
        .or_else(|| (value.is_number() || value.is_boolean()).then(|| value.to_string()))
}

/// Sets the member at a JSON pointer, creating its parents. Returns `None` if one is not an object.
pub(crate) fn insert(root: &mut Value, pointer: &str, value: Value) -> Option<()> {
    let mut names = pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~"));
    *names.try_fold(root, |parent, name| {
        Some(parent.as_object_mut()?.entry(name).or_insert_with(|| Map::new().into()))
    })? = value;
    Some(())
}
