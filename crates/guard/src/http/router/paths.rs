//! Derives the resource and the action of a write from its path, by the rules of the Python SDK's `guard_router`.
use http::Method;

/// The path of a direct read, and the resource that it shows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row<'r> {
    pub(super) path: &'r str,
    pub(super) resource: &'r str,
}

/// Returns the resource and the action of a write.
pub(super) fn names_of(method: &Method, path: &str, rows: &[Row<'_>], prefix: &str) -> (String, String) {
    let own = segments(path);
    let above = rows.iter().filter(|row| starts_with(&own, &segments(row.path)));
    let Some(row) = above.max_by_key(|row| segments(row.path).len()) else {
        return (own_resource(method, &own, prefix), action(method, &[]));
    };
    let start = segments(row.path);
    (rename(row.resource, &start, &own), action(method, &own[start.len()..]))
}

/// Returns the path of a nested route, as axum reports it in `MatchedPath`.
pub(super) fn nested(prefix: &str, path: &str) -> String {
    if prefix.ends_with('/') {
        format!("{prefix}{}", path.trim_start_matches('/'))
    } else if path == "/" {
        prefix.to_owned()
    } else {
        format!("{prefix}{path}")
    }
}

pub(super) fn segments(path: &str) -> Vec<&str> {
    path.split('/').filter(|segment| !segment.is_empty()).collect()
}

/// Returns the name of a segment's parameter.
fn parameter(segment: &str) -> Option<&str> {
    Some(segment.split_once('{')?.1.split_once('}')?.0.trim_start_matches('*'))
}

/// Replaces a segment's parameter, with its braces.
fn with_parameter(segment: &str, replacement: &str) -> String {
    match segment.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?.1))) {
        Some((before, after)) => format!("{before}{replacement}{after}"),
        None => segment.to_owned(),
    }
}

/// Two routes of one URL can give its parameters different names.
fn starts_with(path: &[&str], start: &[&str]) -> bool {
    let is_alike = |(own, other): (&&str, &&str)| with_parameter(own, "{}") == with_parameter(other, "{}");
    path.len() >= start.len() && path.iter().zip(start).all(is_alike)
}

/// Converts a template over the parameters of `source` to one over those of `target`, which starts in the same way.
fn rename(template: &str, source: &[&str], target: &[&str]) -> String {
    let mut parts = template.split('{');
    let mut renamed = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, literal) = part.split_once('}').unwrap_or((part, ""));
        let index = source.iter().position(|segment| parameter(segment) == Some(name));
        // `ProtectLayer` rejects a name that is not a parameter.
        let name = index.and_then(|index| parameter(target[index])).unwrap_or(name);
        renamed.extend(["{", name, "}", literal]);
    }
    renamed
}

/// `@` keeps these apart from the names of tables.
fn own_resource(method: &Method, path: &[&str], prefix: &str) -> String {
    let start = format!("{prefix}/@{}", method.as_str().to_ascii_lowercase());
    path.iter().fold(start, |resource, segment| format!("{resource}/{}", segment.replace("{*", "{")))
}

/// A rule names only the action, so the routes of one row get different ones. `rest` follows the row's path.
fn action(method: &Method, rest: &[&str]) -> String {
    if rest.is_empty() && matches!(*method, Method::PUT | Method::PATCH) {
        return "edit".to_owned();
    }
    let is_invalid = |character: char| !character.is_ascii_alphanumeric() && !"_:-".contains(character);
    let words = rest.iter().map(|segment| with_parameter(segment, "_").replace(is_invalid, "_"));
    words.chain([method.as_str().to_ascii_lowercase()]).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: [Row<'static>; 3] = [
        Row { path: "/products/{id}", resource: "shop/products/{id}" },
        Row { path: "/products/{id}/parts/{part}/", resource: "shop/parts/{part}/{id}" },
        Row { path: "/users/@{name}", resource: "shop/users/{name}" },
    ];

    #[test]
    fn a_write_is_named_after_the_nearest_direct_read_above_it() {
        for (route, resource, action) in [
            ("PUT /products/{id}", "shop/products/{id}", "edit"),
            ("PATCH /products/{key}/", "shop/products/{key}", "edit"),
            ("DELETE /products/{id}", "shop/products/{id}", "delete"),
            ("POST /products/{id}", "shop/products/{id}", "post"),
            ("POST /products/{id}/publish", "shop/products/{id}", "publish.post"),
            ("PUT /products/{id}/logo.png", "shop/products/{id}", "logo_png.put"),
            ("DELETE /products/{id}/sizes/{size}", "shop/products/{id}", "sizes._.delete"),
            ("PUT /products/{part}/parts/{id}", "shop/parts/{id}/{part}", "edit"),
            ("PUT /users/@{user}", "shop/users/{user}", "edit"),
            ("PUT /users/{id}", "shop/@put/users/{id}", "edit"),
            ("POST /products", "shop/@post/products", "post"),
            ("POST /products/import", "shop/@post/products/import", "post"),
            ("PATCH /brands/{slug}", "shop/@patch/brands/{slug}", "edit"),
            ("DELETE /files/{*path}", "shop/@delete/files/{path}", "delete"),
            ("POST /", "shop/@post", "post"),
        ] {
            let (method, path) = route.split_once(' ').unwrap();
            let names = names_of(&method.parse().unwrap(), path, &ROWS, "shop");
            assert_eq!(names, (resource.to_owned(), action.to_owned()), "{route}");
        }
    }
}
