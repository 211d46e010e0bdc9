//! Node URLs and node selection.
use http::{
    Uri,
    uri::{Authority, PathAndQuery, Scheme},
};
use std::{
    fmt,
    str::FromStr,
    sync::atomic::{AtomicUsize, Ordering},
};

/// A node URL: `http://host:port`, or `https://host:port` with the `tls` feature.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct NodeUrl {
    scheme: Scheme,
    authority: Authority,
    /// The path of a reverse proxy, without a trailing slash.
    prefix: String,
}

/// Error parsing a node URL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{url}` is not a valid node URL: {rule}")]
pub struct NodeUrlError {
    url: String,
    rule: &'static str,
}

impl FromStr for NodeUrl {
    type Err = NodeUrlError;

    fn from_str(text: &str) -> Result<Self, NodeUrlError> {
        check(text.trim()).map_err(|rule| NodeUrlError { url: redacted(text), rule })
    }
}

/// Removes credentials from a URL for use in error messages.
fn redacted(text: &str) -> String {
    match text.rsplit_once('@') {
        Some((_, host)) => format!("…@{host}"),
        None => text.to_owned(),
    }
}

fn check(text: &str) -> Result<NodeUrl, &'static str> {
    let uri: Uri = text.parse().map_err(|_| "expected `http://host:port`")?;
    match uri.scheme_str() {
        Some("http") => {}
        Some("https") if cfg!(feature = "tls-no-provider") => {}
        Some("https") => return Err("this client was built without TLS; use `http://`"),
        _ => return Err("expected `http://host:port`"),
    }
    if uri.query().is_some() || text.contains('#') {
        return Err("remove the query or fragment");
    }
    let prefix = uri.path().trim_end_matches('/').to_owned();
    if prefix.ends_with("/v1") {
        return Err("remove `/v1`, which the client adds");
    }
    let parts = uri.into_parts();
    let (Some(scheme), Some(authority)) = (parts.scheme, parts.authority) else {
        return Err("expected `http://host:port`");
    };
    if authority.as_str().contains('@') {
        return Err("remove the credentials from the URL and use a token");
    }
    if authority.port().is_none() && authority.as_str().trim_end_matches(':') != authority.host() {
        return Err("the port must be a number up to 65535");
    }
    Ok(NodeUrl { scheme, authority, prefix })
}

impl NodeUrl {
    /// Returns `host:port`, or only the host if the URL has no port (80, or 443 with TLS).
    #[must_use]
    pub fn authority(&self) -> &str {
        self.authority.as_str()
    }

    /// Returns whether the URL uses TLS.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    pub(crate) const fn has_prefix(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Returns the absolute URI of a path on this node.
    pub(crate) fn join(&self, path: &PathAndQuery) -> Uri {
        let mut parts = http::uri::Parts::default();
        parts.scheme = Some(self.scheme.clone());
        parts.authority = Some(self.authority.clone());
        parts.path_and_query = Some(if self.prefix.is_empty() {
            path.clone()
        } else {
            // An overlong path is replaced by one that matches no route.
            format!("{}{path}", self.prefix).parse().unwrap_or(PathAndQuery::from_static("/uri-too-long"))
        });
        Uri::from_parts(parts).expect("a scheme, authority and path form a valid URI")
    }
}

impl fmt::Display for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme, self.authority, self.prefix)
    }
}

impl fmt::Debug for NodeUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The configured nodes and the one that last responded. Shared by all calls of a client, so that they all
/// avoid a failed node.
#[derive(Debug)]
pub(crate) struct Ring {
    urls: Vec<NodeUrl>,
    preferred: AtomicUsize,
}

impl Ring {
    /// Creates the ring. The builder guarantees that `urls` is not empty.
    pub(crate) const fn new(urls: Vec<NodeUrl>) -> Self {
        Self { urls, preferred: AtomicUsize::new(0) }
    }

    /// Copies the ring, so that failures of the copy do not redirect other requests.
    pub(crate) fn detached(&self) -> Self {
        Self { urls: self.urls.clone(), preferred: self.preferred().into() }
    }

    pub(crate) const fn len(&self) -> usize {
        self.urls.len()
    }

    pub(crate) fn url(&self, node: usize) -> &NodeUrl {
        &self.urls[node]
    }

    /// Returns the node to try next.
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Prefers a node that has responded.
    pub(crate) fn prefer(&self, node: usize) {
        self.preferred.store(node, Ordering::Relaxed);
    }

    /// Advances past a failed node, unless another call already has.
    pub(crate) fn avoid(&self, node: usize) {
        let next = (node + 1) % self.urls.len();
        let moved = self.preferred.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
        if moved.is_err() {
            tracing::trace!(node, "another call has already failed over");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_url_has_a_scheme_host_and_port() {
        for good in ["http://127.0.0.1:7101", "http://[::1]:7101/", " http://node-1 "] {
            assert!(good.parse::<NodeUrl>().is_ok(), "{good}");
        }
        for bad in ["", "127.0.0.1:7101", "ftp://a", "http://a/v1", "http://a/?x=1"] {
            assert!(bad.parse::<NodeUrl>().is_err(), "{bad}");
        }
    }

    #[test]
    fn https_requires_the_tls_feature() {
        let url = "https://a:1".parse::<NodeUrl>();
        assert_eq!(url.is_ok(), cfg!(feature = "tls-no-provider"), "{url:?}");
        assert!(url.is_err() || url.is_ok_and(|url| url.is_https() && url.to_string() == "https://a:1"));
    }

    #[test]
    fn url_error_omits_the_password() {
        let error = "http://me:hunter2@a:1".parse::<NodeUrl>().unwrap_err();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }

    #[test]
    fn two_failures_on_one_node_advance_the_ring_once() {
        let urls = ["http://a", "http://b", "http://c"].map(|url| url.parse().unwrap());
        let ring = Ring::new(urls.into());
        ring.avoid(0);
        ring.avoid(0);
        assert_eq!(ring.preferred(), 1);
        ring.prefer(2);
        ring.avoid(2);
        assert_eq!(ring.preferred(), 0);
    }
}
