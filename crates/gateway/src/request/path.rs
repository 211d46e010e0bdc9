//! Route matching. The path is sent as it arrived, so one that servers read in different ways is rejected.
use crate::config::{Parameter, ParameterType, Route};
use crate::syntax::{
    encoding::{RESERVED, encode},
    template::parameter_name,
};
use http::Method;
use percent_encoding::{percent_decode_str, percent_encode};
use ringfence_protocol::{ErrorCode, Problem};
use std::collections::BTreeMap;

/// Decodes the escapes of unreserved characters and uppercases the others, which RFC 3986 defines as equivalent.
pub(super) fn normalize_escapes(text: &str) -> String {
    let escapes = text.split('%').skip(1).map(|piece| {
        let digits = piece.get(..2).filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        let byte = u8::from_str_radix(digits, 16).ok()?;
        Some(format!("{}{}", percent_encode(&[byte], RESERVED), &piece[2..]))
    });
    // Servers disagree about a stray `%`, so such text is equal only to itself.
    escapes.collect::<Option<String>>().map_or_else(
        || text.to_owned(),
        |rest| format!("{}{rest}", text.split('%').next().unwrap_or_default()),
    )
}

pub(super) struct Matched<'a> {
    pub(super) route: &'a Route,
    /// Normalized values.
    pub(super) params: BTreeMap<String, String>,
    /// The path to send.
    pub(super) path: String,
    /// The path with normalized values, in which an escaped reserved character differs from a literal one.
    pub(super) spelled: String,
    /// The path with normalized values, for the fingerprint.
    pub(super) canonical: String,
}

fn decode(segment: &str) -> Result<String, Problem> {
    let is_unsafe = |text: &str| {
        text.contains(|character: char| character.is_control() || character == '\\')
            || text.split(['/', ';']).any(|part| matches!(part.trim(), "." | ".."))
            || percent_decode_str(text).count() != text.len()
    };
    let text = percent_decode_str(segment).decode_utf8().ok().filter(|text| !is_unsafe(text));
    text.map(String::from).ok_or_else(|| {
        Problem::invalid_field(
            "path",
            "the path must be UTF-8 without dot segments, backslashes, control characters or double encoding",
        )
    })
}

fn fits(route: &Route, segments: &[String]) -> bool {
    let parts = route.path.split('/');
    let count = parts.clone().count();
    (count == segments.len() || (route.path.contains("{*") && count < segments.len()))
        && parts.zip(segments).all(|(part, segment)| {
            if parameter_name(part).is_some() { !segment.is_empty() } else { part == segment }
        })
}

/// Chooses among the routes that fit. A literal segment wins over a parameter, and a parameter over a wildcard.
/// Among equal paths, a route with `when` wins, and then the first.
pub(super) fn best_route<'a>(
    routes: &'a [Route],
    method: &Method,
    fits: impl Fn(&Route) -> bool,
) -> Option<&'a Route> {
    let serves_head = |route: &Route| route.method == "GET" && method == Method::HEAD && route.is_read();
    let candidates =
        routes.iter().filter(|route| (route.method == method.as_str() || serves_head(route)) && fits(route));
    let rank = |part: &str| {
        (part.starts_with('{'), part.starts_with("{*"), part.starts_with('{') && part.ends_with('}'))
    };
    candidates.min_by_key(|route| {
        // A wildcard at the end loses to one that literal segments follow.
        let open_end = route.path.rsplit('/').take(1).filter(|last| last.starts_with("{*"));
        let ranks: Vec<_> = route.path.split('/').chain(open_end).map(rank).collect();
        (ranks, route.when.is_empty())
    })
}

pub(super) fn find<'a>(routes: &'a [Route], method: &Method, path: &str) -> Result<Matched<'a>, Problem> {
    let raw: Vec<_> = path.split('/').collect();
    let segments: Vec<_> = raw.iter().copied().map(decode).collect::<Result<_, _>>()?;
    let route = best_route(routes, method, |route| fits(route, &segments)).ok_or_else(no_route)?;
    let (mut params, mut sent, mut canonical) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut spelled = Vec::new();
    for (index, part) in route.path.split('/').enumerate() {
        let range = index..if part.starts_with("{*") { raw.len() } else { index + 1 };
        let (mut written, taken) = (raw[range.clone()].join("/"), &segments[range]);
        let Some(name) = parameter_name(part) else {
            spelled.push(normalize_escapes(&written));
            sent.push(written);
            canonical.push(part.to_owned());
            continue;
        };
        // Servlet containers ignore the rest of the segment, and would write to another object than the leased one.
        if written.contains(';') {
            return Err(Problem::invalid_field(
                name,
                format!("`{name}` contains a literal `;`; write it as %3B"),
            ));
        }
        let (kind, text) = (route.params.get(name), taken.join("/"));
        let allows_slash = matches!(kind, Some(Parameter::Typed(ParameterType::Path)));
        if text.split('/').any(str::is_empty)
            || (!allows_slash && taken.iter().any(|segment| segment.contains('/')))
        {
            return Err(Problem::invalid_field(
                name,
                format!("`{name}` cannot contain an encoded slash or an empty segment"),
            ));
        }
        let value = normalize(name, kind, &text)?;
        // An upstream might read `010` as octal.
        if matches!(kind, Some(Parameter::Typed(ParameterType::Integer))) {
            written.clone_from(&value);
        }
        let ignores_case = matches!(kind, Some(Parameter::Typed(ParameterType::Lowercase)));
        let normalized = normalize_escapes(&written);
        spelled.push(if ignores_case { normalized.to_ascii_lowercase() } else { normalized });
        sent.push(written);
        canonical.push(if allows_slash {
            encode(&value)
        } else {
            value.split('/').map(encode).collect::<Vec<_>>().join("/")
        });
        params.insert(name.to_owned(), value);
    }
    Ok(Matched {
        route,
        params,
        path: sent.join("/"),
        spelled: spelled.join("/"),
        canonical: canonical.join("/"),
    })
}

pub(crate) fn no_route() -> Problem {
    Problem::new(
        ErrorCode::NotFound,
        "no gateway route matches this method and path; GET /_ringfence/routes lists them",
    )
}

pub(super) fn normalize(name: &str, kind: Option<&Parameter>, text: &str) -> Result<String, Problem> {
    let invalid = |expected: &str| Problem::invalid_field(name, format!("`{name}` must be {expected}"));
    match kind {
        None | Some(Parameter::Typed(ParameterType::String | ParameterType::Path)) => Ok(text.to_owned()),
        Some(Parameter::Typed(ParameterType::Lowercase)) if text.is_ascii() => Ok(text.to_ascii_lowercase()),
        // Upstreams disagree on how to fold other letters.
        Some(Parameter::Typed(ParameterType::Lowercase)) => Err(invalid("ASCII")),
        Some(Parameter::Typed(ParameterType::Integer)) => text
            .parse::<u64>()
            .map(|number| number.to_string())
            .map_err(|_| invalid("a non-negative integer")),
        Some(Parameter::OneOf(values)) => values
            .iter()
            .find(|value| *value == text)
            .cloned()
            .ok_or_else(|| invalid(&format!("one of: {}", values.join(", ")))),
    }
}
