//! Queries and form bodies. A query is checked, and then sent as it arrived.
use super::{names, path::normalize_escapes};
use crate::{
    config::Route,
    syntax::{encoding::encode, query::name_of},
};
use ringfence_protocol::Problem;

/// Checks a query, and returns it as the fingerprint has it: with its `?`, sorted by name and encoded again.
pub(super) fn check(route: &Route, text: &str) -> Result<String, Problem> {
    let check_name = |name: &str, advice: &str| {
        if route.query.iter().any(|allowed| allowed == "*" || allowed == name) {
            return Ok(());
        }
        let detail = format!(
            "this route does not allow the query parameter `{name}`; {advice}, or add it to the route's `query`"
        );
        Err(Problem::invalid_field(name, detail))
    };
    let mut pairs: Vec<_> = form_urlencoded::parse(text.as_bytes()).collect();
    pairs.sort_by(|left, right| left.0.cmp(&right.0));
    let mut query = String::new();
    for (name, value) in pairs {
        check_name(&name, "remove it")?;
        if name.contains(char::REPLACEMENT_CHARACTER) || value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(Problem::invalid_field(&*name, "the query must be UTF-8"));
        }
        query += &format!("{}{}={}", if query.is_empty() { '?' } else { '&' }, encode(&name), encode(&value));
    }
    // Some servers also split at semicolons.
    for pair in text.split('&').flat_map(|pair| pair.split(';').skip(1)).filter(|pair| pair.contains('=')) {
        check_name(&name_of(pair), "write the `;` before it as %3B")?;
    }
    Ok(query)
}

/// Checks the names of a query in transparent mode, which allows any unless the route lists them.
pub(super) fn check_names(route: &Route, text: &str) -> Result<(), Problem> {
    let allows_any = route.query.is_empty() || route.query.iter().any(|allowed| allowed == "*");
    let pairs = text.split('&').flat_map(|pair| pair.split(';').enumerate());
    // Some servers also split at semicolons, and some frameworks take `_method` for the method.
    let names =
        pairs.filter(|(index, pair)| *index == 0 || pair.contains('=')).map(|(_, pair)| name_of(pair));
    let mut rejected = names.filter(|name| !name.is_empty() && !route.query.contains(name));
    rejected.find(|name| !allows_any || name == "_method").map_or(Ok(()), |name| {
        let detail =
            format!("this route does not allow the query parameter `{name}`; add it to the route's `query`");
        Err(Problem::invalid_field(name, detail))
    })
}

/// Returns a form of a query or form body that ignores needless escapes and, if it cannot matter, the order of names.
pub(super) fn normalize(text: &str) -> String {
    let mut pairs: Vec<_> = text.split('&').map(|pair| (name_of(pair), normalize_escapes(pair))).collect();
    // Rails and PHP build nested values in the order of the names, and PHP reads `.` and space as `_`.
    let is_ordered = text.contains(';')
        || pairs.iter().any(|(name, _)| name.contains('['))
        || names::collide(pairs.iter().map(|(name, _)| name.as_str()), |name| {
            names::fold(name.trim_start()).replace(['.', ' '], "_")
        });
    if !is_ordered {
        pairs.sort_by(|left, right| left.0.cmp(&right.0));
    }
    pairs.into_iter().map(|(_, pair)| pair).collect::<Vec<_>>().join("&")
}
