//! The keys that only transparent mode has, their defaults, and their checks.
use super::{Approval, ConfigError, Route, Upstream, validate::ensure};
use crate::syntax::{
    headers::{NEVER_FORWARDED, STANDARD, is_listed, matches_any},
    template::{placeholders, split_parameter},
};
use http::HeaderName;
use ringfence_protocol::Action;
use serde::{Deserialize, Serialize};

/// Methods other than GET and HEAD that are reads in transparent mode.
pub(super) const SAFE_METHODS: [&str; 5] = ["OPTIONS", "PROPFIND", "QUERY", "REPORT", "SEARCH"];
/// The headers in which clients send a key of their own accord.
const KEY_HEADERS: [&str; 2] = ["idempotency-key", "amz-sdk-invocation-id"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Mode {
    /// The client takes leases, and sends keys and versions.
    Explicit,
    /// The gateway does that for the client.
    Transparent,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Read,
    #[default]
    Write,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UnseenChanges {
    Reject,
    /// The write is sent, and flagged in its operation.
    Warn,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EtagUse {
    Compare,
    /// The upstream also enforces `If-Match` and `If-None-Match`.
    Pin,
}

/// A further object that the requests of a route name.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Also {
    /// Template of the resource ID. A `*` in one pointer stands for each item of an array, as in `items/{/ids/*}`.
    /// Required.
    pub(crate) resource: String,
    /// Whether the request reads or writes the object.
    #[serde(default)]
    pub(crate) kind: Kind,
    /// Whether a request may lack the value.
    #[serde(default)]
    pub(crate) optional: bool,
}

/// Splits a template at the slashes outside its placeholders.
pub(crate) fn segments_of(template: &str) -> impl Iterator<Item = &str> {
    let mut is_inside = false;
    template.split(move |character| {
        is_inside = character == '{' || (is_inside && character != '}');
        character == '/' && !is_inside
    })
}

impl Upstream {
    pub(crate) fn is_transparent(&self) -> bool {
        self.mode == Some(Mode::Transparent)
    }

    /// Whether requests pass as they are. The gateway builds SSH commands itself.
    pub(crate) fn is_faithful(&self) -> bool {
        self.is_transparent() && !self.url.starts_with("ssh:")
    }

    /// Returns the path of `url`, which is empty or starts with a slash.
    pub(crate) fn base_path(&self) -> &str {
        self.url.match_indices('/').nth(2).map_or("", |(start, _)| &self.url[start..])
    }

    /// Whether a `Host` header names this upstream.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        self.hosts.iter().any(|entry| crate::syntax::hosts::matches(entry, host))
    }

    /// Returns the GET routes that read the resource of a route.
    pub(crate) fn reads_of<'a>(&'a self, route: &Route) -> impl Iterator<Item = &'a Route> {
        self.routes
            .iter()
            .filter(|read| read.method == "GET" && read.is_read() && read.has_resource_of(route))
    }

    /// Whether a write is compared with the response of its read route, if it has one.
    pub(crate) fn compares_content(&self, write: &Route) -> bool {
        self.preset.is_none()
            // A guard checks the write itself, and knows which columns are independent.
            && !self.guarded
            && write.is_faithful
            && write.etag.is_none()
            && !(write.is_read() || write.creates)
            && write.checks_stale_reads()
            // The object of these is at their destination.
            && !matches!(write.method.as_str(), "COPY" | "MOVE")
    }

    /// Returns the names of the facts that its routes can use.
    pub(super) fn facts(&self) -> &'static [&'static str] {
        self.description().facts
    }

    pub(super) fn apply_transparent_defaults(&mut self) {
        let is_faithful = self.is_faithful();
        for route in &mut self.routes {
            route.is_faithful = is_faithful;
            route.settle_ms = route.settle_ms.or(self.settle_ms);
            route.key_header = route.key_header.take().or_else(|| self.key_header.clone());
            route.ignore_headers.extend_from_slice(&self.ignore_headers);
            route.ignore_headers.iter_mut().for_each(|name| name.make_ascii_lowercase());
            if is_faithful {
                let (declared, status) = (route.status.codes(), &mut route.status);
                let is_new = |code: &u16| !declared.contains(code);
                route.may_apply_later = is_new(&202) && !route.is_of_preset && !self.guarded;
                status.succeeded.extend([202, 303].into_iter().filter(is_new));
                // These mean that the request was not executed.
                status.failed.extend([301, 307, 308, 501, 505].into_iter().filter(is_new));
            }
        }
    }
}

