//! Guard coverage of a service's write endpoints.
//!
//! Compares the writes in a service's OpenAPI document with those declared as guarded, either in
//! `x-ringfence` or at the discovery route. An endpoint without a guard still accepts stale writes.
use http::Method;
use serde::Serialize;
use serde_json::{Map, Value};

/// Write methods and their keys in an OpenAPI path item.
const WRITES: [(&str, Method); 4] =
    [("delete", Method::DELETE), ("patch", Method::PATCH), ("post", Method::POST), ("put", Method::PUT)];

/// The guard coverage of a write endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CoverageStatus {
    /// Documented, but not declared as guarded.
    Unguarded,
    /// Guarded, but missing from the OpenAPI document.
    Undocumented,
    /// Exempted by the caller.
    Excepted,
    /// Documented and guarded.
    Guarded,
}

/// A write endpoint of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PublishedWrite {
    /// The HTTP method.
    #[serde(serialize_with = "as_text")]
    pub method: Method,
    /// The path template from the document.
    pub path: String,
    /// Whether the endpoint is guarded.
    pub standing: CoverageStatus,
    /// The resource ID template that grants must cover.
    pub resource: Option<String>,
    /// The party that resolves conflicts.
    pub conflicts: Option<String>,
    /// Time during which a request can be retried with the same idempotency key, in milliseconds.
    pub retry_for_ms: Option<u64>,
}

fn as_text<S: serde::Serializer>(method: &Method, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(method.as_str())
}

/// A guard coverage report, with unguarded endpoints first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Adoption {
    /// One entry per method and path.
    pub writes: Vec<PublishedWrite>,
}

/// An error building a coverage report.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdoptionError {
    /// The document has no paths.
    #[error("invalid OpenAPI document: `paths` is missing")]
    NoPaths,
    /// A path item could not be resolved within the document.
    #[error("{path}: cannot resolve the path item ({reference}); bundle the OpenAPI documents into one file")]
    Elsewhere {
        /// The path.
        path: String,
        /// The unresolved reference.
        reference: String,
    },
    /// The discovery document is malformed.
    #[error("invalid guard discovery document: expected `routes` entries with `method` and `path`")]
    NoRoutes,
    /// An exemption matches no unguarded endpoint.
    #[error("cannot exempt `{0}`: no such unguarded endpoint; use the method and path shown in the report")]
    NotThere(String),
}

impl Adoption {
    /// Builds the report from an OpenAPI document and an optional discovery document.
    ///
    /// # Errors
    /// Returns [`AdoptionError`] if a document is malformed or has an unresolvable reference.
    pub fn of(openapi: &Value, discovery: Option<&Value>) -> Result<Self, AdoptionError> {
        let paths = openapi["paths"].as_object().ok_or(AdoptionError::NoPaths)?;
        let mut published = discovery.map_or(Ok(Vec::new()), published)?;
        let base = base_path(openapi);
        let mut writes = Vec::new();
        for (path, item) in paths {
            let item = resolve_path_item(openapi, path, item)?;
            for (name, method) in &WRITES {
                let Some(operation) = item.get(*name) else { continue };
                let is_this = |(of, at, _): &(Method, String, Value)| {
                    of == method && (paths_match(at, path) || paths_match(at, &format!("{base}{path}")))
                };
                let described =
                    published.iter().position(is_this).map(|found| published.swap_remove(found).2);
                let said = operation.get("x-ringfence").filter(|said| said.is_object()).cloned();
                writes.push(write(method, path, said.or(described).as_ref(), CoverageStatus::Guarded));
            }
        }
        let others = published.iter();
        writes.extend(
            others.map(|(method, path, said)| write(method, path, Some(said), CoverageStatus::Undocumented)),
        );
        writes.sort_by(|a, b| (a.standing, &a.path).cmp(&(b.standing, &b.path)));
        Ok(Self { writes })
    }

    /// Exempts an endpoint that needs no guard, such as a search by `POST`.
    ///
    /// `named` uses the format of the report: `POST /v1/search`.
    ///
    /// # Errors
    /// Returns [`AdoptionError::NotThere`] if no unguarded endpoint matches.
    pub fn except(&mut self, named: &str) -> Result<(), AdoptionError> {
        let is_named = |write: &&mut PublishedWrite| {
            write.is_unguarded() && format!("{} {}", write.method, write.path) == named
        };
        let found = self.writes.iter_mut().find(is_named);
        found.ok_or_else(|| AdoptionError::NotThere(named.to_owned()))?.standing = CoverageStatus::Excepted;
        self.writes.sort_by_key(|write| write.standing);
        Ok(())
    }

    /// Returns the number of unguarded endpoints.
    #[must_use]
    pub fn unguarded(&self) -> usize {
        self.writes.iter().filter(|write| write.is_unguarded()).count()
    }
}

impl PublishedWrite {
    fn is_unguarded(&self) -> bool {
        self.standing == CoverageStatus::Unguarded
    }
}

fn write(method: &Method, path: &str, said: Option<&Value>, standing: CoverageStatus) -> PublishedWrite {
    let text = |member: &str| said.and_then(|said| said[member].as_str()).map(str::to_owned);
    PublishedWrite {
        method: method.clone(),
        path: path.to_owned(),
        standing: if said.is_some() { standing } else { CoverageStatus::Unguarded },
        resource: text("resource"),
        conflicts: text("conflicts"),
        retry_for_ms: said.and_then(|said| said["retry"]["for_ms"].as_u64()),
    }
}

