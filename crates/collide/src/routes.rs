//! The routes file, which describes how to read and write the resource under test.
use crate::variation::Variation;
use http::Method;
use ringfence_protocol::{Action, ResourceId};
use serde::{Deserialize, Deserializer, de};
use serde_json::Value;
use std::{collections::BTreeMap, fmt, str::FromStr};

/// Placeholder for an ID that is unique to each scenario.
const ID: &str = "{id}";
/// Placeholder for a string that is unique to each write.
const VALUE: &str = "{value}";
/// Placeholder for an integer that is unique to each write.
const NUMBER: &str = "{number}";

/// A service description, parsed from YAML.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Routes {
    /// The resource ID template, such as `notification-policy/{id}`.
    pub resource: String,
    /// The request that reads the resource.
    pub read: Read,
    /// The requests that create the resource if it is missing, in order. Default: the first entry of `writes`
    /// with `If-None-Match: *`, unless that write takes no version.
    #[serde(default)]
    pub create: Vec<Write>,
    /// The guarded writes. The first also serves as the competing write.
    pub writes: Vec<Write>,
    /// Commands that kill and restart the service. Default: none, which skips the crash scenario.
    #[serde(default)]
    pub worker: Option<Worker>,
    /// Whether the service follows the fences stream, and so must reject a revoked lease. Default: unknown,
    /// so accepting one is a warning.
    #[serde(default)]
    pub follows_revocations: Option<bool>,
    /// The source of `{id}` if the service chooses it. Default: the kit chooses it.
    #[serde(default)]
    pub server_id: Option<ServerId>,
    /// A command that edits the resource without a grant, as a person or a task would. Its arguments can contain
    /// placeholders. Default: none, which skips that scenario.
    #[serde(default)]
    pub outside_edit: Option<Vec<String>>,
}

/// The source of an ID that the service chooses in response to the first entry of [`Routes::create`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ServerId {
    /// A JSON pointer into the body, or the name of a header whose last path segment is the ID.
    pub from: VersionAt,
    /// The resource that the grant of that request must cover, such as `notes/new`.
    pub resource: ResourceId,
}

/// The request that reads the resource.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Read {
    /// The path and query string.
    pub path: String,
    /// The location of the version: a header name, or a JSON pointer into the body such as `/version`.
    /// Default: `ETag`.
    #[serde(default)]
    pub version: VersionAt,
}

/// A request that writes the resource.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Write {
    /// The name shown in the report.
    pub name: String,
    /// The action name used in grants. Required only if policy requires approval for specific actions on the
    /// resource.
    #[serde(default)]
    pub action: Option<Action>,
    /// The HTTP method: `POST`, `PUT`, `PATCH` or `DELETE`.
    #[serde(deserialize_with = "method")]
    pub method: Method,
    /// The path and query string.
    pub path: String,
    /// The JSON body. `{value}` and `{number}` are replaced with unique values, which must appear in later
    /// reads.
    #[serde(default)]
    pub body: Option<Value>,
    /// Additional request headers.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The location of the expected version: a header name, a JSON pointer into the body, or `none` if the
    /// write takes no version. Default: `If-Match`.
    #[serde(default)]
    pub expect: Expect,
    /// Whether to send the body as a URL-encoded form. Default: JSON.
    #[serde(default)]
    pub form: bool,
    /// Changes that give the write a different effect, so that they must not share its idempotency key.
    #[serde(default)]
    pub variants: Vec<Variation>,
    /// Changes that make the handler fail after the guard has admitted the write.
    #[serde(default)]
    pub faults: Vec<Variation>,
}

/// Commands that control the service's process.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Worker {
    /// The command that kills the process without letting it clean up.
    pub kill: Vec<String>,
    /// The command that restarts the process at the same address and then exits. Default: rely on a
    /// supervisor.
    #[serde(default)]
    pub start: Option<Vec<String>>,
}

/// The location of the version in a read response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionAt {
    /// A header name.
    Header(String),
    /// A JSON pointer into the body.
    Body(String),
}

impl Default for VersionAt {
    fn default() -> Self {
        Self::Header("ETag".to_owned())
    }
}

impl<'de> Deserialize<'de> for VersionAt {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(if text.starts_with('/') { Self::Body(text) } else { Self::Header(text) })
    }
}

/// The location of the expected version in a write request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// A header name.
    Header(String),
    /// A JSON pointer into the body.
    Body(String),
    /// The write takes no version.
    None,
}

impl Default for Expect {
    fn default() -> Self {
        Self::Header("If-Match".to_owned())
    }
}

impl<'de> Deserialize<'de> for Expect {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Ok(match text.as_str() {
            "none" => Self::None,
            pointer if pointer.starts_with('/') => Self::Body(text),
            _ => Self::Header(text),
        })
    }
}