impl Route {
    /// For a write, whether it is checked against the run's last read. For a read, whether it counts as that.
    pub(crate) fn checks_stale_reads(&self) -> bool {
        let by_default = if self.is_read() {
            self.method == "GET"
        } else if self.is_of_preset {
            !self.creates && matches!(self.method.as_str(), "PUT" | "PATCH" | "DELETE" | "MOVE" | "COPY")
        } else {
            // An SSH command has no read, and these methods leave the content as it is.
            let is_metadata = matches!(self.method.as_str(), "LOCK" | "UNLOCK" | "MKCOL" | "PROPPATCH");
            !(self.creates || is_metadata || self.exec.is_some())
        };
        self.stale_check.unwrap_or(by_default)
    }

    /// Whether two routes have the same resource template, apart from the names of its placeholders.
    pub(crate) fn has_resource_of(&self, other: &Self) -> bool {
        let shape = |segment| {
            let is_placeholder = split_parameter(segment).is_some_and(|(_, suffix)| suffix.is_empty());
            (!is_placeholder).then_some(segment)
        };
        segments_of(&self.resource).map(shape).eq(segments_of(&other.resource).map(shape))
    }

    /// Returns the headers that can carry the client's key, in order of preference.
    pub(crate) fn key_headers(&self) -> impl Iterator<Item = &str> {
        let native = self.idempotency.as_ref().map(|keys| keys.header.as_str());
        self.key_header.as_deref().into_iter().chain(native).chain(KEY_HEADERS)
    }

    /// Whether a write goes to the upstream's guard before its approval is requested.
    pub(crate) const fn asks_guard(&self) -> bool {
        self.summary || !self.further_actions.is_empty() || !self.covers.is_empty()
    }

    fn placeholders(&self) -> impl Iterator<Item = String> {
        let lookup = self.lookup.iter().flat_map(|lookup| lookup.expect.values().chain([&lookup.path]));
        let templates = self
            .also
            .iter()
            .map(|also| &also.resource)
            .chain([&self.resource])
            .chain(&self.business_key)
            .chain(&self.covers);
        templates.chain(lookup).flat_map(|template| placeholders(template))
    }

    /// Whether a template uses a header, which then has no meaning of its own.
    pub(crate) fn reads_header(&self, name: &str) -> bool {
        self.placeholders()
            .any(|it| it.strip_prefix("header:").is_some_and(|it| it.eq_ignore_ascii_case(name)))
    }

    /// Whether a decision depends on a field of the body.
    pub(crate) fn reads_fields(&self) -> bool {
        self.placeholders().any(|name| name.starts_with('/'))
            || self.show.as_ref().is_some_and(|show| !show.is_empty())
            || self.version.as_ref().is_some_and(|version| version.pointer.is_some())
            || self.lookup.as_ref().is_some_and(|lookup| lookup.insert_at.is_some())
    }
}

fn check_selection(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    ensure(route.is_read() || route.access.is_whole(), "`access` describes reads; remove it")?;
    let is_known = |condition: &&String| {
        condition.strip_prefix("query:").is_some_and(|name| !name.is_empty())
            || upstream.facts().contains(&condition.as_str())
    };
    route.when.iter().find(|condition| !is_known(condition)).map_or(Ok(()), |condition| {
        let known = [&["query:NAME", "query:*"], upstream.facts()].concat().join(", ");
        Err(ConfigError::invalid(format!(
            "`{condition}` is not a condition; in `when`, choose among {known}"
        )))
    })
}

fn check_etag(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    if route.etag.is_none() {
        return Ok(());
    }
    ensure(upstream.preset.is_none(), "a preset decides how its objects are compared; remove `etag`")?;
    ensure(
        !route.is_read()
            && matches!(route.method.as_str(), "PUT" | "PATCH" | "POST" | "DELETE")
            && !route.creates,
        "`etag` describes a PUT, PATCH, POST or DELETE of the object at its own URL; remove it from this route",
    )?;
    ensure(
        route.checks_stale_reads(),
        "`etag` needs the stale check; remove `stale_check = false`, or `etag`",
    )
}

fn check_ignored_members(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    if route.ignore_members.is_empty() {
        return Ok(());
    }
    let uses_tags = upstream.routes.iter().any(|it| it.etag.is_some() && it.has_resource_of(route));
    ensure(
        upstream.preset.is_none() && !upstream.guarded && !uses_tags,
        "with a preset, `guarded` or `etag`, the gateway does not compare the members of a response; remove `ignore_members`",
    )?;
    ensure(
        route.method == "GET" && route.is_read(),
        "`ignore_members` describes the response of a read; move it to the GET route of this resource",
    )?;
    route.ignore_members.iter().try_for_each(|pointer| {
        ensure(
            pointer.starts_with('/'),
            &format!("`{pointer}` is not a JSON pointer; write it as `/{pointer}`"),
        )
    })
}

