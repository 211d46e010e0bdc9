//! The parsers of flags whose errors need an explanation.
use ringfence_protocol::{api::Json, scope::ResourceError};
use std::str::FromStr;

pub(crate) fn explained<T: FromStr<Err = ResourceError>>(text: &str) -> Result<T, String> {
    text.trim_end_matches(['\r', '\n']).parse().map_err(|error: ResourceError| error.explain(text))
}

pub(crate) fn value(text: &str) -> Result<Json, String> {
    ringfence_protocol::json::value_from_slice(text.as_bytes())
        .map(|value| Json::from(&value))
        .map_err(|problem| problem.detail.clone())
}
