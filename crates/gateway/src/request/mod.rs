//! Turns an agent's request into a checked call. Nothing here does I/O.
mod address;
pub(crate) mod body;
pub(crate) mod claim;
pub(crate) mod digest;
mod faithful;
pub(crate) mod headers;
pub(crate) mod json;
mod multipart;
mod names;
pub(crate) mod path;
mod query;
#[cfg(test)]
mod tests;
mod tool;
pub(crate) mod view;

pub(crate) use address::{Address, Via};
pub(crate) use faithful::path::resource_id;
pub(crate) use names::to_pointer;

use crate::{
    config::{Approval, Config, Route, Upstream, VersionSource},
    mask::{MARKER, contains_mask},
    preset::Facts,
    spool::Payload,
    syntax::{headers::single as header, mcp::Definition, template},
};
use body::{Body, Upload, scalar};
use bytes::Bytes;
use faithful::objects::Objects;
use headers::Selection;
use http::{HeaderMap, HeaderValue, Method, StatusCode, request::Parts};
use ringfence_protocol::{
    Action, ErrorCode, Problem, Reason, ResourceId, gateway::Invocation, name::Version,
};
use std::sync::atomic::{AtomicU64, Ordering};
use std::{collections::BTreeMap, sync::Arc};

/// Resend period if a late send is harmless at any time.
const MAX_RESEND_MS: u64 = 86_400_000;

const ONE_ETAG: &str = "send the one ETag of your last read in If-Match";

fn opaque_tag(tag: &str) -> &str {
    tag.trim_start_matches("W/").trim_matches('"')
}

/// A request that matches a route.
#[derive(Clone)]
pub(crate) struct Call<'a> {
    pub(crate) name: &'a str,
    pub(crate) upstream: &'a Upstream,
    pub(crate) route: &'a Route,
    pub(crate) address: Address<'a>,
    /// The URL that stands for the upstream's `url` in the client's request.
    pub(crate) base_url: Option<String>,
    /// Whether the upstream has issued a credential for just this request, which replaces the gateway's.
    pub(crate) has_own_credential: bool,
    pub(crate) method: Method,
    /// Path and query to send.
    pub(crate) target: String,
    /// The headers to forward.
    pub(crate) headers: HeaderMap,
    /// Sorted names of the headers that are neither forwarded nor used by the gateway.
    pub(crate) dropped_headers: Vec<String>,
    pub(crate) body: Body,
    pub(crate) version: Option<Version>,
    /// The client's read positions for a guard. Like a version, they are not part of the request's identity.
    pub(crate) read_positions: Option<String>,
    /// The client's `Ringfence-Call`, which is not forwarded.
    pub(crate) invocation: Option<Invocation>,
    /// The client's idempotency key, if the upstream is to get it.
    pub(crate) upstream_key: Option<String>,
    /// Whether the client is an AWS SDK, which makes a new key for each call.
    pub(crate) has_invocation_key: bool,
    /// Whether the write could overwrite a change by another lease holder.
    pub(crate) needs_exclusive: bool,
    /// The meaning of the request according to the upstream's preset.
    pub(crate) facts: Facts,
    /// Set for the call of an MCP tool.
    pub(crate) definition: Option<Arc<Definition>>,
    params: BTreeMap<String, String>,
    /// Path and query as the fingerprint has them.
    canonical: String,
    spelled_path: String,
    /// Set for HTTP in transparent mode.
    objects: Option<Objects>,
}

impl<'a> Call<'a> {
    /// Parses a request to the main listener.
    pub(crate) fn parse(config: &'a Config, head: &Parts, bytes: Bytes) -> Result<Self, Problem> {
        let address = Address::of(config, None, &head.uri, &head.headers).ok_or_else(path::no_route)?;
        Self::at(
            address,
            head,
            Upload { payload: Payload::Memory(bytes), digests: None, start: Bytes::new() },
        )
    }

