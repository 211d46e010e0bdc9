//! Turns an agent's request into a checked call. Nothing here does I/O.
pub(crate) mod body;
pub(crate) mod path;
pub(crate) mod template;

use crate::config::{Approval, Config, Route, Upstream, VersionSource};
use body::{Body, scalar};
use bytes::Bytes;
use http::{HeaderMap, Method, Request, request::Parts};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    gateway::{GatewayClaim, MARKER},
    name::Version,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const MAX_COMMAND_BYTES: usize = 32 << 10;
/// Resend period for an upstream whose versions never recur.
const VERSIONED_RESEND_MS: u64 = 86_400_000;

/// A request that matches a route.
pub(crate) struct Call<'a> {
    pub(crate) name: &'a str,
    pub(crate) upstream: &'a Upstream,
    pub(crate) route: &'a Route,
    pub(crate) method: Method,
    /// Path and query to send.
    pub(crate) target: String,
    /// The headers to forward.
    pub(crate) headers: HeaderMap,
    pub(crate) body: Body,
    pub(crate) version: Option<Version>,
    /// Whether the write could overwrite a change by another lease holder.
    pub(crate) needs_exclusive: bool,
    params: BTreeMap<String, String>,
    canonical: String,
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = headers.get_all(name).iter();
    let value = values.next().map(|value| value.to_str().ok().filter(|_| values.next().is_none()));
    value
        .map(|value| {
            value.ok_or_else(|| Problem::invalid_field(name, format!("send one `{name}` header, in ASCII")))
        })
        .transpose()
}

impl<'a> Call<'a> {
    pub(crate) fn parse(config: &'a Config, head: &Parts, bytes: Bytes) -> Result<Self, Problem> {
        let full = head.uri.path().strip_prefix('/').unwrap_or_default();
        let (name, rest) = full.find('/').map_or((full, "/"), |slash| full.split_at(slash));
        let (name, upstream) = config.upstreams.get_key_value(name).ok_or_else(path::no_route)?;
        let matched = path::find(&upstream.routes, &head.method, rest)?;
        let (route, query) = (matched.route, query(matched.route, head.uri.query().unwrap_or_default())?);
        // Dropping one of these would change what the request means.
        for name in [
            "ringfence-preview",
            "content-encoding",
            "content-range",
            "range",
            "if-unmodified-since",
            "x-http-method-override",
        ] {
            if head.headers.contains_key(name) && !route.headers.iter().any(|allowed| allowed == name) {
                return Err(Problem::invalid_field(
                    name,
                    format!("this route does not support the `{name}` header; remove it"),
                ));
            }
        }
        if route.is_read() && !bytes.is_empty() {
            return Err(Problem::invalid_field("body", "a read cannot have a body"));
        }
        let is_conditional = !route.is_read() || route.version_source() != VersionSource::Gateway;
        let is_forwarded = |name: &str| {
            matches!(name, "accept" | "content-type")
                || (name == "if-none-match" && is_conditional)
                || route.headers.iter().any(|allowed| allowed == name)
        };
        let mut headers: HeaderMap = head
            .headers
            .iter()
            .filter(|(name, _)| is_forwarded(name.as_str()))
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        // Some clients send JSON without a type. Adding it makes the upstream read the body as the gateway does.
        let is_untyped_json = !headers.contains_key("content-type")
            && bytes.starts_with(b"{")
            && ringfence_protocol::json::is_strict_json(&bytes);
        if is_untyped_json {
            crate::response::set(&mut headers, "content-type", "application/json");
        }
        let content_type = if route.exec.is_some() || is_untyped_json {
            "application/json"
        } else {
            header(&head.headers, "content-type")?.unwrap_or_default()
        };
        let mut call = Self {
            name,
            upstream,
            route,
            method: head.method.clone(),
            target: matched.path + &query,
            canonical: matched.canonical + &query,
            headers,
            body: Body::parse(content_type, bytes)?,
            version: None,
            needs_exclusive: false,
            params: matched.params,
        };
        if route.exec.is_some() {
            call.read_arguments()?;
        }
        if !route.is_read() {
            call.read_version(&head.headers)?;
        }
        Ok(call)
    }

