//! The target of a request.
use http::Uri;

/// The target of a request. Workers of all SDKs store its origin, so they must spell it alike.
#[derive(Debug, Clone)]
pub(crate) struct Location {
    pub(super) origin: String,
    pub(super) path: String,
}

impl Location {
    pub(crate) fn new(scheme: &str, host: &str, port: Option<u16>, path: &str) -> Self {
        let port = port.filter(|port| !matches!((scheme, *port), ("http", 80) | ("https", 443)));
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        Self { origin: format!("{scheme}://{}{port}", host.to_ascii_lowercase()), path: path.to_owned() }
    }

    pub(crate) fn of_uri(uri: &Uri) -> Option<Self> {
        Some(Self::new(uri.scheme_str()?, uri.host()?, uri.port_u16(), uri.path()))
    }

    pub(crate) fn origin(&self) -> &str {
        &self.origin
    }

    pub(super) fn url(&self) -> String {
        format!("{}{}", self.origin, self.path.trim_end_matches('/'))
    }
}
