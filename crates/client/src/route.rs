//! The parts of a write by which a router can choose a database, and the form in which a history stores them.
use http::Request;
use percent_encoding::percent_decode_str;
use ringfence_protocol::api::{HistoryEntry, HistoryOutcome, Lookup, WriteRoute};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;

/// Leaves room for the flags within the cluster's limit.
const MAX_ROUTE_BYTES: usize = 2000;
const MAX_VALUE_BYTES: usize = 64;
/// Stands for all parts of a route that is too long to store.
const OVERFLOW: &str = "*";
const MAX_SHORT_BYTES: usize = 7;

// A probe leaves these flags among a route's withheld parts, beside the guard's ID. Earlier workers ignore them.
/// Every part of the route selects the database, whatever its name.
pub(crate) const SELECTS: &str = "ringfence-selects";
/// The write's database, which has answered more than once to the same credential.
pub(crate) const DATABASE: &str = "ringfence-database";
/// The flag of a step's write that has succeeded at a route without a guard, which would execute it again.
pub(crate) const UNGUARDED: &str = "ringfence-unguarded";

const IGNORED_PREFIXES: &str = "accept- content- if- proxy- ringfence- sec- x-b3- x-datadog- x-stainless-";
const IGNORED_HEADERS: &str = "accept b3 baggage cache-control connection date digest expect idempotency-key \
    keep-alive pragma prefer range repr-digest sentry-trace te traceparent tracestate trailer transfer-encoding \
    upgrade user-agent x-amzn-trace-id x-cloud-trace-context x-correlation-id x-http-method-override x-request-id";
const CREDENTIAL_WORDS: &str = "access assert auth bearer cert code cookie cred csrf dsn hash jwt key login mac \
    nonce otp pass pin private pw secret sess sid sig ticket token xsrf";
pub(crate) const TENANT_WORDS: &str = "account customer database db env environment namespace org organization project realm schema tenant workspace";
/// Unlike its tenant, a retry can change these when it fails over.
pub(crate) const LOCATION_WORDS: &str = "cell cluster host partition region shard site zone";

/// A header, or a query parameter as it was sent, whose name then starts with `?`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Part {
    pub(crate) name: String,
    pub(crate) value: String,
}

fn normalized(name: &str) -> String {
    percent_decode_str(name).decode_utf8_lossy().to_lowercase()
}

fn is_routing_name(name: &str) -> bool {
    is_named_after(name, TENANT_WORDS) || is_named_after(name, LOCATION_WORDS)
}

pub(crate) fn is_named_after(name: &str, words: &str) -> bool {
    let name = name.strip_prefix("x-").unwrap_or(name);
    let name = name.strip_prefix("forwarded-").unwrap_or(name);
    let mut endings = words.split(' ').filter_map(|word| name.strip_prefix(word));
    endings.any(|ending| matches!(ending, "" | "id" | "-id" | "_id" | "name" | "-name" | "_name"))
}

impl Part {
    pub(crate) fn new(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), value: value.to_owned() }
    }

    fn of_query(pair: &str) -> Self {
        match pair.split_once('=') {
            Some((name, value)) if !name.is_empty() => Self::new(&format!("?{name}"), value),
            Some(_) | None => Self::new("?", pair),
        }
    }

    /// Returns the name by which a worker declares the part.
    fn label(&self) -> String {
        normalized(if self.name == "?" {
            &self.value
        } else {
            self.name.strip_prefix('?').unwrap_or(&self.name)
        })
    }

    /// Returns the part as it stands in a query, or `None` for a header.
    pub(crate) fn pair(&self) -> Option<String> {
        let name = self.name.strip_prefix('?')?;
        Some(if name.is_empty() { self.value.clone() } else { format!("{name}={}", self.value) })
    }

    /// Whether the value is too short for a key, so that it may be stored although its name is unknown.
    pub(crate) fn is_short(&self) -> bool {
        self.may_be_stored() && self.value.len() <= MAX_SHORT_BYTES
    }

    pub(crate) fn may_be_stored(&self) -> bool {
        let is_plain = self.value.len() <= MAX_VALUE_BYTES
            && self.value.chars().all(|it| it.is_ascii_alphanumeric() || "_.:-".contains(it));
        let label = self.label();
        self.name == "?" || (is_plain && !CREDENTIAL_WORDS.split(' ').any(|word| label.contains(word)))
    }

    pub(crate) fn digested(&self, job: &str) -> (String, String) {
        let hash = Sha256::digest(format!("{job}\n{}\n{}", self.name, self.value));
        (self.name.clone(), format!("{:08x}", u32::from_be_bytes(std::array::from_fn(|index| hash[index]))))
    }
}

/// The headers and query parameters that select a database: the usual ones and the declared ones.
pub(crate) struct RoutingNames(BTreeSet<String>);

impl RoutingNames {
    /// Returns `None` if one of the names cannot be that of a header or a query parameter.
    pub(crate) fn new(declared: &[&str]) -> Option<Self> {
        let is_name = |name: &&str| {
            !name.is_empty() && !name.contains(|it: char| it.is_whitespace() || "?=&:,*".contains(it))
        };
        declared.iter().all(is_name).then(|| Self(declared.iter().map(|name| normalized(name)).collect()))
    }