    pub(crate) fn at(address: Address<'a>, head: &Parts, upload: Upload) -> Result<Self, Problem> {
        match upload.payload {
            Payload::Memory(bytes) if !address.upstream.is_faithful() => {
                Self::parse_explicit(address, head, bytes)
            }
            Payload::Memory(_) | Payload::Disk(_) => Self::parse_faithful(address, head, upload),
        }
    }

    /// Returns the route of a request in transparent mode, after the checks that need no body.
    pub(crate) fn check_head(address: Address<'a>, head: &Parts) -> Result<&'a Route, Problem> {
        let rest = address.strip(head.uri.path()).ok_or_else(path::no_route)?;
        address
            .upstream
            .preset
            .iter()
            .try_for_each(|preset| preset.dialect().check_head(rest, &head.headers))?;
        // No fact can hold for a path outside the protocol, so a route that only has facts to go by does not serve it.
        let is_outside =
            address.upstream.preset.is_some_and(|it| it.dialect().owns_path(rest) == Some(false));
        let no_facts = Facts::default();
        let applies = |route: &Route| {
            faithful::path::applies(
                route,
                head.uri.query().unwrap_or_default(),
                is_outside.then_some(&no_facts),
            )
        };
        let route = faithful::path::find(&address.upstream.routes, &head.method, rest, applies)?.route;
        faithful::headers::select(address.upstream, route, &head.headers).map(|_| route)
    }

    fn parse_explicit(address: Address<'a>, head: &Parts, bytes: Bytes) -> Result<Self, Problem> {
        let Address { name, upstream, .. } = address;
        let rest = address.strip(head.uri.path()).ok_or_else(path::no_route)?;
        let matched = path::find(&upstream.routes, &head.method, rest)?;
        let route = matched.route;
        let sorted_query = query::check(route, head.uri.query().unwrap_or_default())?;
        let Selection { forwarded: mut headers, dropped } = headers::select(upstream, route, &head.headers)?;
        headers::check_payload(&head.headers, || crate::syntax::encoding::sha256(&bytes))?;
        if route.is_read() && !route.takes_body() && !bytes.is_empty() {
            return Err(Problem::invalid_field("body", "a read cannot have a body"));
        }
        // Some clients send JSON without a type. Adding it makes the upstream read the body as the gateway does.
        let is_untyped_json = !headers.contains_key("content-type")
            && bytes.starts_with(b"{")
            && ringfence_protocol::json::is_strict_json(&bytes);
        // S3 does not read the body, but would store the type.
        if is_untyped_json && upstream.object_store().is_none() {
            headers.insert("content-type", HeaderValue::from_static("application/json"));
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
            address,
            objects: None,
            definition: None,
            facts: Facts::default(),
            method: head.method.clone(),
            target: matched.path + &head.uri.query().map(|query| format!("?{query}")).unwrap_or_default(),
            canonical: matched.canonical + &sorted_query,
            spelled_path: matched.spelled,
            headers,
            dropped_headers: dropped,
            body: Body::parse(content_type, bytes)?,
            base_url: None,
            has_own_credential: false,
            read_positions: None,
            invocation: None,
            upstream_key: None,
            has_invocation_key: false,
            version: None,
            needs_exclusive: false,
            params: matched.params,
        };
        call.read_arguments()?;
        if route.is_read() {
            call.read_condition(&head.headers)?;
        } else {
            call.read_version(&head.headers)?;
            call.check_unmasked()?;
        }
        Ok(call)
    }

    /// Returns the path to send.
    pub(crate) fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    pub(crate) fn query(&self) -> &str {
        self.target.split_once('?').unwrap_or_default().1
    }

    /// Returns the first value of a query parameter.
    pub(crate) fn parameter(&self, name: &str) -> Option<String> {
        form_urlencoded::parse(self.query().as_bytes())
            .find(|(own, _)| own == name)
            .map(|(_, value)| value.into())
    }

    /// Whether the upstream would receive this text.
    pub(crate) fn contains(&self, text: &str) -> bool {
        let finder = memchr::memmem::Finder::new(text);
        self.forwarded().chain([self.canonical.as_bytes()]).any(|bytes| finder.find(bytes).is_some())
    }

    fn forwarded(&self) -> impl Iterator<Item = &[u8]> {
        let headers = self
            .headers
            .values()
            .map(HeaderValue::as_bytes)
            .chain(self.read_positions.as_deref().map(str::as_bytes));
        headers.chain([self.target.as_bytes(), &self.body.bytes])
    }

    /// Rejects a write of data in which the gateway has masked a secret.
    fn check_unmasked(&self) -> Result<(), Problem> {
        if !self.forwarded().any(contains_mask) {
            return Ok(());
        }
        // The marker is not quoted whole, so that this error can itself be written to a ticket.
        let detail = format!(
            "the request contains a mask (`{}` between asterisks) that the gateway put in place of a secret, and \
             storing it would corrupt the data; leave that value out, or give the gateway a credential that the \
             data does not contain",
            MARKER.trim_matches('*')
        );
        Err(Problem::invalid_field("body", detail))
    }

    /// Reads the arguments of an SSH command.
    pub(crate) fn read_arguments(&mut self) -> Result<(), Problem> {
        if self.route.exec.is_none() {
            return Ok(());
        }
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
            let value = &self.body.fields[name];
            let written = self.body.float_text(&to_pointer(std::slice::from_ref(name)), value);
            let text = written
                .map(str::to_owned)
                .or_else(|| scalar(value))
                .filter(|text| !text.contains('\0'))
                .ok_or_else(|| {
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

    /// Handles `If-Match` on a read: the party that issued the version compares it.
    fn read_condition(&mut self, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(tag) = header(headers, "if-match")? else { return Ok(()) };
        if tag == "*" || self.route.version_source() != VersionSource::Gateway {
            self.headers.insert("if-match", headers["if-match"].clone());
            return Ok(());
        }
        let version = opaque_tag(tag).parse().ok().filter(|_| !tag.contains(','));
        self.version = Some(version.ok_or_else(|| Problem::new(ErrorCode::InvalidPrecondition, ONE_ETAG))?);
        Ok(())
    }

    fn read_version(&mut self, headers: &HeaderMap) -> Result<(), Problem> {
        let (rule, tag) = (self.route.version.clone().unwrap_or_default(), header(headers, "if-match")?);
        let invalid = |detail: &str| Problem::new(ErrorCode::InvalidPrecondition, detail);
        if tag.is_some_and(|tag| tag.contains(',') || (tag == "*" && rule.source != VersionSource::Header)) {
            return Err(invalid(ONE_ETAG));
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
            None => tag.filter(|tag| *tag != "*").map(|tag| opaque_tag(tag).to_owned()),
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
            return Err(self.version_required());
        }
        self.version = version
            .map(|version| version.parse().map_err(|_| invalid("a version must have 1 to 256 bytes")))
            .transpose()?;
        Ok(())
    }

    pub(crate) fn version_required(&self) -> Problem {
        let place =
            self.route.version.as_ref().and_then(|rule| rule.pointer.as_deref()).unwrap_or("If-Match");
        let detail = format!("read the resource through the gateway, and send its version in {place}");
        Problem::new(ErrorCode::PreconditionRequired, detail)
    }

    /// Whether the write could come from a read that preceded its lease, so that the lease cannot replace a version.
    pub(crate) fn lacks_version(&self) -> bool {
        let has_versions = self.route.version_source() != VersionSource::Gateway
            || self.upstream.reads_of(self.route).next().is_some();
        self.needs_exclusive && has_versions
    }

    /// Returns the value of a placeholder, if the request has one.
    fn optional_value(&self, name: &str) -> Result<Option<String>, Problem> {
        let value = match name.split_once(':').filter(|_| self.route.is_faithful) {
            _ if name.starts_with('/') => self.body.scalar(name)?,
            Some(("header", name)) => header(&self.headers, name)?.map(str::to_owned),
            Some(("query", name)) => {
                crate::syntax::query::value(self.target.split_once('?').unwrap_or_default().1, name)?
            }
            _ => return Ok(self.params.get(name).or(self.facts.named(name).first()).cloned()),
        };
        if self.route.tool.is_some() {
            return value.map(|value| tool::argument(self.route, name, &value)).transpose();
        }
        // In a resource, an empty value would name the parent.
        Ok(value.filter(|value| !self.route.is_faithful || !value.trim_matches('/').is_empty()))
    }

    /// Returns the value of a placeholder.
    pub(crate) fn value(&self, name: &str) -> Result<String, Problem> {
        self.optional_value(name)?.ok_or_else(|| {
            Problem::invalid_field(name, format!("this route requires a string or number at `{name}`"))
        })
    }

    /// Returns the other resources that the request writes, and those that it only reads.
    pub(crate) fn further_resources(&self) -> (&[ResourceId], &[ResourceId]) {
        self.objects.as_ref().map_or((&[], &[]), |objects| (&objects.others, &objects.sources))
    }

    /// Returns the method and the route's template, for the audit journal.
    pub(crate) fn route_name(&self) -> Reason {
        Reason::shortened(&format!("{} /{}{}", self.method, self.name, self.route.path))
    }

    /// Returns the context for the debug log of this request's decisions. The path and the query may hold secrets.
    pub(crate) fn log_span(&self) -> tracing::Span {
        static NEXT_NUMBER: AtomicU64 = AtomicU64::new(1);
        tracing::debug_span!(
            "request",
            number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            route = self.route_name().as_str(),
            resource = self.resource().as_ref().map_or("", ResourceId::as_str),
        )
    }

    /// Returns the time limit of an attempt. A body on disk adds one second for each MiB.
    pub(crate) fn timeout_ms(&self) -> u64 {
        let transfer_ms = self.body.spooled.as_ref().map_or(0, |_| (self.body.length() >> 20) * 1000);

        // A client's parallel uploads share one link. A write gets less, because its limit also delays its recovery.
        let max_mib = if self.is_operation() { 8 } else { u64::MAX };
        let shared_mib =
            if self.upstream.is_transparent() { (self.body.length() >> 20).min(max_mib) } else { 0 };
        (self.route.timeout_ms() + transfer_ms + shared_mib * 16_000).min(3_600_000)
    }

    /// Rejects a `WebDAV` listing whose paths the client would not recognize. A sync would take it for empty.
    pub(crate) fn check_listing(&self, status: StatusCode) -> Result<(), Problem> {
        if status != StatusCode::MULTI_STATUS || self.address.prefix() == self.upstream.base_path() {
            return Ok(());
        }
        Err(Problem::invalid_field(
            "path",
            "the paths in this listing differ from those at the gateway; in its configuration, give the upstream a \
             `listen` address of its own and a `url` without a path, and use that address",
        ))
    }

    pub(crate) fn resource(&self) -> Result<ResourceId, Problem> {
        if let Some(objects) = &self.objects {
            return Ok(objects.resource.clone());
        }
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

    fn has_unique_version(&self) -> bool {
        self.version.is_some() && self.route.version.as_ref().is_some_and(|version| version.unique)
    }

    /// Returns how long after the first send a resend is safe, or 0.
    pub(crate) fn resend_within_ms(&self) -> u64 {
        match &self.route.idempotency {
            _ if self.has_unique_version() || self.route.is_read() => MAX_RESEND_MS,
            Some(keys) => keys.retention_ms / 2,
            None if self.route.repeatable || (self.route.is_faithful && self.facts.is_unique) => {
                MAX_RESEND_MS
            }
            None => 0,
        }
    }

    pub(crate) const fn action(&self) -> &Action {
        self.route.action.as_ref().expect("validated with the configuration")
    }

    /// Returns the SSH command with every word quoted.
    pub(crate) fn command_line(&self) -> Result<String, Problem> {
        let words: Vec<String> = match self.route.exec.as_ref().and_then(|exec| exec.argv.as_ref()) {
            Some(argv) => argv
                .iter()
                .map(|word| template::expand(word, |name| self.value(name)))
                .collect::<Result<_, _>>()?,
            None => vec!["sh".into(), "-c".into(), self.value("command")?],
        };
        shlex::try_join(words.iter().map(String::as_str))
            .map_err(|error| Problem::invalid_field("command", error.to_string()))
    }
}
