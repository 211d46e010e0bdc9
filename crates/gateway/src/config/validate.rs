//! Checks of the configuration that its types cannot express.
use super::{
    Auth, BodyTest, Config, ConfigError, Route, Statuses, Upstream, VersionSource, read_secret, transparent,
};
use crate::syntax::{
    headers::{RESERVED, is_listed},
    template::{expand, parameter_name, placeholders, split_parameter},
};
use http::{HeaderName, Method, Uri, uri::Authority};
use ringfence_protocol::{ResourceId, gateway::AttemptOutcome};
use std::{collections::BTreeSet, net::SocketAddr};

pub(super) fn ensure(condition: bool, message: &str) -> Result<(), ConfigError> {
    if condition { Ok(()) } else { Err(ConfigError::invalid(message.to_owned())) }
}

fn listen_address(config: &Config, listen: &str) -> Result<(), ConfigError> {
    let address: SocketAddr = listen.parse().map_err(|_| {
        ConfigError::invalid("`listen` must be an IP address and a port, such as 127.0.0.1:7300")
    })?;
    ensure(
        address.ip().is_loopback() || config.tls.is_some() || config.insecure_plaintext,
        "`listen` is not a loopback address; set [tls], or `insecure_plaintext = true`",
    )
}

/// Checks the ways in which clients reach an upstream. `taken` has the addresses and hosts of the others.
fn entrances(config: &Config, upstream: &Upstream, taken: &mut BTreeSet<String>) -> Result<(), ConfigError> {
    if let Some(listen) = &upstream.listen {
        listen_address(config, listen)?;
        ensure(
            listen.ends_with(":0") || *listen != config.listen,
            "`listen` is already in use by the gateway itself; remove this line if it came with a second configuration, or choose another port",
        )?;
        ensure(
            listen.ends_with(":0") || taken.insert(listen.clone()),
            "`listen` is already in use; choose another port",
        )?;
    }
    ensure(
        upstream.public_url.is_none() || upstream.listen.is_some(),
        "`public_url` of an upstream needs its `listen`",
    )?;
    for host in &upstream.hosts {
        let is_valid = host.parse::<Authority>().is_ok() && !host.contains(['@', '*']);
        ensure(is_valid, "`hosts` must list host names, optionally with a port, such as `api.example.test`")?;
        ensure(
            taken.insert(upstream.claim_on(host)),
            &format!("`{host}` is listed twice; remove it from `hosts`"),
        )?;
    }
    Ok(())
}

pub(super) fn listener(config: &Config) -> Result<(), ConfigError> {
    listen_address(config, &config.listen)?;
    let mut taken = BTreeSet::from([config.listen.clone()]);
    for (name, upstream) in &config.upstreams {
        entrances(config, upstream, &mut taken)
            .map_err(|error| error.within(format_args!("upstreams.{name}")))?;
    }
    ensure(
        (1..=1_000_000).contains(&config.limits.connections),
        "`limits.connections` must be from 1 to 1000000",
    )?;
    ensure(
        config.limits.wait_ms.unwrap_or(0).max(config.limits.drain_ms) <= 3_600_000,
        "`limits.wait_ms` and `limits.drain_ms` must be at most 3600000",
    )
}

pub(super) fn has_valid_port(authority: &Authority) -> bool {
    authority.port().is_some() || authority.as_str().ends_with(authority.host())
}

/// Checks that the settings of an HTTP or SSH upstream fit its URL.
fn transport(upstream: &Upstream) -> Result<(), ConfigError> {
    ensure(!upstream.url.is_empty(), "set `url`, or for an MCP server `mcp.command` or `mcp.url`")?;
    let url: Uri = upstream.url.parse().map_err(|_| ConfigError::invalid("`url` is not a valid URL"))?;
    let is_ssh = url.scheme_str() == Some("ssh");
    ensure(
        url.authority().is_some_and(has_valid_port)
            && url.query().is_none()
            && (is_ssh
                || matches!(url.scheme_str(), Some("http" | "https")) && !upstream.url.contains(['@', '#'])),
        "`url` must be http(s)://host[:port][/path] without credentials, or ssh://user@host[:port]",
    )?;
    ensure(
        is_ssh == matches!(upstream.auth, Some(Auth::SshKey(_))),
        "an ssh:// URL and the auth type `ssh_key` require each other",
    )?;
    ensure(
        !upstream.routes.is_empty() && upstream.routes.iter().all(|route| route.exec.is_some() == is_ssh),
        "an HTTP upstream needs `routes`, and an SSH upstream `commands` or `free_form`",
    )?;
    ensure(
        !upstream.guarded
            || upstream.routes.iter().all(|route| upstream.forwarded_key_header(route).is_none()),
        "a guard checks the operation's ID against its approval; remove `idempotency.forward` or `guarded`",
    )?;
    ensure(
        !is_ssh || (upstream.idempotency.is_none() && upstream.version.is_none()),
        "`idempotency`, `version` and `guarded` do not apply to SSH",
    )
}

