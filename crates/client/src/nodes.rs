//! The nodes of a cluster and which of them to ask next.
use http::{
    Uri,
    uri::{Authority, PathAndQuery, Scheme},
};
use std::{
    fmt,
    str::FromStr,
    sync::atomic::{AtomicUsize, Ordering},
};

/// The address of one node: `http://host:port`, or with the feature `tls` `https://host:port`.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct NodeUrl {
    scheme: Scheme,
    authority: Authority,
    /// The path of a reverse proxy, without a trailing slash.
    prefix: String,
}

/// Why a text is no address of a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{url}` is no address of a node: {rule}")]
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

/// A password in a refused address stays out of messages.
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
        Some("https") if cfg!(feature = "tls") => {}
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
        return Err("an address holds no credentials; give a token");
    }
    if authority.port().is_none() && authority.as_str().trim_end_matches(':') != authority.host() {
        return Err("the port must be a number up to 65535");
    }
    Ok(NodeUrl { scheme, authority, prefix })
}

impl NodeUrl {
    /// `host:port`, or the host alone for port 80, or 443 with TLS.
    #[must_use]
    pub fn authority(&self) -> &str {
        self.authority.as_str()
    }

    /// Whether it is talked to over TLS.
    #[must_use]
    pub fn is_https(&self) -> bool {
        self.scheme == Scheme::HTTPS
    }

    pub(crate) const fn has_prefix(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// The absolute URI of a path at this node.
    pub(crate) fn join(&self, path: &PathAndQuery) -> Uri {
        let mut parts = http::uri::Parts::default();
        parts.scheme = Some(self.scheme.clone());
        parts.authority = Some(self.authority.clone());
        parts.path_and_query = Some(if self.prefix.is_empty() {
            path.clone()
        } else {
            // Too long a path is replaced by one that no route matches.
            format!("{}{path}", self.prefix).parse().unwrap_or(PathAndQuery::from_static("/uri-too-long"))
        });
        Uri::from_parts(parts).expect("scheme, authority and path together are a URI")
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

/// The nodes in the order given, and the one that answered last. Shared by all calls of a client, so that one
/// call's bad experience spares the others.
#[derive(Debug)]
pub(crate) struct Ring {
    urls: Vec<NodeUrl>,
    preferred: AtomicUsize,
}

impl Ring {
    /// `urls` is not empty: the builder refuses that.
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

    /// Which node to ask now.
    pub(crate) fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// This node answered: stay with it.
    pub(crate) fn prefer(&self, node: usize) {
        self.preferred.store(node, Ordering::Relaxed);
    }

    /// This node did not answer: go on to the next, unless another call has already done so.
    pub(crate) fn avoid(&self, node: usize) {
        let next = (node + 1) % self.urls.len();
        let moved = self.preferred.compare_exchange(node, next, Ordering::Relaxed, Ordering::Relaxed);
        if moved.is_err() {
            tracing::trace!(node, "another call has already moved on");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_scheme_a_host_and_a_port() {
        for good in ["http://127.0.0.1:7101", "http://[::1]:7101/", " http://node-1 "] {
            assert!(good.parse::<NodeUrl>().is_ok(), "{good}");
        }
        for bad in ["", "127.0.0.1:7101", "ftp://a", "http://a/v1", "http://a/?x=1"] {
            assert!(bad.parse::<NodeUrl>().is_err(), "{bad}");
        }
    }

    #[test]
    fn tls_is_spoken_where_it_was_built_in() {
        let url = "https://a:1".parse::<NodeUrl>();
        assert_eq!(url.is_ok(), cfg!(feature = "tls"), "{url:?}");
        assert!(url.is_err() || url.is_ok_and(|url| url.is_https() && url.to_string() == "https://a:1"));
    }

    #[test]
    fn a_password_in_a_refused_address_is_not_repeated() {
        let error = "http://me:hunter2@a:1".parse::<NodeUrl>().unwrap_err();
        assert!(!error.to_string().contains("hunter2"), "{error}");
    }

    #[test]
    fn two_calls_that_fail_at_one_node_move_on_by_one() {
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
