//! List filters and query string encoding.
use ringfence_protocol::{
    RunId, Scope,
    api::{LeaseState, RunState},
};

/// Pagination parameters. Default: the first page, with the node's default size (100).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageOf {
    /// Maximum number of items, 1 to 1,000.
    pub limit: Option<usize>,
    /// The `next_cursor` of the previous page.
    pub cursor: Option<String>,
}

/// Filter for listing runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunFilter {
    /// Only runs in this state.
    pub state: Option<RunState>,
    /// The page to return.
    pub page: PageOf,
}

/// Filter for listing leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// Only leases of this run.
    pub run: Option<RunId>,
    /// Only leases that overlap this scope.
    pub scope: Option<Scope>,
    /// Only leases in this state.
    pub state: Option<LeaseState>,
    /// The page to return.
    pub page: PageOf,
}

/// Builds a path with its query.
#[derive(Debug)]
pub(crate) struct Query(String);

impl Query {
    pub(crate) fn new(path: &str) -> Self {
        Self(path.to_owned())
    }

    pub(crate) fn with(mut self, name: &str, value: Option<&str>) -> Self {
        if let Some(value) = value {
            self.0.push(if self.0.contains('?') { '&' } else { '?' });
            self.0.push_str(name);
            self.0.push('=');
            encode(value, &mut self.0);
        }
        self
    }

    pub(crate) fn page(self, page: &PageOf) -> Self {
        let limit = page.limit.map(|limit| limit.to_string());
        self.with("limit", limit.as_deref()).with("cursor", page.cursor.as_deref())
    }

    pub(crate) fn stale(self, stale: bool) -> Self {
        self.with("consistency", stale.then_some("stale"))
    }

    pub(crate) fn build(self) -> String {
        self.0
    }
}

/// Percent-encodes everything except RFC 3986 unreserved characters. A literal `+` would be decoded as a
/// space.
fn encode(value: &str, into: &mut String) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~') {
            into.push(char::from(byte));
        } else {
            into.push('%');
            into.push(char::from(DIGITS[usize::from(byte >> 4)]));
            into.push(char::from(DIGITS[usize::from(byte & 15)]));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scope_characters_are_encoded_in_a_query() {
        let built = Query::new("/v1/leases")
            .with("run", None)
            .with("scope", Some("a.b_c~d:e@f+g-h/1/**"))
            .page(&PageOf { limit: Some(7), cursor: Some("é=".into()) })
            .stale(true)
            .build();
        assert_eq!(
            built,
            "/v1/leases?scope=a.b_c~d%3Ae%40f%2Bg-h%2F1%2F%2A%2A&limit=7&cursor=%C3%A9%3D&consistency=stale"
        );
    }

    #[test]
    fn path_without_filters_has_no_query() {
        assert_eq!(Query::new("/v1/runs").page(&PageOf::default()).stale(false).build(), "/v1/runs");
    }
}
