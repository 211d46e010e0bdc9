//! What the kit has to know of a service: how it is read and written, where its version is, and what to vary.
use http::Method;
use ringfence_protocol::{Action, ResourceId};
use serde::{Deserialize, Deserializer, de};
use serde_json::Value;
use std::{collections::BTreeMap, fmt, str::FromStr};

/// Stands for a name that is new in each scene.
const ID: &str = "{id}";
/// Stands for a text that is new in each write.
const VALUE: &str = "{value}";
/// Stands for an integer that is new in each write.
const NUMBER: &str = "{number}";

/// The description of a service, as the YAML has it.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Routes {
    /// The resource as grants name it, such as `notification-policy/{id}`.
    pub resource: String,
    /// How it is read.
    pub read: Read,
    /// How it is made where nothing is there yet, step by step; absent: by the first of `writes`, with `If-None-Match: *`,
    /// unless that has no use for a version.
    #[serde(default)]
    pub create: Vec<Write>,
    /// The guarded writes. The first one also plays what others write meanwhile.
    pub writes: Vec<Write>,
    /// How the process that serves it is killed and started again.
    #[serde(default)]
    pub worker: Option<Worker>,
}

/// How the resource is read.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Read {
    /// The path, with its query.
    pub path: String,
    /// Where its version is: the name of a header (`ETag`), or a JSON pointer into the body (`/version`).
    #[serde(default)]
    pub version: VersionAt,
}

/// One way to write the resource.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Write {
    /// What to call it in the report.
    pub name: String,
    /// The action, as grants name it. Needed only where policy wants an approval for some actions on the resource.
    #[serde(default)]
    pub action: Option<Action>,
    /// The method.
    #[serde(deserialize_with = "method")]
    pub method: Method,
    /// The path, with its query.
    pub path: String,
    /// The JSON body. `{value}` and `{number}` in it are new in each write, and show in what is read afterwards.
    #[serde(default)]
    pub body: Option<Value>,
    /// More headers.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// How the version that was read is sent: `If-Match`, another header, a JSON pointer into the body, or `none` where
    /// this write has no use for one.
    #[serde(default)]
    pub expect: Expect,
}

/// Commands around the process that serves the resource.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Worker {
    /// Kills it, without a chance to clean up.
    pub kill: Vec<String>,
    /// Starts it again at the same address, and returns; absent: something else does.
    #[serde(default)]
    pub start: Option<Vec<String>>,
}

/// Where a read has the version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VersionAt {
    /// In this header.
    Header(String),
    /// At this JSON pointer of the body.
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

/// How a write says which version it expects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expect {
    /// In this header.
    Header(String),
    /// At this JSON pointer of the body.
    Body(String),
    /// Not at all.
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
    method.ok_or_else(|| de::Error::custom("a write is a POST, PUT, PATCH or DELETE"))
}

/// Why a description can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoutesError {
    /// It can't be read; says where.
    #[error("{0}")]
    Yaml(String),
    /// There is nothing to play with.
    #[error("`writes` is empty: name at least one guarded write")]
    NoWrites,
    /// Two writes could not be told apart in the report.
    #[error("two of `writes` are called {0:?}")]
    SameName(String),
    /// Nobody could see whose write is there.
    #[error(
        "the first of `writes` needs `{{value}}` or `{{number}}` in its body, so that what it wrote can be told"
    )]
    NothingVaries,
    /// A resource that no grant can name.
    #[error("`resource` is no resource id: {0}")]
    Resource(String),
    /// A path without its slash, or with a placeholder that nobody knows.
    #[error("{0:?} is no path: it begins with `/`, and `{{id}}` is all that is replaced in it")]
    Path(String),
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
        for (place, write) in self.writes.iter().enumerate() {
            if self.writes[..place].iter().any(|other| other.name == write.name) {
                return Err(RoutesError::SameName(write.name.clone()));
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

    /// Whether each scene has a resource of its own.
    #[must_use]
    pub fn has_own_resources(&self) -> bool {
        self.resource.contains(ID)
    }
}

impl Write {
    /// Whether two writes of it can be told apart.
    #[must_use]
    pub fn varies(&self) -> bool {
        let body = self.body.as_ref().map(Value::to_string).unwrap_or_default();
        body.contains(VALUE) || body.contains(NUMBER)
    }
}

/// What a write of its own puts in: a text and a number that occur nowhere else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark(pub(crate) u32);

impl Mark {
    /// Whether what was read has it in it.
    pub(crate) fn is_in(self, body: &Value) -> bool {
        match body {
            // Six digits that no other edit and no id has.
            Value::String(text) => text.contains(&self.0.to_string()),
            Value::Number(number) => number.as_u64() == Some(self.0.into()),
            Value::Array(items) => items.iter().any(|item| self.is_in(item)),
            Value::Object(members) => members.values().any(|item| self.is_in(item)),
            Value::Null | Value::Bool(_) => false,
        }
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "edit-{}", self.0)
    }
}

/// A path, a resource or a text with its `{id}`.
pub(crate) fn named(template: &str, id: &str) -> String {
    template.replace(ID, id)
}

/// A body with everything put in that is new.
pub(crate) fn filled(template: &Value, id: &str, mark: Mark) -> Value {
    match template {
        Value::String(text) if text == NUMBER => mark.0.into(),
        Value::String(text) => {
            let text = named(text, id).replace(VALUE, &mark.to_string());
            text.replace(NUMBER, &mark.0.to_string()).into()
        }
        Value::Array(items) => items.iter().map(|item| filled(item, id, mark)).collect(),
        Value::Object(members) => {
            let filled = members.iter().map(|(name, item)| (name.clone(), filled(item, id, mark)));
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
    fn a_description_is_read_with_its_defaults() {
        let routes: Routes = GOOD.parse().unwrap();
        assert!(routes.has_own_resources());
        assert_eq!(routes.read.version, VersionAt::Body("/version".into()));
        assert_eq!(routes.writes[0].expect, Expect::Body("/expected_version".into()));
        assert_eq!(routes.writes[1].expect, Expect::Header("If-Match".into()));
        assert!(routes.writes[0].varies() && !routes.writes[1].varies());
    }

    #[test]
    fn what_could_not_be_played_is_refused_with_the_reason() {
        for (from, to, part) in [
            ("writes:", "write:", "write"),
            ("resource: release/{id}", "resource: release//{id}", "`resource`"),
            ("'/v1/releases/{id}', version", "'/v1/releases/{ID}', version", "{ID}"),
            ("{value}", "always the same", "{value}"),
            ("name: drop", "name: pause", "\"pause\""),
            ("method: DELETE", "method: GET", "POST, PUT, PATCH or DELETE"),
        ] {
            let changed = GOOD.replacen(from, to, 1);
            assert_ne!(changed, GOOD);
            let refused = changed.parse::<Routes>().unwrap_err().to_string();
            assert!(refused.contains(part), "{to}: {refused}");
        }
    }

    #[test]
    fn what_a_write_put_in_is_found_again() {
        let template = json!({"of": "{id}", "note": "by {value}", "amount": "{number}", "list": [1, null]});
        let body = filled(&template, "x7", Mark(471_100));
        assert_eq!(body, json!({"of": "x7", "note": "by edit-471100", "amount": 471_100, "list": [1, null]}));
        assert!(Mark(471_100).is_in(&body) && !Mark(471_101).is_in(&body));
        assert!(Mark(471_100).is_in(&json!([{"amount": 471_100}])) && !Mark(471_100).is_in(&json!(null)));
    }
}