fn method<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Method, D::Error> {
    let text = String::deserialize(deserializer)?;
    let known = [Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
    let method = known.into_iter().find(|method| method.as_str() == text);
    method.ok_or_else(|| de::Error::custom("the method must be POST, PUT, PATCH or DELETE"))
}

/// An error in a routes file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoutesError {
    /// The YAML could not be parsed. The message includes the location.
    #[error("{0}")]
    Yaml(String),
    /// No writes are configured.
    #[error("`writes` is empty; add at least one guarded write")]
    NoWrites,
    /// Two writes have the same name.
    #[error("duplicate name {0:?} in `writes`; give each write a unique name")]
    SameName(String),
    /// The first write has no placeholder, so its edits are indistinguishable.
    #[error(
        "the first entry of `writes` needs `{{value}}` or `{{number}}` in its body to distinguish \
         its edits"
    )]
    NothingVaries,
    /// The resource ID is invalid.
    #[error("`resource` is not a valid resource ID: {0}")]
    Resource(String),
    /// A path lacks the leading slash, or contains a space or an unknown placeholder.
    #[error(
        "invalid path {0:?}: must start with `/` and contain no spaces and no placeholder other than \
         `{{id}}`"
    )]
    Path(String),
    /// A write has an invalid form, variant or fault.
    #[error("invalid write {write:?}: {problem}")]
    Write {
        /// The name of the write.
        write: String,
        /// The problem and its remedy.
        problem: String,
    },
    /// The service chooses IDs, but no request creates a resource, or the resource has no ID.
    #[error("`server_id` needs a request in `create`, and `{{id}}` in `resource`")]
    ServerId,
    /// The outside edit has no placeholder, so it could not be recognized.
    #[error("`outside_edit` must be a command with `{{value}}` or `{{number}}` in one of its arguments")]
    OutsideEdit,
}

impl FromStr for Routes {
    type Err = RoutesError;

    fn from_str(yaml: &str) -> Result<Self, RoutesError> {
        let routes: Self = ringfence_input::yaml::from_str(yaml).map_err(RoutesError::Yaml)?;
        routes.check()?;
        Ok(routes)
    }
}

impl Routes {
    fn check(&self) -> Result<(), RoutesError> {
        let first = self.writes.first().ok_or(RoutesError::NoWrites)?;
        if !first.varies() {
            return Err(RoutesError::NothingVaries);
        }
        if self.server_id.is_some() && (self.create.is_empty() || !self.has_own_resources()) {
            return Err(RoutesError::ServerId);
        }
        if self.outside_edit.as_ref().is_some_and(|command| !command.iter().any(|word| has_marker(word))) {
            return Err(RoutesError::OutsideEdit);
        }
        for (place, write) in self.writes.iter().enumerate() {
            if self.writes[..place].iter().any(|other| other.name == write.name) {
                return Err(RoutesError::SameName(write.name.clone()));
            }
        }
        for write in self.writes.iter().chain(&self.create) {
            if let Some(problem) = write.problem() {
                return Err(RoutesError::Write { write: write.name.clone(), problem });
            }
        }
        let writes = self.writes.iter().chain(&self.create).map(|write| &write.path);
        for path in writes.chain([&self.read.path]) {
            let filled = path.replace(ID, "x");
            if !filled.starts_with('/') || filled.contains(['{', '}', ' ']) {
                return Err(RoutesError::Path(path.clone()));
            }
        }
        let resource = self.resource.replace(ID, "x").parse::<ResourceId>();
        resource.map(drop).map_err(|error| RoutesError::Resource(error.to_string()))
    }

    /// Returns whether `write` alone creates the resource.
    pub(crate) fn is_created_by(&self, write: &Write) -> bool {
        let steps = if self.create.is_empty() { &self.writes[..1] } else { &self.create };
        self.server_id.is_none()
            && matches!(steps, [step] if (&step.method, &step.path) == (&write.method, &write.path))
    }

    /// Returns whether each scenario uses a separate resource.
    #[must_use]
    pub fn has_own_resources(&self) -> bool {
        self.resource.contains(ID)
    }
}

impl Write {
    fn problem(&self) -> Option<String> {
        let members = self.body.as_ref().and_then(Value::as_object);
        let changed = self.variants.iter().chain(&self.faults).map(|variation| &variation.body);
        let mut values = members.into_iter().chain(changed).flat_map(serde_json::Map::values);
        let is_field = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
        if self.form && !(members.is_some() && values.all(is_field)) {
            return Some("a form needs a `body` whose members are strings, numbers or booleans".into());
        }
        let mut lists = [("variants", &self.variants), ("faults", &self.faults)].into_iter();
        lists.find_map(|(key, list)| {
            list.iter().zip(1..).find_map(|(variation, number)| {
                let problem = variation.problem(self.body.as_ref(), key == "faults")?;
                Some(format!("entry {number} of `{key}` {problem}"))
            })
        })
    }

    /// Returns whether the body has a placeholder that makes each write unique.
    #[must_use]
    pub fn varies(&self) -> bool {
        let body = self.body.as_ref().map(Value::to_string).unwrap_or_default();
        has_marker(&body)
    }
}

