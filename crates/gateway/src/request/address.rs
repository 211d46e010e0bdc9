//! The upstream that a request is for: by its listener, its `Host` header, or the first segment of its path.
use crate::config::{Config, Upstream};
use http::{HeaderMap, Uri};

/// An upstream, and the way in which a client reaches it.
#[derive(Clone, Copy)]
pub(crate) struct Address<'a> {
    pub(crate) name: &'a str,
    pub(crate) upstream: &'a Upstream,
    pub(crate) via: Via,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Via {
    /// The path starts with the upstream's name.
    Prefix,
    /// The request came to the upstream's own listener, and its path has no prefix.
    Listener,
    /// The request names one of the upstream's `hosts`, and has the path that the upstream itself would get.
    Host,
}

impl<'a> Address<'a> {
    pub(crate) fn of(
        config: &'a Config,
        listener: Option<&str>,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Option<Self> {
        let named = |name: &str, via| {
            config.upstreams.get_key_value(name).map(|(name, upstream)| Self { name, upstream, via })
        };
        if let Some(name) = listener {
            return named(name, Via::Listener);
        }
        let host = headers.get("host").and_then(|host| host.to_str().ok()).unwrap_or_default();
        match config.upstreams.iter().find(|(_, upstream)| upstream.has_host(host)) {
            Some((name, _)) => named(name, Via::Host),
            None => named(uri.path().split('/').nth(1)?, Via::Prefix),
        }
    }

    /// Returns the beginning of the client's paths that stands for the upstream's `url`.
    pub(crate) fn prefix(&self) -> String {
        match self.via {
            Via::Prefix => format!("/{}", self.name),
            Via::Listener => String::new(),
            Via::Host => self.upstream.base_path().to_owned(),
        }
    }

    /// Returns a client's path without the prefix.
    pub(crate) fn strip<'p>(&self, path: &'p str) -> Option<&'p str> {
        match path.strip_prefix(&self.prefix())? {
            "" => Some("/"),
            rest => rest.starts_with('/').then_some(rest),
        }
    }
}