fn check_guard(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    if !route.asks_guard() {
        return Ok(());
    }
    ensure(
        upstream.guarded
            && matches!(route.method.as_str(), "PUT" | "PATCH" | "POST" | "DELETE")
            && !route.is_read(),
        "`summary`, `further_actions` and `covers` describe a PUT, PATCH, POST or DELETE that a guard checks; remove \
         them, or set `guarded = true` on the upstream",
    )?;
    let is_valid = |action: &Action| !action.is_any() && !action.as_str().eq_ignore_ascii_case("create");
    ensure(
        route.further_actions.len() <= 16 && route.further_actions.iter().all(is_valid),
        "`further_actions` must list at most 16 actions, and neither `*` nor `create`",
    )?;
    ensure(route.covers.len() <= 64, "`covers` must list at most 64 scopes")
}

pub(super) fn check(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    let used = [
        ("creates", route.creates),
        ("repeatable", route.repeatable),
        ("settle_ms", route.settle_ms.is_some()),
        ("stale_check", route.stale_check.is_some()),
        ("etag", route.etag.is_some()),
        ("ignore_members", !route.ignore_members.is_empty()),
        ("unseen_changes", upstream.unseen_changes.is_some()),
        ("record_earlier_states", upstream.record_earlier_states),
        ("summary", route.summary),
        ("further_actions", !route.further_actions.is_empty()),
        ("covers", !route.covers.is_empty()),
        ("also", !route.also.is_empty()),
        ("ignore_headers", !route.ignore_headers.is_empty()),
        ("key_header", route.key_header.is_some()),
        ("when", !route.when.is_empty()),
        ("access", !route.access.is_whole()),
    ];
    if !upstream.is_transparent() {
        let key = used.into_iter().find(|(_, is_used)| *is_used).map(|(key, _)| key);
        return key.map_or(Ok(()), |key| {
            Err(ConfigError::invalid(format!("`{key}` needs `mode = \"transparent\"` on the upstream")))
        });
    }
    ensure(
        !upstream.record_earlier_states
            || upstream.preset.map_or(upstream.is_faithful(), crate::preset::Preset::is_undoable),
        "the writes of this kind of upstream cannot be undone; remove `record_earlier_states`",
    )?;
    ensure(
        upstream.approval != Approval::EveryCall,
        "transparent mode never blocks a read; use `approval = \"writes\"`, and `kind = \"write\"` for a sensitive read",
    )?;
    ensure(
        !(route.creates && route.repeatable),
        "two sends of a create make two objects; remove `creates` or `repeatable`",
    )?;
    ensure(
        !(route.is_read() && (route.creates || route.repeatable)),
        "`creates` and `repeatable` describe writes; set `kind = \"write\"`",
    )?;
    check_selection(upstream, route)?;
    check_guard(upstream, route)?;
    check_etag(upstream, route)?;
    check_ignored_members(upstream, route)?;
    ensure(
        route.settle_ms.is_none_or(|ms| (1..=3_600_000).contains(&ms)),
        "`settle_ms` must be from 1 to 3600000",
    )?;
    let requires_read = route
        .version
        .as_ref()
        .is_some_and(|it| it.required == Some(true) && it.source == super::VersionSource::Gateway);
    ensure(
        route.is_read() || !(requires_read && route.stale_check == Some(false)),
        "`version.required` needs the stale check; remove `stale_check = false`, or set `version.source`",
    )?;
    check_headers(route)
}

fn check_headers(route: &Route) -> Result<(), ConfigError> {
    for name in route.headers.iter().chain(&route.ignore_headers).chain(&route.key_header) {
        ensure(name.parse::<HeaderName>().is_ok(), &format!("`{name}` is not a header name"))?;
    }
    for name in
        route.placeholders().filter_map(|name| Some(name.strip_prefix("header:")?.to_ascii_lowercase()))
    {
        ensure(
            (is_listed(STANDARD, &name) || matches_any(&route.headers, &name))
                && !is_listed(NEVER_FORWARDED, &name),
            &format!(
                "a template uses the header `{name}`, which the route does not forward; add it to `headers`"
            ),
        )?;
    }
    let is_own = |name: &&String| !name.ends_with('*') && is_listed(NEVER_FORWARDED, name);
    route.headers.iter().find(is_own).map_or(Ok(()), |name| {
        Err(ConfigError::invalid(format!(
            "the header `{name}` cannot be forwarded; remove it from `headers`"
        )))
    })
}
