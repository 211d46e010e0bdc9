//! Requests in transparent mode, which reach the upstream as the client sent them or not at all.
pub(super) mod headers;
pub(super) mod objects;
pub(super) mod path;
#[cfg(test)]
mod tests;

use super::{
    Address, Call,
    body::{Body, Upload, scalar},
    digest::boundary,
    opaque_tag, query,
};
use crate::{
    config::{Route, VersionSource},
    preset::{Facts, Request},
    spool::Payload,
    syntax::{encoding::sha256, headers::single},
};
use http::{HeaderName, HeaderValue, Method, request::Parts};
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId,
    gateway::{ReadCheck, WriteEffect, WriteRules},
};
use serde_json::{Map, Value};

/// Forwarded headers that do not change the effect of a write.
const NOT_IN_FINGERPRINT: [&str; 7] =
    ["accept", "accept-encoding", "content-type", "date", "idempotency-key", "referer", "user-agent"];

fn disabled(upstream: &str, route: &Route) -> Problem {
    let action = route.action.as_ref().map_or("", |action| action.as_str());
    let detail = format!(
        "the action `{action}` is not enabled for `{upstream}`; add it to `actions` in the gateway's configuration"
    );
    Problem::new(ErrorCode::Forbidden, detail)
}

/// Returns a header's value for an operation's record, which must not contain a client's encryption key.
pub(super) fn recorded_value(name: &HeaderName, value: &HeaderValue) -> HeaderValue {
    let digest =
        name.as_str().ends_with("-customer-key").then(|| format!("sha256:{}", sha256(value.as_bytes())));
    digest.and_then(|digest| digest.try_into().ok()).unwrap_or_else(|| value.clone())
}

impl<'a> Call<'a> {
    pub(super) fn parse_faithful(
        address: Address<'a>,
        head: &Parts,
        upload: Upload,
    ) -> Result<Self, Problem> {
        let Address { name, upstream, .. } = address;
        let rest = address.strip(head.uri.path()).ok_or_else(super::path::no_route)?;
        let query = head.uri.query().unwrap_or_default();
        let facts = upstream.preset.map(|preset| {
            let (body, is_whole) = upload.start();
            preset.dialect().check_head(rest, &head.headers)?;
            preset.dialect().read_facts(Request {
                method: &head.method,
                path: rest,
                query,
                headers: &head.headers,
                body,
                is_whole,
            })
        });
        let facts = facts.transpose()?.unwrap_or_default();
        let applies = |route: &Route| path::applies(route, query, Some(&facts));
        let matched = path::find(&upstream.routes, &head.method, rest, applies)?;
        let (route, query) = (matched.route, head.uri.query());
        if route.is_disabled {
            return Err(disabled(name, route));
        }
        query::check_names(route, query.unwrap_or_default())?;
        let sent_query = facts.query.as_deref().map_or(query, |own| Some(own).filter(|own| !own.is_empty()));
        let body = Body::inspect(single(&head.headers, "content-type")?.unwrap_or_default(), upload);
        super::headers::check_payload(&head.headers, || body.sha256())?;
        let mut call = Self {
            name,
            upstream,
            route,
            address,
            method: head.method.clone(),
            target: format!("{rest}{}", sent_query.map(|query| format!("?{query}")).unwrap_or_default()),
            canonical: matched.spelled.clone()
                + &query.map(|it| format!("?{}", query::normalize(it))).unwrap_or_default(),
            spelled_path: matched.spelled,
            headers: headers::select(upstream, route, &head.headers)?,
            dropped_headers: Vec::new(),
            body,
            base_url: None,
            has_own_credential: false,
            read_positions: None,
            invocation: None,
            upstream_key: None,
            has_invocation_key: head.headers.contains_key("amz-sdk-invocation-id"),
            version: None,
            needs_exclusive: false,
            params: matched.params,
            objects: None,
            definition: None,
            facts,
        };
        call.objects = Some(call.find_objects(single(&head.headers, "host")?.unwrap_or_default(), rest)?);
        if !route.is_read() {
            call.note_version()?;
            call.check_unmasked()?;
        }
        Ok(call)
    }

    /// Returns the call on the route that applies with further facts.
    pub(crate) fn rerouted(self, facts: Facts) -> Result<Self, Problem> {
        let applies = |route: &Route| path::applies(route, self.query(), Some(&facts));
        let path::Matched { route, params, .. } =
            path::find(&self.upstream.routes, &self.method, self.path(), applies)?;
        if route.is_disabled || std::ptr::eq(route, self.route) {
            return Ok(self);
        }
        let (aliases, path) =
            ([&[self.resource()?], self.further_resources().0].concat(), self.path().to_owned());
        let mut call = Self { route, facts, params, ..self };
        call.objects = Some(call.find_objects("", &path)?);
        Ok(call.with_aliases(aliases))
    }

    /// Returns the GET of another path, if a route reads that.
    pub(crate) fn read_of(&self, target: &str) -> Option<Self> {
        let applies = |route: &Route| path::applies(route, "", Some(&self.facts));
        let path::Matched { route, params, .. } =
            path::find(&self.upstream.routes, &Method::GET, target, applies).ok()?;
        let mut call = Self { route, params, method: Method::GET, target: target.to_owned(), ..self.clone() };
        call.objects = Some(call.find_objects("", target).ok()?);
        (route.is_read() && !route.is_disabled).then_some(call)
    }

    /// Returns the call with another JSON body.
    pub(crate) fn with_json(&self, text: String) -> Self {
        let upload =
            Upload { payload: Payload::Memory(text.into()), digests: None, start: bytes::Bytes::new() };
        let mut call = Self { body: Body::inspect("application/json", upload), ..self.clone() };
        call.headers.entry("content-type").or_insert(HeaderValue::from_static("application/json"));
        call
    }

