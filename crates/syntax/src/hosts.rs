//! The names by which clients reach an upstream.
use std::net::IpAddr;

/// Splits `name[:port]`. An IPv6 address keeps its brackets.
pub fn split(host: &str) -> (&str, Option<&str>) {
    let split = host.rsplit_once(':').filter(|(_, port)| !port.contains(']'));
    split.map_or((host, None), |(name, port)| (name, Some(port)))
}

pub fn ip_address(name: &str) -> Option<IpAddr> {
    name.trim_matches(['[', ']']).parse().ok()
}

pub fn is_loopback(name: &str) -> bool {
    ip_address(name).map_or(name.eq_ignore_ascii_case("localhost"), |address| address.is_loopback())
}

/// Whether a host matches an entry of `hosts`. An entry without a port matches any.
pub fn matches(entry: &str, host: &str) -> bool {
    let ((own_name, own_port), (name, port)) = (split(entry), split(host));
    own_name.eq_ignore_ascii_case(name.trim_end_matches('.'))
        && own_port.is_none_or(|own| port.map_or(matches!(own, "80" | "443"), |port| port == own))
}

/// Splits a host of the form `BUCKET.ENTRY` into the bucket and the rest.
pub fn split_bucket<'a>(entry: &str, host: &'a str) -> Option<(&'a str, &'a str)> {
    let is_name = |bucket: &str| {
        bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
            && bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let mut splits = host.match_indices('.').map(|(dot, _)| (&host[..dot], &host[dot + 1..]));
    splits
        .find(|(bucket, rest)| is_name(bucket) && matches(entry, rest) && ip_address(split(rest).0).is_none())
}

pub fn check_upstream_name(name: &str) -> Result<(), String> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && !["healthz", "readyz", "metrics"].contains(&name);
    let advice = "use a name of letters, digits, `-`, `_` and `.`, other than healthz, readyz and metrics";
    if is_valid { Ok(()) } else { Err(advice.to_owned()) }
}
