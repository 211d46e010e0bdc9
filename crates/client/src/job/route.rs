//! The parts of a write by which a router can choose a database, and the form in which a history stores them.
use http::Request;
use ringfence_protocol::api::{Lookup, WriteRoute};
use sha2::{Digest, Sha256};

/// Leaves room for a guard's ID within the cluster's limit.
const MAX_ROUTE_BYTES: usize = 2000;
const MAX_SHORT_BYTES: usize = 7;
const MAX_VALUE_BYTES: usize = 64;
const MAX_PARAMETER_NAME_BYTES: usize = 32;

const IGNORED_PREFIXES: &str = "accept- content- if- proxy- ringfence- sec- x-b3- x-datadog- x-stainless-";
const IGNORED_HEADERS: &str = "accept b3 baggage cache-control connection date digest expect idempotency-key \
    keep-alive pragma prefer range repr-digest sentry-trace te traceparent tracestate trailer transfer-encoding \
    upgrade user-agent x-amzn-trace-id x-cloud-trace-context x-correlation-id x-http-method-override x-request-id";
const CREDENTIAL_WORDS: &str = "access assert auth bearer cert code cookie cred csrf dsn hash jwt key login mac \
    nonce otp pass pin private pw secret sess sid sig ticket token xsrf";
const ROUTING_WORDS: &str = "account cell cluster customer database db env environment host namespace org \
    organization partition project realm region schema shard site tenant workspace zone";

/// A header, or a query parameter as it was sent, whose name then starts with `?`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) value: String,
}

fn is_plain(text: &str, punctuation: &str) -> bool {
    text.chars().all(|it| it.is_ascii_alphanumeric() || punctuation.contains(it))
}

fn is_routing_name(name: &str) -> bool {
    let name = name.strip_prefix('?').or(name.strip_prefix("x-")).unwrap_or(name);
    let name = name.strip_prefix("forwarded-").unwrap_or(name);
    let mut endings = ROUTING_WORDS.split(' ').filter_map(|word| name.strip_prefix(word));
    endings.any(|ending| matches!(ending, "" | "id" | "-id" | "_id" | "name" | "-name" | "_name"))
}

impl Part {
    pub(super) fn new(name: &str, value: &str) -> Self {
        Self { name: name.to_owned(), value: value.to_owned() }
    }

    fn of_query(pair: &str) -> Self {
        let is_name =
            |name: &str| (1..=MAX_PARAMETER_NAME_BYTES).contains(&name.len()) && is_plain(name, "_.-");
        match pair.split_once('=') {
            Some((name, value)) if is_name(name) && value.starts_with(|it| it != '=') => {
                Self::new(&format!("?{name}"), value)
            }
            // Text without a value may itself be a credential, so it must not become a name.
            Some(_) | None => Self::new("?", pair),
        }
    }

    /// Returns the part as it stands in a query, or `None` for a header.
    pub(super) fn pair(&self) -> Option<String> {
        let name = self.name.strip_prefix('?')?;
        Some(if name.is_empty() { self.value.clone() } else { format!("{name}={}", self.value) })
    }

    fn may_be_stored(&self) -> bool {
        let name = self.name.to_ascii_lowercase();
        let max_bytes = if is_routing_name(&name) { MAX_VALUE_BYTES } else { MAX_SHORT_BYTES };
        self.value.len() <= max_bytes
            && is_plain(&self.value, "_.:-")
            && !CREDENTIAL_WORDS.split(' ').any(|word| name.contains(word))
    }

    pub(super) fn digested(&self, job: &str) -> (String, String) {
        let hash = Sha256::digest(format!("{job}\n{}\n{}", self.name, self.value));
        (self.name.clone(), format!("{:08x}", u32::from_be_bytes(std::array::from_fn(|index| hash[index]))))
    }
}

/// Returns the headers of a request by name, and then its query parameters in their order.
pub(super) fn parts_of<T>(request: &Request<T>) -> Vec<Part> {
    let own_host = request.uri().authority().map(|it| Part::new("host", it.as_str()));
    let is_ignored = |part: &Part| {
        own_host.as_ref() == Some(part)
            || IGNORED_HEADERS.split(' ').any(|name| part.name == name)
            || IGNORED_PREFIXES.split(' ').any(|prefix| part.name.starts_with(prefix))
    };

    let headers = request
        .headers()
        .iter()
        .map(|(name, value)| Part::new(name.as_str(), &String::from_utf8_lossy(value.as_bytes())));
    let mut parts: Vec<_> = headers.filter(|part| !is_ignored(part)).collect();
    parts.sort_by(|one, other| one.name.cmp(&other.name));

    let pairs = request.uri().query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    parts.extend(pairs.map(Part::of_query));
    parts
}

pub(super) fn route_of(job: &str, parts: &[Part]) -> WriteRoute {
    let mut route = WriteRoute::default();
    for part in parts {
        match (part.may_be_stored(), part.pair()) {
            (true, Some(pair)) => route.query.push(pair),
            (true, None) => route.headers.push((part.name.clone(), part.value.clone())),
            (false, _) => route.withheld.push(part.digested(job)),
        }
    }

    if route.bytes() > MAX_ROUTE_BYTES {
        let texts: Vec<_> = parts.iter().flat_map(|part| [part.name.as_str(), &part.value]).collect();
        route = WriteRoute::default();
        route.withheld.push(Part::new("*", &texts.join("\n")).digested(job));
    }
    route
}

pub(super) fn stored_parts(route: &WriteRoute) -> Vec<Part> {
    let headers = route.headers.iter().map(|(name, value)| Part::new(name, value));
    headers.chain(route.query.iter().map(|pair| Part::of_query(pair))).collect()
}

/// Returns a route without the digest of a guard that it has reached, which is not a part of the request.
pub(super) fn without_guard(route: Option<&WriteRoute>) -> WriteRoute {
    let mut route = route.cloned().unwrap_or_default();
    route.withheld.retain(|(name, _)| name != Lookup::GUARD_HEADER);
    route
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

            let route = route_of(case["job"].as_str().unwrap(), &parts_of(&request.body(()).unwrap()));
            assert_eq!(json!(route), case["route"], "{}", case["url"]);
        }
    }
}
