//! Published metadata for guarded routes: conflict resolution and retry windows.
//!
//! One declaration drives the responses, the discovery route and the service's OpenAPI document.
use super::{
    declarations::{AddActions, Declarations},
    position_options::PositionOptions,
};
use crate::guard::Guard;
use axum_core::response::{IntoResponse, Response};
use http::{HeaderValue, Method, header::CONTENT_TYPE};
use percent_encoding::percent_decode_str;
use ringfence_protocol::problem::Resolver;
use serde::Serialize;
use serde_json::{Map, Value, json};
use std::{collections::BTreeMap, sync::Arc};

/// The party that resolves a conflict when a write is rejected because another client changed the resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Conflicts {
    /// The client, which may be an agent, rereads the resource and decides again.
    Reread,
    /// A person. This is the default.
    #[default]
    Human,
    /// The owner of the service.
    Owner,
}

impl Conflicts {
    pub(super) const fn resolver(self) -> Resolver {
        match self {
            Self::Reread => Resolver::Reread,
            Self::Human => Resolver::Human,
            Self::Owner => Resolver::Owner,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The handler's extractor decides, and the layer requires a version of a PUT, PATCH or DELETE.
    Undeclared,
    Versioned,
    Unversioned,
    Create,
    Read,
}

/// One guarded route.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) resource: &'static str,
    pub(super) action: Option<&'static str>,
    kind: Kind,
    conflicts: Conflicts,
    retry_for_ms: Option<u64>,
    headers: Vec<&'static str>,
    exempt_query: Vec<&'static str>,
    pub(super) exempt_headers: Vec<&'static str>,
    pub(super) has_text_keys: bool,
    pub(super) stores_response: bool,
    /// Whether another route has the same resource and action. `None` if one of them declares no action.
    pub(super) is_shared: Option<bool>,
    pub(super) declarations: Declarations,
    pub(super) positions: PositionOptions,
    pub(super) has_summary: bool,
    /// The names of the parameters and fields that make up the business key.
    pub(super) business_key: Vec<&'static str>,
    /// Set for one of the writes of an endpoint, which share their path.
    pub(super) operation: Option<&'static str>,
    /// In one request to an endpoint, the placeholders of the resource that the operation's arguments have filled.
    fields: Vec<(&'static str, String)>,
}

impl Route {
    /// Creates a route from a path template (`/v1/releases/{id}`) and a resource template (`release/{id}`).
    ///
    /// By default, a person resolves conflicts and no retry window is advertised.
    #[must_use]
    pub const fn new(method: Method, path: &'static str, resource: &'static str) -> Self {
        Self {
            method,
            path,
            resource,
            action: None,
            kind: Kind::Undeclared,
            conflicts: Conflicts::Human,
            retry_for_ms: None,
            headers: Vec::new(),
            exempt_query: Vec::new(),
            exempt_headers: Vec::new(),
            has_text_keys: false,
            stores_response: false,
            is_shared: None,
            declarations: Declarations::NONE,
            positions: PositionOptions::NONE,
            has_summary: false,
            business_key: Vec::new(),
            operation: None,
            fields: Vec::new(),
        }
    }

    /// Declares a write with the action that grants and rules name. Its callers must send the version that they read.
    #[must_use]
    pub fn write(method: Method, path: &'static str, resource: &'static str, action: &'static str) -> Self {
        Self { action: Some(action), kind: Kind::Versioned, ..Self::new(method, path, resource) }
    }

    /// Declares a GET whose response has the version of a resource.
    #[must_use]
    pub fn read(path: &'static str, resource: &'static str) -> Self {
        Self { kind: Kind::Read, ..Self::new(Method::GET, path, resource) }
    }

    /// Sets the template of the write's resource, in place of the one that `GuardedRouter` would derive.
    #[must_use]
    pub const fn resource(mut self, template: &'static str) -> Self {
        self.resource = template;
        self
    }

    /// Sets the write's action, in place of the one that `GuardedRouter` would derive.
    #[must_use]
    pub const fn action(mut self, action: &'static str) -> Self {
        self.action = Some(action);
        self
    }

    #[cfg(all(feature = "cluster-no-provider", feature = "sqlx"))]
    pub(super) const fn escaped(mut self) -> Self {
        self.declarations.escapes_names = true;
        self
    }

    /// Names the inputs that identify the operation in the business, such as `ticket` for one refund per ticket.
    ///
    /// A name is a parameter of the path, or else a top-level field of the handler's validated input. If an agent's write
    /// with the same resource, action and values has succeeded, a later one gets its response and changes nothing, even
    /// under a new idempotency key. People's writes leave no record, so they neither take nor get a business key.
    ///
    /// # Panics
    /// If `names` is empty.
    #[must_use]
    pub fn business_key(mut self, names: &[&'static str]) -> Self {
        assert!(
            !names.is_empty(),
            "the business key is empty; name a parameter of the path or a field of the body"
        );
        self.business_key = names.to_vec();
        self
    }

    /// Declares that the write does not depend on a version, as when it appends to a list.
    #[must_use]
    pub const fn unversioned(mut self) -> Self {
        self.kind = Kind::Unversioned;
        self
    }

    /// Declares that the write makes a new resource whose ID the server chooses, and so needs no version.
    #[must_use]
    pub const fn creates(mut self) -> Self {
        self.kind = Kind::Create;
        self
    }

    pub(super) fn is_read(&self) -> bool {
        self.kind == Kind::Read
    }

    pub(super) fn is_create(&self) -> bool {
        self.kind == Kind::Create
    }

    pub(super) fn is_versioned(&self) -> bool {
        (self.kind == Kind::Versioned && !self.positions.is_checked)
            || (self.kind == Kind::Undeclared && super::headers::is_write(&self.method))
    }

    /// Returns the decoded parameters in a path that this route matches.
    pub(super) fn parameters(&self, path: &str) -> BTreeMap<&'static str, String> {
        let segments = self.path.split('/').zip(path.splitn(self.path.split('/').count(), '/'));
        let parameter = |(template, text): (&'static str, &str)| {
            let (prefix, rest) = template.split_once('{')?;
            let (name, suffix) = rest.split_once('}')?;
            let value =
                percent_decode_str(text.strip_prefix(prefix)?.strip_suffix(suffix)?).decode_utf8_lossy();
            Some((name.trim_start_matches('*'), value.into_owned()))
        };
        segments.filter_map(parameter).chain(self.fields.iter().cloned()).collect()
    }

    /// Returns the route of one request for this operation of an endpoint.
    #[cfg(all(feature = "cluster-no-provider", feature = "sqlx"))]
    pub(super) fn for_operation(
        &self,
        head: &http::request::Parts,
        arguments: &Value,
    ) -> Result<Self, ringfence_protocol::Problem> {
        let parameters = self.parameters(head.uri.path());
        let names = self.resource.split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0));
        let fields = names
            .filter(|name| !parameters.contains_key(name))
            .map(|name| Ok((name, super::declarations::segment(name, &parameters, arguments)?)))
            .collect::<Result<_, ringfence_protocol::Problem>>()?;
        Ok(Self { method: head.method.clone(), fields, ..self.clone() })
    }

