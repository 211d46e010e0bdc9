//! Route matching and resource IDs in transparent mode, in which any name that the upstream accepts is allowed.
use crate::{
    config::{Parameter, ParameterType, Route},
    preset::Facts,
    request::path::{best_route, no_route, normalize, normalize_escapes},
    syntax::{query::name_of, template::split_parameter},
};
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use ringfence_protocol::{ErrorCode, Problem, ResourceId};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const MAX_SEGMENTS: usize = 16;
const MAX_BYTES: usize = 512;
/// The length of `/~~` and the hash that replaces the end of a long ID.
const HASHED_END_BYTES: usize = 35;

pub(in crate::request) struct Matched<'a> {
    pub(in crate::request) route: &'a Route,
    /// Normalized values.
    pub(in crate::request) params: BTreeMap<String, String>,
    /// The path with normalized escapes and values, for the fingerprint.
    pub(in crate::request) spelled: String,
}

/// Decodes a segment once. Bytes that are not UTF-8 stay escaped.
fn decode(segment: &str) -> Result<String, Problem> {
    let bytes: Vec<u8> = percent_decode_str(segment).collect();
    let pieces = bytes
        .utf8_chunks()
        .map(|it| format!("{}{}", it.valid(), percent_encode(it.invalid(), NON_ALPHANUMERIC)));
    let text: String = pieces.collect();
    // Some servers resolve these and others do not, so the gateway cannot know which object is meant.
    let is_dots = |part: &str| matches!(part.split(';').next().unwrap_or_default().trim(), "." | "..");
    if text.split(['/', '\\']).any(is_dots) {
        return Err(Problem::invalid_field(
            "path",
            "the path has a `.` or `..` segment; resolve it in the client",
        ));
    }
    Ok(text)
}

/// Returns the number of literal segments that follow the route's wildcard.
fn tail_length(route: &Route) -> usize {
    route.path.split('/').skip_while(|part| !part.starts_with("{*")).skip(1).count()
}

fn fits(route: &Route, segments: &[String]) -> bool {
    let (mut segments, tail) = (segments.iter(), tail_length(route));
    for part in route.path.split('/') {
        if part.starts_with("{*") {
            let mut ends = route.path.rsplit('/').take(tail).zip(segments.clone().rev());
            return tail == 0 || (segments.len() > tail && ends.all(|(part, segment)| part == segment));
        }
        let is_match = match (split_parameter(part), segments.next()) {
            (Some((_, suffix)), Some(segment)) => segment.len() > suffix.len() && segment.ends_with(suffix),
            (None, Some(segment)) => part == segment,
            (_, None) => false,
        };
        if !is_match {
            return false;
        }
    }
    segments.next().is_none()
}

/// Whether a request meets a route's `when`. Before its body has arrived, any fact may hold.
pub(in crate::request) fn applies(route: &Route, query: &str, facts: Option<&Facts>) -> bool {
    let holds = |condition: &String| match condition.strip_prefix("query:") {
        // AWS SDKs add `x-id` only to name their operation.
        Some("*") => query.split('&').any(|pair| !pair.is_empty() && name_of(pair) != "x-id"),
        Some(name) => query.split('&').any(|pair| name_of(pair) == name),
        None => facts.is_none_or(|facts| !facts.named(condition).is_empty()),
    };
    route.when.is_empty() || route.when.iter().any(holds)
}

/// Finds the route of a path. A route also serves its path with a trailing slash added or removed.
pub(in crate::request) fn find<'a>(
    routes: &'a [Route],
    method: &Method,
    path: &str,
    applies: impl Fn(&Route) -> bool,
) -> Result<Matched<'a>, Problem> {
    let raw: Vec<_> = path.split('/').collect();
    let segments: Vec<_> = raw.iter().copied().map(decode).collect::<Result<_, _>>()?;
    let mut toggled = segments.clone();
    if toggled.pop_if(|last| last.is_empty()).is_none() {
        toggled.push(String::new());
    }
    let exact = best_route(routes, method, |route| fits(route, &segments) && applies(route));
    let route = exact.filter(|route| !route.path.contains("{*"));
    let fits_either =
        |route: &Route| fits(route, &segments) || (tail_length(route) == 0 && fits(route, &toggled));
    let route = route.or_else(|| best_route(routes, method, |route| fits_either(route) && applies(route)));
    let route = route.ok_or_else(no_route)?;
    let (mut params, mut spelled) =
        (BTreeMap::new(), Vec::from_iter(raw.iter().copied().map(normalize_escapes)));
    for (index, part) in route.path.split('/').enumerate() {
        let Some((name, suffix)) = split_parameter(part) else { continue };
        let (kind, is_wildcard) = (route.params.get(name), part.starts_with("{*"));
        let range =
            index.min(raw.len())..if is_wildcard { raw.len() - tail_length(route) } else { index + 1 };
        let text = segments[range.clone()].join("/");
        let text = text.strip_suffix(suffix).unwrap_or(&text);
        // A server that decodes the path before it routes would reach another route than this one.
        if text.contains(['/', '\\'])
            && !is_wildcard
            && !matches!(kind, Some(Parameter::Typed(ParameterType::Path)))
        {
            let detail = format!(
                "`{name}` contains an encoded slash; to allow that, set `params.{name} = \"path\"` on the route"
            );
            return Err(Problem::invalid_field(name, detail));
        }
        let value = match kind {
            Some(Parameter::Typed(ParameterType::Lowercase)) => {
                spelled[range].iter_mut().for_each(|segment| segment.make_ascii_lowercase());
                text.to_uppercase().to_lowercase()
            }
            _ => normalize(name, kind, text)?,
        };
        params.insert(name.to_owned(), value);
    }
    Ok(Matched { route, params, spelled: spelled.join("/") })
}

/// Converts any name to a resource ID. Empty segments are left out, because most servers ignore them.
///
/// The end of a name that is too long or too deep is replaced by its hash, so the ID stays below its first parents.
pub(crate) fn resource_id(name: &str) -> Result<ResourceId, Problem> {
    let invalid = |detail: String| Problem::new(ErrorCode::InvalidResource, detail);
    let mut segments = Vec::new();
    for segment in name.split('/').filter(|segment| !segment.is_empty()) {
        if matches!(segment, "." | "..") {
            return Err(invalid(format!("`{name}` has a dot segment; resolve it in the client")));
        }
        segments
            .push(ResourceId::from_name(segment).map_err(|error| invalid(error.to_string()))?.to_string());
    }
    let mut id = segments.join("/");
    if segments.len() > MAX_SEGMENTS || id.len() > MAX_BYTES {
        let hash = hex::encode(&Sha256::digest(&id)[..16]);
        let ends = id.match_indices('/').map(|(end, _)| end).take(MAX_SEGMENTS - 1);
        let end = ends.filter(|end| *end <= MAX_BYTES - HASHED_END_BYTES).last().unwrap_or_default();
        id = format!("{}/~~{hash}", &id[..end]);
    }
    id.parse().map_err(|error| invalid(format!("{error}")))
}
