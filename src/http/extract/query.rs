//! Strict query string parsing. Unknown and duplicate parameters are rejected.
//!
//! Values are percent-decoded. `+` is literal, because scopes can contain it. In keys and names,
//! which can contain spaces, `+` decodes to a space as in HTML forms.
use super::call::Consistency;
use crate::http::response::ApiError;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use percent_encoding::percent_decode_str;
use ringfence_core::limits;
use ringfence_protocol::{
    ErrorCode, Problem, ResourceId, Scope,
    api::{DEFAULT_PAGE, MAX_PAGE},
};
use std::{borrow::Cow, fmt::Display, str::FromStr};

/// Free-text parameters in which `+` decodes to a space.
const FORM_ENCODED_PARAMETERS: [&str; 4] = ["key", "business_key", "name", "job"];

/// Decoded query parameters.
#[derive(Debug, Default)]
pub(crate) struct Parameters(Vec<(String, String)>);

/// Pagination parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageRequest<Id> {
    /// Last ID of the previous page.
    pub(crate) after: Option<Id>,
    /// Maximum number of items.
    pub(crate) limit: usize,
}

/// Rejects unknown and duplicate parameters.
pub(crate) fn check(known: &[&str], query: Option<&str>) -> Result<(), ApiError> {
    let Parameters(pairs) = Parameters::parse(query)?;
    for (at, (name, _)) in pairs.iter().enumerate() {
        if !known.contains(&name.as_str()) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(invalid(name, format!("unknown query parameter; supported parameters: {known}")));
        }
        if pairs[..at].iter().any(|(earlier, _)| earlier == name) {
            return Err(invalid(name, "duplicate query parameter; send it only once"));
        }
    }
    Ok(())
}

fn invalid(name: &str, detail: impl Into<String>) -> ApiError {
    Problem::invalid_field(name, detail).into()
}

impl Parameters {
    /// Splits and decodes a query string (RFC 3986 §3.4).
    pub(crate) fn parse(query: Option<&str>) -> Result<Self, ApiError> {
        let pairs = query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let decode = |text: &str| percent_decode_str(text).decode_utf8().map(Cow::into_owned);
        let pairs = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = if FORM_ENCODED_PARAMETERS.contains(&name) {
                value.replace('+', "%20")
            } else {
                value.to_owned()
            };
            match (decode(name), decode(&value)) {
                (Ok(name), Ok(value)) => Ok((name, value)),
                (Ok(name), Err(_)) => {
                    Err(invalid(&name, "the query parameter value must be percent-encoded UTF-8"))
                }
                (Err(_), Ok(_) | Err(_)) => {
                    Err(invalid("query", "query parameter names must be percent-encoded UTF-8"))
                }
            }
        });
        pairs.collect::<Result<_, _>>().map(Self)
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    /// Parses an optional parameter.
    pub(crate) fn get<T: FromStr<Err: Display>>(&self, name: &str) -> Result<Option<T>, ApiError> {
        let parsed = self.text(name).map(str::parse).transpose();
        parsed.map_err(|error: T::Err| invalid(name, error.to_string()))
    }

    /// Parses an optional scope. A malformed scope returns `invalid_resource`, as it does in a body.
    pub(crate) fn scope(&self, name: &str) -> Result<Option<Scope>, ApiError> {
        let parsed = self.text(name).map(str::parse).transpose();
        parsed.map_err(|error: <Scope as FromStr>::Err| {
            let mut problem =
                Problem::new(ErrorCode::InvalidResource, error.explain(self.text(name).unwrap_or_default()));
            problem.field = Some(name.to_owned());
            problem.into()
        })
    }

    /// Parses an optional resource ID. A malformed ID returns `invalid_resource`.
    pub(crate) fn resource(&self, name: &str) -> Result<Option<ResourceId>, ApiError> {
        let scope = self.scope(name)?;
        let resource = scope.as_ref().map(|scope| scope.as_str().parse()).transpose();
        resource.map_err(|_| invalid(name, "expected a single resource ID, not a subtree scope"))
    }

    /// Parses `consistency`. Default: linearizable.
    pub(crate) fn consistency(&self) -> Result<Consistency, ApiError> {
        match self.text("consistency") {
            None => Ok(Consistency::Linearizable),
            Some("stale") => Ok(Consistency::Stale),
            Some(_) => {
                Err(invalid("consistency", "`consistency` must be `stale`; omit it for a linearizable read"))
            }
        }
    }

    /// Parses `order`, and returns whether it is descending. Default: ascending.
    pub(crate) fn is_descending(&self) -> Result<bool, ApiError> {
        match self.text("order") {
            None | Some("asc") => Ok(false),
            Some("desc") => Ok(true),
            Some(_) => Err(invalid("order", "`order` must be `asc` or `desc`")),
        }
    }

    /// Parses an optional comma-separated list of at most `max` items.
    pub(crate) fn list<T: FromStr<Err: Display>>(
        &self,
        name: &str,
        max: usize,
    ) -> Result<Option<Vec<T>>, ApiError> {
        let Some(text) = self.text(name) else { return Ok(None) };
        if text.split(',').count() > max {
            return Err(invalid(name, format!("the list has more than {max} items; send several requests")));
        }
        let items = text
            .split(',')
            .map(|item| item.parse().map_err(|error: T::Err| invalid(name, error.to_string())));
        items.collect::<Result<_, _>>().map(Some)
    }

    /// Parses `wait_ms`, the long-poll timeout for a queued lease. Default: 0.
    pub(crate) fn wait_ms(&self) -> Result<u64, ApiError> {
        let wait_ms = self.text("wait_ms").map_or(Ok(0), str::parse).ok();
        let wait_ms = wait_ms.filter(|wait_ms| *wait_ms <= limits::MAX_POLL_MS);
        wait_ms.ok_or_else(|| {
            invalid("wait_ms", format!("`wait_ms` must be an integer from 0 to {}", limits::MAX_POLL_MS))
        })
    }

    /// Parses `limit` and `cursor`.
    pub(crate) fn page<Id: FromStr>(&self) -> Result<PageRequest<Id>, ApiError> {
        let limit = self.text("limit").map_or(Ok(DEFAULT_PAGE), str::parse).ok();
        let limit = limit.filter(|limit| (1..=MAX_PAGE).contains(limit));
        let limit = limit
            .ok_or_else(|| invalid("limit", format!("`limit` must be an integer from 1 to {MAX_PAGE}")))?;
        let after = self.text("cursor").map(|cursor| {
            let bytes = URL_SAFE_NO_PAD.decode(cursor).ok()?;
            std::str::from_utf8(&bytes).ok()?.parse().ok()
        });
        match after {
            Some(None) => {
                Err(invalid("cursor", "invalid cursor; pass `next_cursor` from the previous page unchanged"))
            }
            Some(Some(after)) => Ok(PageRequest { after: Some(after), limit }),
            None => Ok(PageRequest { after: None, limit }),
        }
    }
}

