//! Changes to a valid write, as the routes file describes them.
use serde::Deserialize;
use serde_json::{Map, Value};
use std::{collections::BTreeMap, fmt};

/// A change to a valid write.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Variation {
    /// The query string, without `?`. It replaces the query of the write's path.
    #[serde(default)]
    pub query: Option<String>,
    /// Headers to add or replace.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Members of the body to add or replace.
    #[serde(default)]
    pub body: Map<String, Value>,
    /// The error status that a fault must produce. Default: any response that agrees with the resource.
    #[serde(default)]
    pub status: Option<u16>,
}

impl Variation {
    /// Returns why the variation cannot be applied to a write with this body, if it cannot.
    pub(crate) fn problem(&self, body: Option<&Value>, is_fault: bool) -> Option<&'static str> {
        let is_query_character = |byte: u8| byte.is_ascii_graphic() && !b"?#{}\"<>".contains(&byte);
        if self.query.is_none() && self.headers.is_empty() && self.body.is_empty() {
            Some("changes nothing; set `query`, `headers` or `body`")
        } else if self.query.as_ref().is_some_and(|query| !query.bytes().all(is_query_character)) {
            Some("has an invalid `query`; leave out the `?`, and percent-encode special characters")
        } else if !self.body.is_empty() && body.is_some_and(|body| !body.is_object()) {
            Some("sets members of a body that is not an object; use `query` or `headers`")
        } else if self.status.is_some_and(|status| !is_fault || !(400..600).contains(&status)) {
            Some("has an invalid `status`; only a fault has one, from 400 to 599")
        } else {
            None
        }
    }
}

/// Header values are left out, because they can be credentials.
impl fmt::Display for Variation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let query = self.query.iter().map(|query| format!("?{query}"));
        let headers = self.headers.keys().map(|name| format!("header {name}"));
        let members = self.body.iter().map(|(name, value)| format!("{name}: {value}"));
        f.write_str(&query.chain(headers).chain(members).collect::<Vec<_>>().join(", "))
    }
}