pub(super) fn upstream(name: &str, upstream: &Upstream) -> Result<(), ConfigError> {
    crate::syntax::hosts::check_upstream_name(name).map_err(ConfigError::invalid)?;
    if upstream.mcp.is_none() {
        transport(upstream)?;
    }
    ensure(
        upstream.mode.is_some(),
        "`mode` is missing; set `mode = \"transparent\"`, or `mode = \"explicit\"` if clients take leases and send keys \
         and versions themselves, which was the default up to 0.1.9",
    )?;
    ensure(
        upstream.check_path.as_ref().is_none_or(|path| {
            path.starts_with('/')
                && !path.contains('#')
                && path.parse::<Uri>().is_ok()
                && upstream.url.to_ascii_lowercase().starts_with("http")
        }),
        "`check_path` needs an HTTP upstream, and must be a path that starts with `/`",
    )?;
    upstream.secret_files().iter().try_for_each(|file| read_secret(file).map(drop))?;

    if let Some(name) = upstream.auth.as_ref().and_then(Auth::custom_header) {
        ensure(name.parse::<HeaderName>().is_ok(), "`auth.name` is not a header name")?;
    }
    let mut seen = BTreeSet::new();
    for route in &upstream.routes {
        let is_on_host = upstream
            .free_form
            .as_ref()
            .is_none_or(|host| format!("{}/", route.resource).starts_with(&format!("{}/", host.resource)));
        ensure(seen.insert(route.identity()), "the route is declared twice")
            .and(ensure(is_on_host, "`resource` must be at or below `free_form.resource`"))
            .and_then(|()| transparent::check(upstream, route))
            .and_then(|()| path(route))
            .and_then(|()| templates(upstream, route))
            .and_then(|()| options(route))
            .and_then(|()| statuses(&route.status))
            .map_err(|error| error.within(route.label()))?;
    }
    Ok(())
}

fn path(route: &Route) -> Result<(), ConfigError> {
    let is_plain = |text: &str| !text.contains(['{', '}', '?', '*']);
    let is_valid = |part: &str| match split_parameter(part) {
        Some((name, "")) => is_plain(name),
        Some((name, suffix)) => {
            route.is_faithful && !part.starts_with("{*") && is_plain(name) && is_plain(suffix)
        }
        None => is_plain(part),
    };
    let mut after_wildcard = route.path.split('/').skip_while(|part| !part.starts_with("{*")).skip(1);
    ensure(
        route.path.starts_with('/')
            && route.path.split('/').all(is_valid)
            && after_wildcard.all(|part| route.is_faithful && is_plain(part) && !part.is_empty()),
        "`path` must start with `/`, and consist of literal segments, `{name}` and a final `{*name}`, after which \
         transparent mode allows literal segments",
    )
}

fn templates(upstream: &Upstream, route: &Route) -> Result<(), ConfigError> {
    let mut names: Vec<_> = route.path.split('/').filter_map(parameter_name).collect();
    ensure(BTreeSet::from_iter(&names).len() == names.len(), "a parameter appears twice in `path`")?;
    if route.exec.is_some() {
        names.extend(route.params.keys().map(String::as_str));
    }
    ensure(
        route.params.keys().all(|name| names.contains(&name.as_str())),
        "`params` names a parameter that is not in `path`",
    )?;
    names.extend(upstream.facts());
    let sample = |template: &str| {
        expand(template, |name| {
            let is_of_request =
                route.is_faithful && (name.starts_with("header:") || name.starts_with("query:"));
            if names.contains(&name) || is_of_request || (name.starts_with('/') && route.takes_body()) {
                Ok("x".to_owned())
            } else if route.tool.is_some() {
                Err(ConfigError::invalid(format!(
                    "`{{{name}}}` is not a JSON pointer; for an argument, write `{{/{name}}}`"
                )))
            } else {
                Err(ConfigError::invalid(format!(
                    "`{{{name}}}` is not a parameter of this route; write a literal brace as `{{{{`"
                )))
            }
        })
    };
    for scope in &route.covers {
        ensure(
            sample(scope)?.parse::<ringfence_protocol::Scope>().is_ok(),
            "each of `covers` must be a scope, such as `port/**` or `account/{/to}`",
        )?;
    }
    let takes_no_lease = route.is_faithful && route.is_read();
    for resource in route.also.iter().map(|also| &also.resource).chain([&route.resource]) {
        ensure(
            sample(resource)?
                .parse::<ResourceId>()
                .is_ok_and(|id| (id.as_str().contains('/') || takes_no_lease) && !id.as_str().contains('~')),
            "`resource` must be a resource ID with at least two segments, such as `tickets/{project}`",
        )?;
    }
    ensure(
        route
            .also
            .iter()
            .all(|also| placeholders(&also.resource).iter().filter(|name| name.contains("/*")).count() <= 1),
        "only one pointer in a `resource` of `also` can have `*`",
    )?;
    let argv = route.exec.as_ref().and_then(|exec| exec.argv.as_ref());
    ensure(
        argv.is_none_or(|argv| argv.first().is_some_and(|program| !program.contains(['{', '=']))),
        "`argv` must start with a fixed program",
    )?;
    argv.into_iter()
        .flatten()
        .chain(&route.business_key)
        .try_for_each(|template| sample(template).map(drop))?;
    let Some(lookup) = &route.lookup else { return Ok(()) };
    ensure(
        lookup.path.starts_with('/') && lookup.expect.values().any(|value| value.contains("{operation}")),
        "`lookup` needs a `path`, and an `expect` value with `{operation}` as proof",
    )?;
    lookup
        .expect
        .values()
        .chain([&lookup.path])
        .try_for_each(|template| sample(&template.replace("{operation}", "")).map(drop))
}