    /// Returns the call on the same route, with the objects that other facts name.
    pub(crate) fn with_facts(&self, facts: Facts) -> Result<Self, Problem> {
        let mut call = Self { facts, ..self.clone() };
        call.objects = Some(call.find_objects("", self.path())?);
        Ok(call)
    }

    /// Returns a call of the same objects that is never sent, and stands for later ones in front of an approver.
    pub(crate) fn standing_for<'r>(&self, route: &'r Route, summary: String, fields: &Value) -> Call<'r>
    where
        'a: 'r,
    {
        let upload = Upload {
            payload: Payload::Memory(fields.to_string().into()),
            digests: None,
            start: bytes::Bytes::new(),
        };
        let mut facts = Facts::default();
        facts.summary = Some(summary);
        Call {
            route,
            facts,
            headers: http::HeaderMap::new(),
            body: Body::inspect("application/json", upload),
            ..self.clone()
        }
    }

    /// Returns the resource whose later change can undo this write, if it is an update.
    ///
    /// A POST that no setting describes may add to its resource, so it is treated as a create.
    pub(crate) fn undone_by(&self, is_checked: bool) -> Option<ResourceId> {
        let is_update = self.method != Method::POST || is_checked || self.route.repeatable;
        let resource = self.resource().ok().filter(|_| is_update && !self.route.creates)?;
        // The objects of such a mutation are unknown, so any write of the upstream may be of the same one.
        resource
            .as_str()
            .split_once("/_graphql/")
            .and_then(|(upstream, _)| upstream.parse().ok())
            .or(Some(resource))
    }

    pub(crate) fn with_aliases(self, aliases: Vec<ResourceId>) -> Self {
        Self { objects: self.objects.map(|objects| objects::Objects { aliases, ..objects }), ..self }
    }

    /// Notes the version that the upstream will check, which can make a resend safe or replace a required read.
    fn note_version(&mut self) -> Result<(), Problem> {
        let Some(rule) = &self.route.version else { return Ok(()) };
        let version = match (&rule.pointer, rule.source) {
            (Some(pointer), _) => self.body.field(pointer)?.and_then(scalar),
            (None, VersionSource::Header) => {
                single(&self.headers, "if-match")?.map(|tag| opaque_tag(tag).to_owned())
            }
            (None, _) => None,
        };
        let is_single = |version: &String| version != "*" && !version.contains(',');
        let version = version
            .filter(is_single)
            .filter(|it| rule.pointer.is_none() || !it.trim_start_matches('0').is_empty());
        self.version = version.and_then(|version| version.parse().ok());
        if self.needs_read() && self.route.stale_check == Some(false) {
            let place = rule.pointer.as_deref().unwrap_or("If-Match");
            let detail = format!("read the resource, and send its version in {place}");
            return Err(Problem::new(ErrorCode::PreconditionRequired, detail));
        }
        Ok(())
    }

    /// Whether the route requires a version, and the request has none that the upstream checks.
    fn needs_read(&self) -> bool {
        let is_creation = self.route.version_source() == VersionSource::Header
            && self.headers.get("if-none-match").is_some_and(|tag| tag == "*");
        self.route.version.as_ref().is_some_and(|rule| rule.required == Some(true))
            && self.version.is_none()
            && !is_creation
    }

    pub(crate) fn write_rules(&self, is_checked: bool) -> WriteRules {
        let route = self.route;
        let effect = if route.creates {
            WriteEffect::Create
        } else if route.repeatable || matches!(self.method, Method::PUT | Method::DELETE) {
            WriteEffect::Replace
        } else {
            WriteEffect::Modify
        };
        let read_check = match (is_checked, self.needs_read()) {
            (_, true) => ReadCheck::Required,
            (true, false) => ReadCheck::IfRead,
            (false, false) => ReadCheck::Off,
        };
        WriteRules {
            effect,
            read_check,
            is_resendable: self.resend_within_ms() > 0,
            deduplicates: route.idempotency.is_some() || self.has_unique_version(),
            // An object store has no directories.
            covers_children: matches!(self.method.as_str(), "DELETE" | "MOVE" | "COPY")
                && !self.upstream.description().has_buckets,
            settle_ms: route.settle_ms,
        }
    }

    /// Returns the forwarded headers that can change the effect.
    pub(super) fn significant_headers(&self) -> Map<String, Value> {
        let is_key = |name: &str| self.route.key_headers().any(|key| key.eq_ignore_ascii_case(name));
        // wget adds both headers to a retry. Without `Pragma`, S3 is meant to store `Cache-Control`.
        let is_no_cache = |name: &str| self.headers.get_all(name).iter().eq(["no-cache"]);
        let is_for_caches = |name: &str| {
            matches!(name, "cache-control" | "pragma") && is_no_cache("pragma") && is_no_cache(name)
        };
        let names = self
            .headers
            .keys()
            .filter(|name| !NOT_IN_FINGERPRINT.contains(&name.as_str()) && !is_key(name.as_str()))
            .filter(|name| !is_for_caches(name.as_str()));
        let text =
            |value: HeaderValue| value.to_str().map_or_else(|_| hex::encode(value.as_bytes()), str::to_owned);
        let joined = |name| {
            let values = self.headers.get_all(name).iter().map(|value| text(recorded_value(name, value)));
            values.collect::<Vec<_>>().join("\n")
        };
        names.map(|name| (name.to_string(), joined(name).into())).collect()
    }

    /// Returns the content type without its multipart boundary.
    pub(super) fn unbounded_type(&self) -> String {
        let content_type = &self.body.content_type;
        boundary(content_type)
            .map_or_else(|| content_type.clone(), |boundary| content_type.replace(boundary, ""))
    }
}