/// Parses the routes of a discovery document.
fn published(discovery: &Value) -> Result<Vec<(Method, String, Value)>, AdoptionError> {
    let route = |route: &Value| {
        let method = route["method"].as_str()?.parse().ok()?;
        Some((method, route["path"].as_str()?.to_owned(), route.clone()))
    };
    let routes = discovery["routes"].as_array().and_then(|routes| routes.iter().map(route).collect());
    routes.ok_or(AdoptionError::NoRoutes)
}

/// Returns a path's operations, following a local `$ref` (OpenAPI 3.1, "Path Item Object").
fn resolve_path_item<'a>(
    openapi: &'a Value,
    path: &str,
    item: &'a Value,
) -> Result<&'a Map<String, Value>, AdoptionError> {
    let reference = item["$ref"].as_str();
    let item = match reference {
        None => Some(item),
        Some(reference) => reference.strip_prefix('#').and_then(|pointer| openapi.pointer(pointer)),
    };
    let elsewhere = || AdoptionError::Elsewhere {
        path: path.to_owned(),
        reference: reference.unwrap_or("not an object").to_owned(),
    };
    item.and_then(Value::as_object).ok_or_else(elsewhere)
}

/// Returns the path prefix of the first server URL: `/api` for `https://example.com/api`.
fn base_path(openapi: &Value) -> &str {
    let url = openapi["servers"][0]["url"].as_str().unwrap_or_default();
    let after_host =
        url.split_once("://").map_or(url, |(_, rest)| rest.find('/').map_or("", |at| &rest[at..]));
    after_host.trim_end_matches('/')
}

/// Compares two path templates, ignoring parameter names.
fn paths_match(one: &str, other: &str) -> bool {
    let is_parameter = |segment: &str| segment.starts_with('{');
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (None, None) => return true,
            (Some(a), Some(b)) if a == b || is_parameter(a) && is_parameter(b) => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn document() -> Value {
        json!({
            "servers": [{"url": "https://example.com/api/"}],
            "paths": {
                "/v1/releases/{id}": {
                    "parameters": [],
                    "get": {},
                    "put": {"x-ringfence": {"resource": "release/{id}", "conflicts": "reread", "retry": {"for_ms": 5}}},
                    "delete": {"x-ringfence": false},
                },
                "/v1/search": {"post": {}},
                "/v1/teams/{team}": {"$ref": "#/components/pathItems/team"},
            },
            "components": {"pathItems": {"team": {"patch": {}}}},
        })
    }

    fn standings(adoption: &Adoption) -> Vec<String> {
        let described =
            |write: &PublishedWrite| format!("{:?} {} {}", write.standing, write.method, write.path);
        adoption.writes.iter().map(described).collect()
    }

    #[test]
    fn lists_unguarded_writes_first_and_omits_reads() {
        let adoption = Adoption::of(&document(), None).unwrap();
        assert_eq!(
            standings(&adoption),
            [
                "Unguarded DELETE /v1/releases/{id}",
                "Unguarded POST /v1/search",
                "Unguarded PATCH /v1/teams/{team}",
                "Guarded PUT /v1/releases/{id}",
            ]
        );
        let guarded = adoption.writes.last().unwrap();
        let said = (guarded.resource.as_deref(), guarded.conflicts.as_deref(), guarded.retry_for_ms);
        assert_eq!(said, (Some("release/{id}"), Some("reread"), Some(5)));
        assert_eq!(adoption.unguarded(), 3);
    }

    #[test]
    fn discovery_routes_match_regardless_of_parameter_names() {
        let discovery = json!({"routes": [
            {"method": "PATCH", "path": "/api/v1/teams/{id}", "resource": "team/{id}", "retry": "never"},
            {"method": "POST", "path": "/v1/searches", "resource": "search/all"},
        ]});
        let adoption = Adoption::of(&document(), Some(&discovery)).unwrap();
        assert_eq!(
            standings(&adoption)[2..],
            [
                "Undocumented POST /v1/searches",
                "Guarded PUT /v1/releases/{id}",
                "Guarded PATCH /v1/teams/{team}",
            ]
        );
    }

    #[test]
    fn exemption_requires_an_existing_unguarded_write() {
        let mut adoption = Adoption::of(&document(), None).unwrap();
        adoption.except("POST /v1/search").unwrap();
        assert_eq!((adoption.unguarded(), &*standings(&adoption)[2]), (2, "Excepted POST /v1/search"));
        for named in ["POST /v1/search", "PUT /v1/releases/{id}", "post /v1/search", ""] {
            assert_eq!(adoption.except(named), Err(AdoptionError::NotThere(named.to_owned())));
        }
    }

    #[test]
    fn rejects_incomplete_documents() {
        assert_eq!(Adoption::of(&json!({"swagger": "2.0"}), None), Err(AdoptionError::NoPaths));
        assert_eq!(Adoption::of(&document(), Some(&json!({"routes": [{}]}))), Err(AdoptionError::NoRoutes));
        let elsewhere = json!({"paths": {"/a": {"$ref": "other.yaml#/a"}}});
        let refused = Adoption::of(&elsewhere, None).unwrap_err().to_string();
        assert!(refused.contains("/a") && refused.contains("other.yaml#/a"), "{refused}");
    }
}