fn options(route: &Route) -> Result<(), ConfigError> {
    ensure(
        route
            .method
            .parse::<Method>()
            .is_ok_and(|method| method != Method::CONNECT && method != Method::TRACE),
        "`method` must be an HTTP method other than CONNECT and TRACE",
    )?;
    ensure(
        route.action.as_ref().is_some_and(|action| !action.is_any()),
        "a write needs an `action`, such as `create`",
    )?;
    ensure((100..=3_600_000).contains(&route.timeout_ms()), "`timeout_ms` must be from 100 to 3600000")?;
    for name in route.headers.iter().filter(|_| !route.is_faithful) {
        ensure(
            name.parse::<HeaderName>().is_ok() && !is_listed(RESERVED, name),
            &format!("the header `{name}` cannot be forwarded; remove it from `headers`"),
        )?;
    }
    ensure(
        route.idempotency.as_ref().is_none_or(|keys| keys.header.parse::<HeaderName>().is_ok()),
        "`idempotency.header` is not a header name",
    )?;

    let version = route.version.clone().unwrap_or_default();
    ensure(
        (version.source == VersionSource::Body) == version.pointer.is_some(),
        "`version.pointer` and `version.source = \"body\"` require each other",
    )?;
    ensure(
        !version.unique || version.source != VersionSource::Gateway,
        "`version.unique` describes the upstream's versions; set `version.source`",
    )?;
    let of_lookup = route.lookup.iter().flat_map(|lookup| lookup.expect.keys().chain(&lookup.insert_at));
    for pointer in route.show.iter().flatten().chain(&route.hide).chain(&version.pointer).chain(of_lookup) {
        ensure(
            pointer.starts_with('/') && pointer.as_str() >= "/%",
            &format!("`{pointer}` is not a JSON pointer to a field, such as `/title`"),
        )?;
    }
    // The fields in `show` are stored for policies, where approvers can read them.
    let overlap = |shown: &String, hidden: &String| {
        let mut pairs = shown.split('/').zip(hidden.split('/'));
        pairs.all(|(shown, hidden)| hidden == "*" || hidden.eq_ignore_ascii_case(shown))
    };
    ensure(
        !route.show.iter().flatten().any(|shown| route.hide.iter().any(|hidden| overlap(shown, hidden))),
        "`hide` overlaps `show` or an argument of an SSH command, which are always shown; remove the entry",
    )
}

fn statuses(status: &Statuses) -> Result<(), ConfigError> {
    let codes = status.codes();
    ensure(
        BTreeSet::from_iter(&codes).len() == codes.len()
            && codes.iter().all(|code| (200..600).contains(code)),
        "`status` must list each code once, from 200 to 599",
    )?;
    let is_valid = |test: &BodyTest| match (&test.pointer, &test.contains) {
        (Some(pointer), None) => pointer.starts_with('/'),
        (None, Some(text)) => !text.is_empty() && test.equals.is_none(),
        _ => false,
    };
    ensure(
        status.body.iter().all(|test| is_valid(test) && test.outcome != AttemptOutcome::Succeeded),
        "each test in `status.body` needs either a `pointer`, such as `/ok`, or `contains`, and an `outcome` other than \"succeeded\"",
    )
}
