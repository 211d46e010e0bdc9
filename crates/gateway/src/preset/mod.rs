//! Presets: the routes of well-known protocols, in `data/`, and a module for what a route cannot express.
//!
//! A module reads a request and states [`Facts`] about it, which routes use in `when` and in templates. Nothing here
//! does I/O.
pub(crate) mod aws_chunked;
pub(crate) mod effects;
pub(crate) mod git;
pub(crate) mod github;
pub(crate) mod kubernetes;
mod policy;
pub(crate) mod s3;
pub(crate) mod stanza;
mod stripe;
pub(crate) mod terraform;
#[cfg(test)]
mod tests;

use crate::syntax::query;
use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use ringfence_protocol::{ErrorCode, Problem, gateway::AttemptOutcome, json::value_from_slice};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::{collections::BTreeMap, fmt, str::FromStr};

/// A built-in description of a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Preset {
    /// Amazon S3 and compatible stores.
    S3,
    /// Git's smart HTTP protocol.
    Git,
    /// The Kubernetes API.
    Kubernetes,
    /// The HTTP state backend of Terraform and `OpenTofu`.
    Terraform,
    /// GitHub's REST and GraphQL APIs.
    Github,
    /// Stripe's API.
    Stripe,
}

/// A request, as far as a preset needs it.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) method: &'a Method,
    /// The path below the upstream's `url`, as it was sent.
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) headers: &'a HeaderMap,
    /// The body, or its beginning if it is on disk.
    pub(crate) body: &'a [u8],
    pub(crate) is_whole: bool,
}

/// The meaning of a request in a preset's protocol.
#[derive(Debug, Clone, Default)]
pub(crate) struct Facts {
    /// A fact with several values names one object for each.
    values: BTreeMap<&'static str, Vec<String>>,
    /// Names and values that an approver sees in place of a body that is not text.
    pub(crate) shown: Vec<(String, String)>,
    /// Pointers to the fields that policies see. Unlike `show`, they hide no other field from an approver.
    pub(crate) for_policy: &'static [&'static str],
    /// Pointers that an approver must not see.
    pub(crate) hidden: &'static [&'static str],
    /// Replaces the request line in the approver's summary.
    pub(crate) summary: Option<String>,
    /// The query to send, if a part of the client's is addressed to the gateway.
    pub(crate) query: Option<String>,
    pub(crate) push: Option<git::Push>,
    pub(crate) target: Option<kubernetes::Target>,
}

impl Preset {
    /// Every preset.
    pub const ALL: [Self; 6] =
        [Self::S3, Self::Git, Self::Kubernetes, Self::Terraform, Self::Github, Self::Stripe];

    /// Returns the value of `preset` that selects it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Git => "git",
            Self::Kubernetes => "kubernetes",
            Self::Terraform => "terraform",
            Self::Github => "github",
            Self::Stripe => "stripe",
        }
    }

    /// Returns the defaults and routes for an upstream, as TOML.
    pub(crate) fn data(self, upstream: &str) -> String {
        let text = match self {
            Self::S3 => include_str!("data/s3.toml"),
            Self::Git => include_str!("data/git.toml"),
            Self::Kubernetes => include_str!("data/kubernetes.toml"),
            Self::Terraform => include_str!("data/terraform.toml"),
            Self::Github => include_str!("data/github.toml"),
            Self::Stripe => include_str!("data/stripe.toml"),
        };
        text.replace("{upstream}", upstream)
    }

    /// Returns the names of the facts that the preset can state.
    pub(crate) const fn facts(self) -> &'static [&'static str] {
        match self {
            Self::S3 => s3::FACTS,
            Self::Git => git::FACTS,
            Self::Kubernetes => kubernetes::FACTS,
            Self::Terraform => terraform::FACTS,
            Self::Github => github::FACTS,
            Self::Stripe => stripe::FACTS,
        }
    }

    /// Rejects what the preset does not support, before the general rules would give a less helpful reason.
    pub(crate) fn check_head(self, path: &str, headers: &HeaderMap) -> Result<(), Problem> {
        if self == Self::Kubernetes { kubernetes::check_head(path, headers) } else { Ok(()) }
    }

    pub(crate) fn inspect(self, request: Request<'_>) -> Result<Facts, Problem> {
        self.check_head(request.path, request.headers)?;
        match self {
            Self::S3 => s3::inspect(request),
            Self::Git => git::inspect(request),
            Self::Kubernetes => kubernetes::inspect(request),
            Self::Terraform => terraform::inspect(request),
            Self::Github => github::inspect(request),
            Self::Stripe => stripe::inspect(request),
        }
    }

    /// Returns the test of a 2xx response to a write, if the protocol reports failures in the body.
    pub(crate) fn body_test(self, facts: &Facts) -> Option<fn(&[u8]) -> AttemptOutcome> {
        match self {
            Self::Git if facts.has("report") => Some(git::outcome),
            Self::Github if facts.has("mutation") => Some(github::outcome),
            Self::S3 | Self::Git | Self::Kubernetes | Self::Terraform | Self::Github | Self::Stripe => None,
        }
    }
}

impl fmt::Display for Preset {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Preset {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.into_iter().find(|preset| preset.name().eq_ignore_ascii_case(text.trim())).ok_or_else(
            || format!("there is no such preset; choose one of {}", Self::ALL.map(Self::name).join(", ")),
        )
    }
}

impl Facts {
    /// States a fact, unless its value is empty.
    pub(crate) fn add(&mut self, name: &'static str, value: impl Into<String>) {
        let value = value.into();
        if !value.trim_matches('/').is_empty() {
            self.values.entry(name).or_default().push(value);
        }
    }

    pub(crate) fn flag(&mut self, name: &'static str, holds: bool) {
        self.add(name, if holds { "true" } else { "" });
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(crate) fn get(&self, name: &str) -> &[String] {
        self.values.get(name).map_or(&[], Vec::as_slice)
    }
}

/// Returns the decoded segments of a path, without empty ones.
fn segments(path: &str) -> Vec<String> {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    decoded.split('/').filter(|segment| !segment.is_empty()).map(str::to_owned).collect()
}

impl<'a> Request<'a> {
    fn parameter(&self, name: &str) -> Result<Option<String>, Problem> {
        query::value(self.query, name)
    }

    fn media_type(&self) -> String {
        let text = self.headers.get("content-type").and_then(|value| value.to_str().ok()).unwrap_or_default();
        text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// Returns the bytes that the upstream will parse first.
    fn plain_start(&self) -> Result<&'a [u8], Problem> {
        if crate::syntax::headers::tokens(self.headers, "content-encoding")
            .iter()
            .any(|coding| coding != "identity")
        {
            let detail = "the gateway must read this body; send it without a Content-Encoding";
            return Err(Problem::new(ErrorCode::UnsupportedMediaType, detail));
        }
        Ok(self.body)
    }

    fn plain_body(&self) -> Result<&'a [u8], Problem> {
        if !self.is_whole {
            let detail = "the gateway must read this body, which is too large for that; send a smaller one";
            return Err(Problem::new(ErrorCode::BodyTooLarge, detail));
        }
        self.plain_start()
    }

    fn json(&self) -> Result<Value, Problem> {
        value_from_slice(self.plain_body()?)
    }
}

fn unsupported(what: &str, advice: &str) -> Problem {
    Problem::new(ErrorCode::Forbidden, format!("the gateway does not support {what}; {advice}"))
}