    pub(crate) fn counts(&self, part: &Part) -> bool {
        let label = part.label();
        part.name == OVERFLOW || self.0.contains(&label) || is_routing_name(&label)
    }

    /// Returns the digests by which routes are compared. A paused job's route can also have other parts.
    pub(crate) fn identity_of(&self, job: &str, route: &WriteRoute) -> BTreeSet<(String, String)> {
        let stored =
            stored_parts(route).into_iter().filter(|part| self.counts(part)).map(|part| part.digested(job));
        let withheld = route.withheld.iter().filter(|(name, digest)| self.counts(&Part::new(name, digest)));
        stored.chain(withheld.cloned()).collect()
    }

    /// Returns the headers of a request by name, and then its query parameters in their order.
    pub(crate) fn parts_of<T>(&self, request: &Request<T>) -> Vec<Part> {
        let own_host = request.uri().authority().map(|it| Part::new("host", it.as_str()));
        let is_ignored = |part: &Part| {
            IGNORED_HEADERS.split(' ').any(|name| part.name == name)
                || IGNORED_PREFIXES.split(' ').any(|prefix| part.name.starts_with(prefix))
        };

        let headers = request
            .headers()
            .iter()
            .map(|(name, value)| Part::new(name.as_str(), &String::from_utf8_lossy(value.as_bytes())));
        let mut parts: Vec<_> = headers
            .filter(|part| own_host.as_ref() != Some(part) && (self.counts(part) || !is_ignored(part)))
            .collect();
        parts.sort_by(|one, other| one.name.cmp(&other.name));

        let pairs = request.uri().query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        parts.extend(pairs.map(Part::of_query));
        parts
    }

    pub(crate) fn route_of(&self, job: &str, parts: &[Part]) -> WriteRoute {
        self.route_with(job, parts, &[])
    }

    /// Returns the route with the parts that count, and with those that a probe has found.
    pub(crate) fn route_with(&self, job: &str, parts: &[Part], probed: &[Part]) -> WriteRoute {
        let parts: Vec<_> = parts.iter().filter(|part| self.counts(part) || probed.contains(part)).collect();
        let mut route = WriteRoute::default();
        for part in &parts {
            let is_stored = if probed.contains(part) { part.is_short() } else { part.may_be_stored() };
            match (is_stored, part.pair()) {
                (true, Some(pair)) => route.query.push(pair),
                (true, None) => route.headers.push((part.name.clone(), part.value.clone())),
                (false, _) => route.withheld.push(part.digested(job)),
            }
        }

        if route.bytes() > MAX_ROUTE_BYTES {
            let texts: Vec<_> = parts.iter().flat_map(|part| [part.name.as_str(), &part.value]).collect();
            route = WriteRoute::default();
            route.withheld.push(Part::new(OVERFLOW, &texts.join("\n")).digested(job));
        }
        route
    }
}

pub(crate) fn stored_parts(route: &WriteRoute) -> Vec<Part> {
    let headers = route.headers.iter().map(|(name, value)| Part::new(name, value));
    headers.chain(route.query.iter().map(|pair| Part::of_query(pair))).collect()
}

pub(crate) fn has_flag(route: &WriteRoute, flag: &str) -> bool {
    route.withheld.iter().any(|(name, _)| name == flag)
}

/// Returns the digests of all parts of a route.
pub(crate) fn digests_of(job: &str, route: &WriteRoute) -> BTreeSet<(String, String)> {
    let flags = [Lookup::GUARD_HEADER, SELECTS, DATABASE, UNGUARDED];
    let secrets = route.withheld.iter().filter(|(name, _)| !flags.contains(&name.as_str()));
    stored_parts(route).into_iter().map(|part| part.digested(job)).chain(secrets.cloned()).collect()
}

pub(crate) const fn is_unwritten(entry: &HistoryEntry) -> bool {
    matches!(entry.outcome, HistoryOutcome::NotDone | HistoryOutcome::Lost)
}

/// Whether the write has succeeded at a route without a guard.
pub(crate) fn is_unguarded(entry: &HistoryEntry) -> bool {
    !is_unwritten(entry) && entry.route.as_deref().is_some_and(|route| has_flag(route, UNGUARDED))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn routes_are_those_of_the_other_sdks() {
        let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../../sdk/vectors/lookup-routes.json");
        let vectors: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        for case in vectors["cases"].as_array().unwrap() {
            let mut request = Request::post(case["url"].as_str().unwrap());
            for (name, value) in case["headers"].as_object().unwrap() {
                request = request.header(name, value.as_str().unwrap());
            }

            let declared = case["routing"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let names = RoutingNames::new(&declared.collect::<Vec<_>>()).unwrap();
            let route =
                names.route_of(case["job"].as_str().unwrap(), &names.parts_of(&request.body(()).unwrap()));
            assert_eq!(json!(route), case["route"], "{}", case["url"]);
        }
    }
}