impl<Id> PageRequest<Id> {
    /// Returns the number of items to fetch, including one extra to detect a next page.
    pub(crate) const fn fetch_limit(&self) -> usize {
        self.limit + 1
    }

    /// Returns the cursor for the page that starts after `id`.
    pub(crate) fn cursor(id: &Id) -> String
    where
        Id: Display,
    {
        URL_SAFE_NO_PAD.encode(id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfence_protocol::{LeaseId, RunId};

    fn parameters(query: &str) -> Parameters {
        Parameters::parse(Some(query)).unwrap()
    }

    fn code<T>(result: Result<T, ApiError>) -> Option<ErrorCode> {
        result.err().map(|failure| failure.code())
    }

    #[test]
    fn unknown_and_duplicate_parameters_are_rejected() {
        let known = &["limit", "state"];
        assert!(check(known, None).is_ok());
        assert!(check(known, Some("limit=1&state=active")).is_ok());
        for bad in ["limt=1", "limit=1&limit=1", "LIMIT=1", "limit=1&x", "%FF=1", "limit=%FF"] {
            assert_eq!(code(check(known, Some(bad))), Some(ErrorCode::InvalidField), "{bad}");
        }
    }

    #[test]
    fn scope_is_parsed_with_or_without_percent_encoding() {
        for query in ["scope=a/b+c/**", "scope=a%2Fb%2Bc%2F%2A%2A"] {
            assert_eq!(parameters(query).scope("scope").unwrap().unwrap().as_str(), "a/b+c/**");
        }
        assert_eq!(code(parameters("scope=a//b").scope("scope")), Some(ErrorCode::InvalidResource));
    }

    #[test]
    fn consistency_accepts_only_stale() {
        assert_eq!(parameters("").consistency().unwrap(), Consistency::Linearizable);
        assert_eq!(parameters("consistency=stale").consistency().unwrap(), Consistency::Stale);
        assert!(parameters("consistency=strong").consistency().is_err());
    }

    #[test]
    fn cursor_round_trips_and_a_foreign_cursor_is_rejected() {
        let last = RunId::from_bits(7);
        let query = format!("limit=2&cursor={}", PageRequest::cursor(&last));
        assert_eq!(parameters(&query).page().unwrap(), PageRequest { after: Some(last), limit: 2 });
        assert_eq!(code(parameters(&query).page::<LeaseId>()), Some(ErrorCode::InvalidField));
        for bad in ["cursor=", "cursor=%21", "limit=0", "limit=1001", "limit=-1", "limit=x", "limit="] {
            assert_eq!(code(parameters(bad).page::<RunId>()), Some(ErrorCode::InvalidField), "{bad}");
        }
        assert_eq!(parameters("").page::<RunId>().unwrap(), PageRequest { after: None, limit: DEFAULT_PAGE });
    }
}
