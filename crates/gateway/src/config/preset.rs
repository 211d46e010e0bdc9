//! The expansion of `preset` into routes and defaults, and the default `hosts`.
use super::{Auth, Config, ConfigError, Idempotency, Mode, Route, Upstream, validate::ensure};
use crate::{
    preset::{CredentialKind, Description, Preset},
    syntax::hosts,
};
use ringfence_protocol::Action;
use serde::Deserialize;
use std::collections::BTreeSet;

/// The content of a protocol's `routes.toml`.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Data {
    headers: Vec<String>,
    ignore_headers: Vec<String>,
    hide: Vec<String>,
    idempotency: Option<Idempotency>,
    settle_ms: Option<u64>,
    timeout_ms: Option<u64>,
    routes: Vec<Route>,
}

fn action_of(route: &Route) -> &str {
    route.action.as_ref().map_or("read", Action::as_str)
}

impl Upstream {
    /// Returns the properties of its preset. Without one, it has none of them.
    pub(crate) fn description(&self) -> &'static Description {
        self.preset.map_or(&Description::DEFAULT, Preset::description)
    }

    /// Returns the protocol of an object store. Its signatures identify one even behind other routes.
    pub(crate) fn object_store(&self) -> Option<Preset> {
        let is_signed_for = |store: &Preset| {
            matches!((&self.auth, store.description().credential),
                (Some(Auth::AwsSigv4(auth)), CredentialKind::Signed(service)) if auth.service == service)
        };
        let signed = Preset::ALL.into_iter().filter(is_signed_for);
        self.preset.into_iter().chain(signed).find(|preset| preset.description().has_buckets)
    }

    /// Returns the protocols whose errors and codings apply, that of the store first.
    pub(crate) fn spoken_presets(&self) -> impl Iterator<Item = Preset> + use<> {
        let store = self.object_store();
        store.into_iter().chain(self.preset.filter(|preset| Some(*preset) != store))
    }

    /// Whether its protocol has only certain paths, and leaves the rest of the host to others.
    pub(crate) fn shares_host(&self) -> bool {
        self.preset.is_some_and(|preset| preset.dialect().owns_path("/").is_some())
    }

    pub(super) fn apply_preset(&mut self, name: &str) -> Result<(), ConfigError> {
        let Some(preset) = self.preset else {
            return ensure(self.actions.is_none(), "`actions` narrows a preset; set `preset`, or remove it");
        };
        hosts::check_upstream_name(name).map_err(ConfigError::invalid)?;
        ensure(self.mode != Some(Mode::Explicit), "a preset implies transparent mode; remove `mode`")?;
        ensure(!self.url.trim().starts_with("ssh:"), "a preset needs an http:// or https:// `url`")?;
        if let Some(error) = preset.dialect().url_error(self.url.trim().trim_end_matches('/')) {
            return Err(ConfigError::invalid(error));
        }
        let data: Data = toml::from_str(&preset.data(name)).expect("a test loads every preset");
        let known: BTreeSet<_> = data.routes.iter().map(action_of).collect();
        if let Some(other) = self.actions.iter().flatten().find(|action| !known.contains(action.as_str())) {
            let known = Vec::from_iter(known).join(", ");
            return Err(ConfigError::invalid(format!(
                "the preset `{preset}` has no action `{other}`; in `actions`, choose among {known}"
            )));
        }
        ensure(
            !(self.routes.is_empty() && self.actions.as_ref().is_some_and(Vec::is_empty)),
            "every request would be rejected; list some `actions`, or add `routes`",
        )?;
        self.mode = Some(Mode::Transparent);
        self.headers.extend(data.headers);
        self.ignore_headers.extend(data.ignore_headers);
        self.hide.extend(data.hide);
        self.idempotency = self.idempotency.take().or(data.idempotency);
        self.settle_ms = self.settle_ms.or(data.settle_ms);
        self.timeout_ms = self.timeout_ms.or(data.timeout_ms);
        for route in data.routes {
            // Without the route, its requests could match a more general one that is enabled.
            let is_disabled = self
                .actions
                .as_ref()
                .is_some_and(|actions| !actions.iter().any(|it| it == action_of(&route)));
            match self.routes.iter().position(|own| own.identity() == route.identity()) {
                Some(index) => self.routes[index].is_of_preset = true,
                None => self.routes.push(Route { is_disabled, is_of_preset: true, ..route }),
            }
        }
        Ok(())
    }

    /// Returns the host of `url`, with its port.
    pub(super) fn own_host(&self) -> String {
        let host = self.url.split('/').nth(2).unwrap_or_default().to_ascii_lowercase();
        match hosts::split(&host) {
            (_, Some(_)) => host,
            (name, None) => format!("{name}:{}", if self.url.starts_with("https:") { 443 } else { 80 }),
        }
    }

    /// Returns what must differ between two upstreams that share a host.
    pub(super) fn claim_on(&self, host: &str) -> String {
        let protocol = self.preset.filter(|_| self.shares_host()).map_or("", Preset::name);
        format!("{}{} {protocol}", host.to_ascii_lowercase(), self.base_path())
    }

    /// Returns the base URL for a client behind `ringfence exec`.
    pub(crate) fn client_url(&self) -> Option<String> {
        let is_remote = |host: &&String| !hosts::is_loopback(hosts::split(host).0);
        let host = self.hosts.iter().find(is_remote).or(self.hosts.first())?;
        // The proxy speaks TLS for every name, and `kubectl` needs it.
        let host = host.strip_suffix(":443").or_else(|| host.strip_suffix(":80")).unwrap_or(host);
        Some(format!("https://{host}{}", self.base_path()))
    }
}

