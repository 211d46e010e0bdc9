//! The headers that keep a cache from giving an agent a person's copy, or an earlier one of its own.
use crate::headers::VERSION_HEADER;
use http::{
    HeaderMap, HeaderValue,
    header::{CACHE_CONTROL, EXPIRES, VARY},
};
use ringfence_protocol::READ_POSITION_HEADER;

/// The request headers that make a read an agent's.
const AGENT_HEADERS: &[u8] = b"Ringfence-Read, Want-Ringfence-Read-Position";

/// Completes the headers of the response to any read.
pub(super) fn restrict(headers: &mut HeaderMap) {
    // Some caches read only the last line.
    let mut lines: Vec<_> = headers.get_all(VARY).iter().map(HeaderValue::as_bytes).collect();
    if !lines.contains(&&b"*"[..]) {
        lines.push(AGENT_HEADERS);
        let vary = HeaderValue::from_bytes(&lines.join(&b", "[..])).expect("header values, joined by commas");
        headers.insert(VARY, vary);
    }

    // With a stored copy, the read after a 412 would show the old content again.
    if headers.contains_key(READ_POSITION_HEADER) || headers.contains_key(VERSION_HEADER) {
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store, no-transform"));
        for name in [EXPIRES.as_str(), "x-accel-expires", "surrogate-control", "cdn-cache-control"] {
            headers.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_agents_copy_loses_its_lifetime() {
        let mut headers = HeaderMap::new();
        for (name, value) in
            [("vary", "Cookie"), ("vary", "Accept"), ("cache-control", "max-age=60"), ("expires", "0")]
        {
            headers.append(name, HeaderValue::from_static(value));
        }
        let (mut person, mut agent) = (headers.clone(), headers);
        agent.insert(READ_POSITION_HEADER, HeaderValue::from_static("1"));
        restrict(&mut person);
        restrict(&mut agent);

        let vary = ["Cookie, Accept, Ringfence-Read, Want-Ringfence-Read-Position"];
        assert!(person.get_all(VARY).iter().eq(vary) && agent.get_all(VARY).iter().eq(vary));
        assert_eq!(person[CACHE_CONTROL], "max-age=60");
        assert_eq!(agent[CACHE_CONTROL], "no-store, no-transform");
        assert!(person.contains_key(EXPIRES) && !agent.contains_key(EXPIRES));
    }
}