fn has_marker(template: &str) -> bool {
    template.contains(VALUE) || template.contains(NUMBER)
}

/// A unique value that identifies one edit, rendered as a string or a number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EditMarker(pub(crate) u32);

impl EditMarker {
    /// Returns whether `body` contains this marker.
    pub(crate) fn is_in(self, body: &Value) -> bool {
        match body {
            // No other edit or ID contains these six digits.
            Value::String(text) => text.contains(&self.0.to_string()),
            Value::Number(number) => number.as_u64() == Some(self.0.into()),
            Value::Array(items) => items.iter().any(|item| self.is_in(item)),
            Value::Object(members) => members.values().any(|item| self.is_in(item)),
            Value::Null | Value::Bool(_) => false,
        }
    }
}

impl fmt::Display for EditMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "edit-{}", self.0)
    }
}

/// Substitutes `{id}` in a template.
pub(crate) fn substitute_id(template: &str, id: &str) -> String {
    template.replace(ID, id)
}

/// Substitutes all placeholders in a text.
pub(crate) fn render_text(template: &str, id: &str, marker: EditMarker) -> String {
    substitute_id(template, id).replace(VALUE, &marker.to_string()).replace(NUMBER, &marker.0.to_string())
}

/// Substitutes all placeholders in a body.
pub(crate) fn render_body(template: &Value, id: &str, marker: EditMarker) -> Value {
    match template {
        Value::String(text) if text == NUMBER => marker.0.into(),
        Value::String(text) => render_text(text, id, marker).into(),
        Value::Array(items) => items.iter().map(|item| render_body(item, id, marker)).collect(),
        Value::Object(members) => {
            let filled = members.iter().map(|(name, item)| (name.clone(), render_body(item, id, marker)));
            Value::Object(filled.collect())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => template.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const GOOD: &str = "
resource: release/{id}
read: { path: '/v1/releases/{id}', version: /version }
writes:
  - { name: pause, method: POST, path: '/v1/releases/{id}/pause', expect: /expected_version, body: { note: '{value}' } }
  - { name: drop, method: DELETE, path: '/v1/releases/{id}' }
";

    #[test]
    fn parses_routes_with_defaults() {
        let routes: Routes = GOOD.parse().unwrap();
        assert!(routes.has_own_resources());
        assert_eq!(routes.read.version, VersionAt::Body("/version".into()));
        assert_eq!(routes.writes[0].expect, Expect::Body("/expected_version".into()));
        assert_eq!(routes.writes[1].expect, Expect::Header("If-Match".into()));
        assert!(routes.writes[0].varies() && !routes.writes[1].varies());
    }

    #[test]
    fn rejects_invalid_routes_with_a_reason() {
        for (from, to, part) in [
            ("writes:", "write:", "write"),
            ("writes:", "server_id: { from: /id, resource: releases/new }\nwrites:", "a request in `create`"),
            ("writes:", "outside_edit: [touch, '{id}']\nwrites:", "`outside_edit` must"),
            ("resource: release/{id}", "resource: release//{id}", "`resource`"),
            ("'/v1/releases/{id}', version", "'/v1/releases/{ID}', version", "{ID}"),
            ("{value}", "always the same", "{value}"),
            ("name: drop", "name: pause", "\"pause\""),
            ("method: DELETE", "method: GET", "POST, PUT, PATCH or DELETE"),
            ("name: drop", "name: drop, form: true", "a form needs"),
            ("name: drop", "name: drop, variants: [{}]", "entry 1 of `variants` changes nothing"),
            ("name: drop", "name: drop, variants: [{ query: '?a=1' }]", "leave out the `?`"),
            ("name: drop", "name: drop, variants: [{ query: a, status: 409 }]", "only a fault"),
            (
                "name: drop",
                "name: drop, faults: [{ query: a }, { query: b, status: 200 }]",
                "entry 2 of `faults`",
            ),
        ] {
            let changed = GOOD.replacen(from, to, 1);
            assert_ne!(changed, GOOD);
            let refused = changed.parse::<Routes>().unwrap_err().to_string();
            assert!(refused.contains(part), "{to}: {refused}");
        }
    }

    #[test]
    fn finds_the_marker_in_a_rendered_body() {
        let template = json!({"of": "{id}", "note": "by {value}", "amount": "{number}", "list": [1, null]});
        let body = render_body(&template, "x7", EditMarker(471_100));
        assert_eq!(body, json!({"of": "x7", "note": "by edit-471100", "amount": 471_100, "list": [1, null]}));
        assert!(EditMarker(471_100).is_in(&body) && !EditMarker(471_101).is_in(&body));
        assert!(
            EditMarker(471_100).is_in(&json!([{"amount": 471_100}]))
                && !EditMarker(471_100).is_in(&json!(null))
        );
    }
}
