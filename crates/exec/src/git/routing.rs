//! Chooses the settings that take precedence over the user's for the hosts of upstreams. Nothing here does I/O.
use super::{
    config::{Setting, split},
    remote::{SSH_HOSTS, SshRemote, split_http, web_host},
};
use crate::environment::clients::{Client, has_host, path_of};
use ringfence_syntax::{exec::Entrance, hosts};
use std::collections::{BTreeMap, BTreeSet};

const FETCH: &str = "insteadof";
const PUSH: &str = "pushinsteadof";
/// A script on the command line can name any number of URLs, and resolving each host starts a process.
const MAX_ARGUMENTS: usize = 16;

/// Applies the rules of one kind as git does: the longest prefix wins, and of two equal ones the first.
fn rewrite(settings: &[Setting], kind: &str, url: &str) -> Option<String> {
    let matches = settings.iter().filter_map(|(name, prefix)| match split(name) {
        ("url", base, key) if key == kind => Some((base, url.strip_prefix(prefix)?)),
        _ => None,
    });
    matches.min_by_key(|(_, rest)| rest.len()).map(|(base, rest)| format!("{base}{rest}"))
}

/// Returns the URLs from which git fetches, and to which it pushes.
pub(super) fn effective(settings: &[Setting], url: &str) -> [String; 2] {
    let fetch = rewrite(settings, FETCH, url).unwrap_or_else(|| url.to_owned());
    [fetch.clone(), rewrite(settings, PUSH, url).unwrap_or(fetch)]
}

fn is_same_name(own: &str, other: &str) -> bool {
    own.eq_ignore_ascii_case(other) || (hosts::is_loopback(own) && hosts::is_loopback(other))
}

pub(super) struct Router<'a> {
    upstreams: &'a [Entrance],
    own: &'a [Setting],
    /// The remotes of the configuration and of the command line, as they are written.
    remotes: BTreeSet<String>,
    /// The real names of SSH hosts.
    pub(super) aliases: BTreeMap<String, String>,
    pub(super) keeps_ssh: bool,
}