    /// Fills in the resource's template. Returns `None` if that names anything but a parameter of the path.
    pub(super) fn resource_at(&self, path: &str) -> Option<String> {
        self.resource_with(&self.parameters(path))
    }

    pub(super) fn resource_with(&self, parameters: &BTreeMap<&str, String>) -> Option<String> {
        let mut parts = self.resource.split('{');
        let start = parts.next()?.to_owned();
        let name = parts.try_fold(start, |resource, part| {
            let (name, literal) = part.split_once('}')?;
            Some(resource + parameters.get(name)?.as_str() + literal)
        })?;
        Some(self.declarations.id_for(name))
    }

    /// Sets the party that resolves conflicts.
    #[must_use]
    pub const fn conflicts(mut self, conflicts: Conflicts) -> Self {
        self.conflicts = conflicts;
        self
    }

    /// Advertises how long clients may retry with the same idempotency key, in milliseconds.
    #[must_use]
    pub const fn retry_for_ms(mut self, horizon_ms: u64) -> Self {
        self.retry_for_ms = Some(horizon_ms);
        self
    }

    /// Declares headers that change the effect and are therefore part of the command.
    #[must_use]
    pub fn command_headers(mut self, headers: &[&'static str]) -> Self {
        self.headers.extend(headers);
        self
    }

    /// Names query parameters that have no effect, or that the handler puts in the command under another name.
    ///
    /// Any other parameter that the command lacks is added to it, so that an approval or a stored response for one
    /// query does not apply to another.
    #[must_use]
    pub fn exempt_query(mut self, names: &[&'static str]) -> Self {
        self.exempt_query.extend(names);
        self
    }

    /// Names headers that have no effect, and that a retry may change.
    ///
    /// If a handler of `GuardedRouter` has an extractor that can read headers, the command has every other one, apart
    /// from the usual headers of credentials, proxies and HTTP itself.
    #[must_use]
    pub fn exempt_headers(mut self, names: &[&'static str]) -> Self {
        self.exempt_headers.extend(names);
        self
    }

    /// Declares that keys such as `07` and `7` name different rows.
    ///
    /// Otherwise a write that is not protected accepts only the usual spelling of a number or UUID in its resource.
    #[must_use]
    pub const fn text_keys(mut self) -> Self {
        self.has_text_keys = true;
        self
    }

    /// Declares that a response may be stored for retries although it has `Cache-Control: no-store`.
    ///
    /// A response with a credential, or above the size limit, is still not stored.
    #[must_use]
    pub const fn store_response(mut self) -> Self {
        self.stores_response = true;
        self
    }

    /// Returns the method and the fixed part of the path, as in `POST flags/enable`.
    pub(super) fn name(&self) -> String {
        let path: String =
            self.path.split('{').map(|part| part.split_once('}').map_or(part, |(_, fixed)| fixed)).collect();
        crate::idempotency::route::name(self.method.as_str(), &path, "")
    }

    /// Returns whether another of `routes` can write this one's resource with its action.
    fn is_shared_among(&self, routes: &[Self]) -> Option<bool> {
        let overlaps = |other: &&Self| {
            let (own, others) = (self.resource.split('/'), other.resource.split('/'));
            own.clone().count() == others.clone().count()
                && own
                    .zip(others)
                    .all(|(own, other)| own == other || own.contains('{') || other.contains('{'))
        };
        let writes = routes.iter().filter(|other| !other.method.is_safe()).filter(overlaps);
        let actions: Vec<_> =
            writes.filter(|other| other.name() != self.name()).map(|other| other.action).collect();

        if self.action.is_some() && actions.contains(&self.action) {
            return Some(true);
        }
        (actions.is_empty() || (self.action.is_some() && !actions.contains(&None))).then_some(false)
    }

    /// Declares further actions, such as `large_refund`, and a function that adds any of them to the route's own.
    ///
    /// The function gets the handler's validated input. The grant must allow each action, and the strictest rule applies.
    /// An error, or an action that is not declared, rejects the write.
    ///
    /// # Panics
    /// If there are more than 16 actions, or one is not a valid name, or is `create`.
    #[must_use]
    pub fn further_actions(mut self, actions: &[&'static str], add: AddActions) -> Self {
        self.declarations.set_actions(actions, add);
        self
    }

    /// Declares further scopes that an approval of the write covers, such as `port/**` or `account/{to}`.
    ///
    /// A placeholder is a parameter of the path, or else a top-level field of the handler's validated input. A rule that
    /// requires approval in any of these scopes applies to the write, and a denial there still holds.
    ///
    /// # Panics
    /// If there are more than 64 templates, or one is not that of a scope.
    #[must_use]
    pub fn covers(mut self, templates: &[&'static str]) -> Self {
        self.declarations.add_covers(templates);
        self
    }

    /// Gives the approver of a write a summary of the rows that it changes. `GuardLayer` does not support this.
    ///
    /// The guard runs the handler before the approval, and rolls it back. **Declare this only if that rollback undoes
    /// everything that the handler does.** The approval then covers the changed resources without [`Self::covers`].
    #[must_use]
    pub const fn summary(mut self) -> Self {
        self.has_summary = true;
        self
    }

    pub(super) fn exempt_parameters(&self) -> &[&'static str] {
        &self.exempt_query
    }

    pub(super) fn headers(&self) -> &[&'static str] {
        &self.headers
    }

    pub(super) const fn resolver(&self) -> Resolver {
        self.conflicts.resolver()
    }

    /// Formats the retry policy as a structured header item (RFC 9651).
    pub(super) fn retry(&self) -> HeaderValue {
        let Some(horizon_ms) = self.retry_for_ms else { return HeaderValue::from_static("never") };
        let policy = format!("same-key; for_ms={horizon_ms}");
        HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static("never"))
    }

    fn is_for(&self, method: &Method, path: &str) -> bool {
        let mut segments = path.split('/');
        let fits = |expected: &str| {
            segments.next().is_some_and(|segment| match expected.split_once('{') {
                Some((prefix, _)) => segment.len() > prefix.len() && segment.starts_with(prefix),
                None => segment == expected,
            })
        };
        let has_rest = self.path.ends_with('}') && self.path.contains("/{*");
        self.method == *method && self.path.split('/').all(fits) && (has_rest || segments.next().is_none())
    }

    /// Returns a sort key for overlapping routes. As in the router, literals take precedence over parameters
    /// and wildcards.
    fn breadth(&self) -> Vec<u8> {
        let of_segment = |segment: &str| {
            u8::from(segment.contains('{'))
                + u8::from(segment.starts_with('{'))
                + u8::from(segment.starts_with("{*"))
        };
        self.path.split('/').map(of_segment).collect()
    }

    fn published(&self, routes: &Routes) -> Value {
        let retry = self.retry_for_ms.map_or_else(
            || json!("never"),
            |horizon_ms| json!({"with": "the same Idempotency-Key", "for_ms": horizon_ms}),
        );
        let mut published = json!({
            "resource": self.resource,
            "conflicts": self.conflicts,
            "retry": retry,
            "command_headers": self.headers,
        });

        if let Some(action) = self.action {
            published["action"] = action.into();
            published["versioned"] = self.is_versioned().into();
            published["creates"] = self.is_create().into();
        }
        if let Some(operation) = self.operation {
            published["operation"] = operation.into();
        }
        if self.has_summary {
            published["summary"] = true.into();
        }
        self.declarations.publish(self.path, &mut published);

        let reads = routes.0.iter().filter(|read| read.is_read() && read.resource == self.resource);
        if let Some(read) = reads.min_by_key(|read| (read.path != self.path, read.path.len())) {
            published["read"] = read.path.into();
        }
        published
    }
}

/// A route's retry window exceeds the response retention period.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{method} {path} advertises a retry window of {retry_for_ms} ms, but responses are retained \
     for {retention_ms} ms; lower `retry_for_ms` or raise `retention_ms`"
)]
pub struct RouteError {
    method: Method,
    path: &'static str,
    retry_for_ms: u64,
    retention_ms: u64,
}

/// A service's guarded routes. Converts into the discovery document when returned from a handler.
#[derive(Debug, Clone, Default)]
pub struct Routes(pub(super) Arc<[Route]>);

impl Routes {
    pub(super) fn of(routes: impl IntoIterator<Item = Route>) -> Self {
        let routes: Vec<_> = routes.into_iter().collect();
        Self(
            routes
                .iter()
                .map(|route| Route { is_shared: route.is_shared_among(&routes), ..route.clone() })
                .collect(),
        )
    }

    /// Validates routes against the guard's retention period.
    ///
    /// # Errors
    /// Returns [`RouteError`] if a retry window exceeds it.
    ///
    /// # Panics
    /// If a route uses read positions, which only `ProtectLayer` checks.
    pub fn new(guard: &Guard, routes: impl IntoIterator<Item = Route>) -> Result<Self, RouteError> {
        let retention_ms = guard.retention().retention_ms;
        let Self(routes) = Self::of(routes);
        assert!(
            !routes.iter().any(|route| route.positions.is_used()),
            "only `ProtectLayer` checks read positions; pass it the routes"
        );
        assert!(
            !routes.iter().any(|route| route.has_summary),
            "only `ProtectLayer` makes summaries; pass it the routes"
        );
        assert!(
            routes.iter().all(|route| route.business_key.is_empty()),
            "`GuardLayer` does not add a route's business key; call `Command::identified_by` in the handler"
        );
        let too_long =
            |route: &&Route| route.retry_for_ms.is_some_and(|horizon_ms| horizon_ms > retention_ms);
        match routes.iter().find(too_long) {
            None => Ok(Self(routes)),
            Some(Route { method, path, retry_for_ms, .. }) => Err(RouteError {
                method: method.clone(),
                path,
                retry_for_ms: retry_for_ms.unwrap_or_default(),
                retention_ms,
            }),
        }
    }

    #[cfg(feature = "cluster-no-provider")]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn find(&self, method: &Method, path: &str) -> Option<&Route> {
        self.0.iter().filter(|route| route.is_for(method, path)).min_by_key(|route| route.breadth())
    }

    /// Returns a fragment to merge into the service's OpenAPI document: `{"paths": {"/v1/releases/{id}":
    /// {"put": {"x-ringfence": …}}}}`.
    #[must_use]
    pub fn openapi(&self) -> Value {
        let mut paths = Map::new();
        for route in self.0.iter().filter(|route| !route.is_read()) {
            let methods = paths.entry(route.path).or_insert_with(|| json!({}));
            methods[route.method.as_str().to_ascii_lowercase()] =
                json!({"x-ringfence": route.published(self)});
        }
        json!({"paths": paths})
    }

    /// Returns the discovery document.
    #[must_use]
    pub fn discovery(&self) -> Value {
        let routes = self.0.iter().filter(|route| !route.is_read()).map(|route| {
            let mut published = route.published(self);
            published["method"] = route.method.as_str().into();
            published["path"] = route.path.into();
            published
        });
        let mut document = json!({"routes": routes.collect::<Vec<_>>()});
        if self.0.iter().any(|route| route.kind != Kind::Undeclared) {
            let reads = self.0.iter().filter(|route| route.is_read() && !route.is_named_by_response());
            document["reads"] =
                reads.map(|read| json!({"path": read.path, "resource": read.resource})).collect();
        }
        document
    }
}

impl IntoResponse for Routes {
    fn into_response(self) -> Response {
        let mut response = Response::new(self.discovery().to_string().into());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_routes_by_method_and_pattern() {
        let route = Route::new(Method::PUT, "/v1/releases/{id}", "release/{id}");
        assert!(route.is_for(&Method::PUT, "/v1/releases/a"));
        let files = Route::new(Method::POST, "/v1/files/{*path}", "files/{path}");
        let paths = ["/v1/files/a", "/v1/files/a/b", "/v1/files", "/v1/file/a/b"];
        assert_eq!(paths.map(|path| files.is_for(&Method::POST, path)), [true, true, false, false]);
        for (method, path) in [
            (Method::PATCH, "/v1/releases/a"),
            (Method::PUT, "/v1/releases/"),
            (Method::PUT, "/v1/releases"),
            (Method::PUT, "/v1/releases/a/b"),
            (Method::PUT, "/v1/other/a"),
        ] {
            assert!(!route.is_for(&method, path), "{method} {path}");
        }
    }

    #[test]
    fn matches_a_parameter_after_a_prefix() {
        let route = Route::new(Method::POST, "/users/@{name}", "user/{name}");
        let paths = ["/users/@ann", "/users/ann", "/users/@"];
        assert_eq!(paths.map(|path| route.is_for(&Method::POST, path)), [true, false, false]);
    }

    #[test]
    fn most_specific_overlapping_route_wins() {
        let route = |path: &'static str| Route::new(Method::POST, path, "jobs/all");
        let routes = Routes(["/jobs/{*rest}", "/jobs/{id}", "/jobs/import"].map(route).into());
        for (path, served) in
            [("/jobs/import", "/jobs/import"), ("/jobs/7", "/jobs/{id}"), ("/jobs/7/log", "/jobs/{*rest}")]
        {
            assert_eq!(routes.find(&Method::POST, path).unwrap().path, served);
        }
    }
}