    fn read_arguments(&mut self) -> Result<(), Problem> {
        if let Some((name, _)) = self
            .body
            .fields
            .as_object()
            .into_iter()
            .flatten()
            .find(|(name, _)| !self.route.params.contains_key(*name))
        {
            return Err(Problem::invalid_field(
                name,
                format!("the command has no argument `{name}`; GET /_ringfence/routes lists them"),
            ));
        }
        for (name, kind) in &self.route.params {
            let text =
                scalar(&self.body.fields[name]).filter(|text| !text.contains('\0')).ok_or_else(|| {
                    Problem::invalid_field(
                        name,
                        format!("send the argument `{name}` as a JSON string or number, without NUL"),
                    )
                })?;
            if text.starts_with('-') && !matches!(kind, crate::config::Parameter::OneOf(_)) {
                return Err(Problem::invalid_field(
                    name,
                    format!("`{name}` cannot start with `-`, because it would be read as an option"),
                ));
            }
            self.params.insert(name.clone(), path::normalize(name, Some(kind), &text)?);
        }
        Ok(())
    }

    fn read_version(&mut self, headers: &HeaderMap) -> Result<(), Problem> {
        let (rule, tag) = (self.route.version.clone().unwrap_or_default(), header(headers, "if-match")?);
        let invalid = |detail: &str| Problem::new(ErrorCode::InvalidPrecondition, detail);
        if tag.is_some_and(|tag| tag.contains(',') || (tag == "*" && rule.source != VersionSource::Header)) {
            return Err(invalid("send the one ETag of your last read in If-Match"));
        }
        let version = match &rule.pointer {
            Some(pointer) if tag.is_some() => {
                return Err(invalid(&format!(
                    "this upstream ignores If-Match; send the version at {pointer} in the body"
                )));
            }
            Some(pointer) => self
                .body
                .field(pointer)?
                .and_then(scalar)
                .filter(|version| !version.trim_start_matches('0').is_empty()),
            None => tag
                .filter(|tag| *tag != "*")
                .map(|tag| tag.trim_start_matches("W/").trim_matches('"').to_owned()),
        };
        if rule.source == VersionSource::Header
            && let Some(tag) = headers.get("if-match")
        {
            self.headers.insert("if-match", tag.clone());
        }
        if rule.source != VersionSource::Header
            && headers.contains_key("if-none-match")
            && !self.route.headers.iter().any(|name| name == "if-none-match")
        {
            return Err(invalid(
                "this route does not support If-None-Match; to create only, send the ETag of a 404 read in If-Match",
            ));
        }
        let is_creation =
            rule.source == VersionSource::Header && header(headers, "if-none-match")? == Some("*");
        let is_unchecked = version.is_none() && !is_creation;
        self.needs_exclusive = is_unchecked
            && rule.required.is_none()
            && matches!(self.method, Method::PUT | Method::PATCH | Method::DELETE);
        if is_unchecked && rule.required == Some(true) {
            return Err(Problem::new(
                ErrorCode::PreconditionRequired,
                format!(
                    "read the resource through the gateway, and send its version in {}",
                    rule.pointer.as_deref().unwrap_or("If-Match")
                ),
            ));
        }
        self.version = version
            .map(|version| version.parse().map_err(|_| invalid("a version must have 1 to 256 bytes")))
            .transpose()?;
        Ok(())
    }

    /// Returns the value of a placeholder.
    pub(crate) fn value(&self, name: &str) -> Result<String, Problem> {
        let value = if name.starts_with('/') {
            self.body.field(name)?.and_then(scalar)
        } else {
            self.params.get(name).cloned()
        };
        value.ok_or_else(|| {
            Problem::invalid_field(name, format!("this route requires a string or number at `{name}`"))
        })
    }