impl<'a> Router<'a> {
    pub(super) fn new(
        upstreams: &'a [Entrance],
        own: &'a [Setting],
        arguments: impl Iterator<Item = String>,
    ) -> Self {
        let is_url = |name: &str| {
            matches!(
                split(name),
                ("remote" | "submodule", _, "url" | "pushurl") | ("branch", _, "remote" | "pushremote")
            )
        };
        let configured = own.iter().filter(|(name, _)| is_url(name)).map(|(_, url)| url.clone());

        let line = arguments.collect::<Vec<_>>().join(" ");
        let words = line.split(|it: char| it.is_whitespace() || "\"';&|()".contains(it));
        let given = words.filter(|word| {
            (word.contains('@') || word.contains("://") || word.contains(".git"))
                && SshRemote::parse(word).is_some()
        });
        let remotes = configured.chain(given.take(MAX_ARGUMENTS).map(str::to_owned)).collect();
        Self { upstreams, own, remotes, aliases: BTreeMap::new(), keeps_ssh: false }
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &'a Entrance> + use<'a> {
        self.upstreams.iter().filter(|upstream| Client::of(upstream.preset.as_deref()).is_git)
    }

    fn urls(&self) -> impl Iterator<Item = String> {
        self.remotes.iter().flat_map(|url| effective(self.own, url))
    }

    /// Returns the SSH hosts that could be aliases of a server.
    pub(super) fn ssh_hosts(&self) -> BTreeSet<String> {
        self.urls()
            .filter_map(|url| Some(SshRemote::parse(&url)?.host.to_owned()))
            .filter(|host| self.servers_at(host).is_empty())
            .collect()
    }

    fn real_name<'n>(&'n self, host: &'n str) -> &'n str {
        self.aliases.get(host).map_or(host, String::as_str)
    }

    fn servers_at(&self, ssh_host: &str) -> Vec<&Entrance> {
        let names = [ssh_host, self.real_name(ssh_host)].map(web_host);
        self.servers()
            .filter(|server| server.names().any(|own| names.iter().any(|name| is_same_name(own, name))))
            .collect()
    }

    pub(super) fn is_proxied(&self, url: &str) -> bool {
        split_http(url).is_some_and(|(host, _)| self.upstreams.iter().any(|it| has_host(it, host)))
    }

    /// Returns the URL through which the gateway serves a repository, or a prefix of repositories, if it is another.
    fn mapped(&self, url: &str) -> Option<String> {
        if let Some(remote) = SshRemote::parse(url) {
            // An SSH URL does not say which of two servers on its host it means, or whether its path includes a base path.
            let [server] = self.servers_at(remote.host)[..] else { return None };
            let path = remote
                .web_path(self.real_name(remote.host))
                .filter(|_| !self.keeps_ssh && path_of(&server.url).is_empty())?;
            return Some(format!("{}/{path}", server.url));
        }

        // This machine has several names, and Git LFS uses no proxy for any of them.
        let (host, path) = split_http(url)?;
        let (name, port) = hosts::split(host);
        let has_lfs = self.own.iter().any(|(name, _)| name.starts_with("filter.lfs."));
        if !hosts::is_loopback(name) || (self.is_proxied(url) && !has_lfs) {
            return None;
        }
        let is_same =
            |entry: &String| is_same_name(hosts::split(entry).0, name) && hosts::split(entry).1 == port;
        let server = self.servers().find(|server| server.hosts.iter().any(is_same))?;
        Some(format!("https://{}{path}", split_http(&server.url)?.0))
    }

    /// Whether a known remote goes to the gateway and not over SSH.
    pub(super) fn maps_ssh(&self) -> bool {
        self.urls().any(|url| SshRemote::parse(&url).is_some() && self.mapped(&url).is_some())
    }

    /// Returns the beginnings of the URLs that the command could use for other repositories.
    fn prefixes(&self) -> BTreeSet<String> {
        let names = self
            .servers()
            .flat_map(Entrance::names)
            .chain(self.aliases.keys().map(String::as_str))
            .chain(SSH_HOSTS.map(|(own, _)| own));
        let mut prefixes = BTreeSet::new();
        for name in names {
            for host in [name.to_owned(), format!("git@{name}")] {
                prefixes.extend([":", ":/"].map(|end| format!("{host}{end}")));
                prefixes.extend(["", ":22", ":443"].map(|port| format!("ssh://{host}{port}/")));
            }
            prefixes.extend([format!("git+ssh://git@{name}/"), format!("git://{name}/")]);
        }

        for host in self.servers().flat_map(|server| &server.hosts) {
            prefixes.extend(["http", "https"].map(|scheme| format!("{scheme}://{host}/")));
        }
        prefixes.extend(
            self.urls().filter_map(|url| Some(url.strip_suffix(SshRemote::parse(&url)?.path)?.to_owned())),
        );
        prefixes
    }

    /// Returns the `insteadOf` rules that lead to the gateway.
    pub(super) fn rewrites(&self) -> Vec<Setting> {
        let mut prefixes = self.prefixes();
        prefixes.extend(self.remotes.iter().cloned());

        // Git rewrites a URL only once, and only a longer prefix takes precedence over a rule of the user.
        for (_, prefix) in self.own.iter().filter(|(name, _)| matches!(split(name), ("url", _, FETCH | PUSH)))
        {
            prefixes.extend(
                ('0'..='9')
                    .chain('A'..='Z')
                    .chain('a'..='z')
                    .chain("_~./".chars())
                    .map(|next| format!("{prefix}{next}")),
            );
        }

        let mut settings = self.own.to_vec();
        for (index, kind) in [FETCH, PUSH].into_iter().enumerate() {
            for prefix in &prefixes {
                let Some(base) = self.mapped(&effective(self.own, prefix)[index]) else { continue };
                let is_taken = self.own.iter().any(|(name, own)| own == prefix && split(name).2 == kind);
                if !is_taken && effective(&settings, prefix)[index] != base {
                    settings.push((format!("url.{base}.{kind}"), prefix.clone()));
                }
            }
        }
        settings.split_off(self.own.len())
    }

    /// Returns the known remotes on a server's host to which git would still push without the gateway.
    pub(super) fn unprotected(&self, rewrites: &[Setting]) -> BTreeSet<String> {
        let settings = [self.own, rewrites].concat();
        let describe = |url: String| {
            if let Some(remote) = SshRemote::parse(&url) {
                return (!self.servers_at(remote.host).is_empty()).then(|| url.clone());
            }

            // The address of a remote helper can have any form, and may contain a password.
            let (helper, address) = url
                .split_once("::")
                .or_else(|| url.split_once("://"))
                .filter(|(helper, _)| *helper != "file" && split_http(&url).is_none())?;
            let host = self.servers().flat_map(Entrance::names).find(|name| address.contains(name))?;
            Some(format!("the `{helper}` remote on {host}"))
        };
        self.remotes.iter().flat_map(|url| effective(&settings, url)).filter_map(describe).collect()
    }

    /// Sets an `http` key for every upstream, and again wherever the user has set it for a more specific URL.
    pub(super) fn overrides(&self, key: &str, value: &str) -> Vec<Setting> {
        let known = self
            .urls()
            .filter(|url| self.is_proxied(url))
            .filter_map(|url| Some(split_http(&url)?.0.to_owned()));
        let mut urls = BTreeSet::new();
        for host in self.upstreams.iter().flat_map(|upstream| upstream.hosts.clone()).chain(known) {
            let portless = host.strip_suffix(":443").or_else(|| host.strip_suffix(":80")).unwrap_or(&host);
            urls.extend(["http", "https"].map(|scheme| format!("{scheme}://{portless}")));
        }

        let specific = self.own.iter().map(|(name, _)| split(name)).filter(|(section, url, own)| {
            *section == "http" && *own == key && self.is_proxied(&url.to_ascii_lowercase())
        });
        urls.extend(specific.map(|(_, url, _)| url.to_owned()));
        urls.iter().map(|url| (format!("http.{url}.{key}"), value.to_owned())).collect()
    }

    /// Whether the settings of another clone have a proxy that takes precedence over those made for this one.
    pub(super) fn is_overridden_by(&self, settings: &[Setting]) -> bool {
        let (other, known) =
            (Router::new(self.upstreams, settings, std::iter::empty()), self.overrides("proxy", ""));
        let mut needed = other.overrides("proxy", "").into_iter().chain(other.other_overrides(""));
        needed.any(|setting| split(&setting.0).2 == "proxy" && !known.contains(&setting))
    }

    /// Replaces the proxy of a remote, and keeps Git LFS from asking for a password that the gateway does not need.
    pub(super) fn other_overrides(&self, proxy: &str) -> Vec<Setting> {
        let is_served = |remote: &str| {
            let urls = self.own.iter().filter(
                |(name, _)| matches!(split(name), ("remote", own, "url" | "pushurl") if own == remote),
            );
            urls.flat_map(|(_, url)| effective(self.own, url))
                .any(|url| self.is_proxied(&url) || self.mapped(&url).is_some())
        };
        let replacement = |name: &str| match split(name) {
            ("remote", remote, "proxy") if is_served(remote) => Some(proxy),
            ("lfs", url, "access") if self.is_proxied(url) => Some("none"),
            _ => None,
        };
        self.own.iter().filter_map(|(name, _)| Some((name.clone(), replacement(name)?.to_owned()))).collect()
    }
}