impl Config {
    /// Returns the preset of each upstream, by name.
    #[must_use]
    pub fn presets(&self) -> std::collections::BTreeMap<String, Option<Preset>> {
        self.upstreams.iter().map(|(name, upstream)| (name.clone(), upstream.preset)).collect()
    }

    pub(super) fn pair_repositories(&mut self) {
        let site = |upstream: &Upstream| {
            let preset =
                upstream.preset.filter(|it| it.description().has_refs && upstream.base_path().is_empty())?;
            Some((preset, upstream.own_host().trim_start_matches("api.").to_owned()))
        };
        let all: Vec<_> = self
            .upstreams
            .iter()
            .filter_map(|(name, upstream)| Some((name.clone(), site(upstream)?)))
            .collect();
        for upstream in self.upstreams.values_mut() {
            let Some((preset, host)) = site(upstream) else { continue };
            upstream.twins = all
                .iter()
                .filter(|(_, other)| other.0 != preset && other.1 == host)
                .map(|(name, _)| name.clone())
                .collect();
        }
    }

    /// Gives each transparent upstream without `hosts` the host of its `url`, unless that would be ambiguous.
    pub(super) fn apply_default_hosts(&mut self) {
        let has_default = |upstream: &Upstream| {
            upstream.hosts.is_empty() && upstream.is_faithful() && upstream.mcp.is_none()
        };
        let claims = |upstream: &Upstream| -> Vec<_> {
            let own = has_default(upstream).then(|| upstream.own_host());
            upstream.hosts.iter().chain(&own).map(|host| upstream.claim_on(host)).collect()
        };
        let all: Vec<_> = self.upstreams.values().flat_map(claims).collect();
        for (name, upstream) in self.upstreams.iter_mut().filter(|(_, upstream)| has_default(upstream)) {
            let host = upstream.own_host();
            let is_unique = all.iter().filter(|claim| **claim == upstream.claim_on(&host)).count() == 1;
            // Go programs use no proxy for a loopback address.
            let needs_alias = !is_unique || hosts::is_loopback(hosts::split(&host).0);
            upstream.hosts.extend(is_unique.then_some(host));
            upstream
                .hosts
                .extend(needs_alias.then(|| format!("{}.ringfence.test", name.to_ascii_lowercase())));
        }
    }
}