    pub(crate) fn resource(&self) -> Result<ResourceId, Problem> {
        let name = template::expand(&self.route.resource, |name| self.value(name))?;
        // `a/../b` would be leased below `a`, but written elsewhere.
        if name.split('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return Err(Problem::new(
                ErrorCode::InvalidResource,
                format!("`{name}` has an empty or dot segment"),
            ));
        }
        ResourceId::from_name(&name)
            .map_err(|error| Problem::new(ErrorCode::InvalidResource, error.to_string()))
    }

    pub(crate) fn is_operation(&self) -> bool {
        !self.route.is_read() || self.upstream.approval == Approval::EveryCall
    }

    /// Returns how long after the first send a resend is safe, or 0.
    pub(crate) fn resend_within_ms(&self) -> u64 {
        let is_versioned =
            self.version.is_some() && self.route.version.as_ref().is_some_and(|version| version.unique);
        if is_versioned || self.route.is_read() {
            VERSIONED_RESEND_MS
        } else {
            self.route.idempotency.as_ref().map_or(0, |keys| keys.retention_ms / 2)
        }
    }

    pub(crate) fn claim(&self, key: &str) -> Result<GatewayClaim, Problem> {
        let mut command = json!({MARKER: {"request": format!("{} /{}{}", self.method, self.name, self.canonical), "body_sha256": self.body.digest}});
        let key_header = self.route.idempotency.as_ref().map_or("", |keys| &keys.header);
        for name in self.headers.keys().map(http::HeaderName::as_str).filter(|name| {
            !matches!(*name, "accept" | "content-type" | "if-match") && !name.eq_ignore_ascii_case(key_header)
        }) {
            command[MARKER]["headers"][name] = header(&self.headers, name)?.into();
        }
        for pointer in &self.route.show {
            if let Some(value) = self.body.field(pointer)? {
                body::insert(&mut command, pointer, value.clone());
            }
        }
        let command = ringfence_protocol::body::Json::from(&command);
        if command.as_str().len() > MAX_COMMAND_BYTES {
            return Err(Problem::new(
                ErrorCode::BodyTooLarge,
                "the URL, headers and fields shown to approvers exceed 32 KiB",
            ));
        }
        let business_key = self.route.business_key.as_ref().map(|key| {
            template::expand(key, |name| self.value(name))?.parse().map_err(|_| {
                Problem::invalid_field(key, "a business key must have 1 to 256 bytes on one line")
            })
        });
        Ok(GatewayClaim {
            key: key.to_owned(),
            resource: self.resource()?,
            action: self.route.action.clone().expect("validated with the configuration"),
            command,
            expected_version: self.version.clone(),
            business_key: business_key.transpose()?,
            needs_approval: self.upstream.approval != Approval::Policy,
            needs_subtree: self.route.is_free_form(),
        })
    }
}

/// Returns the checked query with its `?`, sorted by name.
fn query(route: &Route, text: &str) -> Result<String, Problem> {
    let mut pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).collect();
    pairs.sort_by(|left, right| left.0.cmp(&right.0));
    let mut query = String::new();
    for (name, value) in pairs {
        if !route.query.iter().any(|allowed| allowed == "*" || *allowed == name) {
            return Err(Problem::invalid_field(
                &*name,
                format!(
                    "this route does not allow the query parameter `{name}`; remove it, or add it to the route's `query`"
                ),
            ));
        }
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Problem::invalid_field(&*name, "the query must be UTF-8"));
        }
        query += &format!(
            "{}{}={}",
            if query.is_empty() { '?' } else { '&' },
            path::encode(&name),
            path::encode(&value)
        );
    }
    Ok(query)
}

/// Describes how the gateway would handle a request, without sending anything.
///
/// # Errors
/// The problem that the gateway would respond with.
pub fn explain(config: &Config, request: Request<Bytes>) -> Result<Value, Problem> {
    let (head, body) = request.into_parts();
    let call = Call::parse(config, &head, body)?;
    let mut plan = json!({"route": format!("{} {}", call.route.method, call.route.path), "sent_to": format!("{}{}", call.upstream.url, call.target), "resource": call.resource()?, "kind": if call.is_operation() { "write" } else { "read" }, "version_checked_by": call.route.version_source()});
    if call.is_operation() {
        let claim = call.claim("")?;
        let recovery = match (call.resend_within_ms(), &call.route.lookup) {
            (1.., _) => "resend",
            (0, Some(_)) => "lookup",
            (0, None) => "resolve by hand",
        };
        for (name, value) in [
            ("action", json!(claim.action)),
            ("approval", json!(call.upstream.approval)),
            ("business_key", json!(claim.business_key)),
            ("command", json!(claim.command)),
            ("after_lost_response", json!(recovery)),
        ] {
            plan[name] = value;
        }
    }
    if call.route.exec.is_some() {
        plan["remote_command"] = crate::upstream::ssh::command_line(&call)?.into();
    }
    Ok(plan)
}
