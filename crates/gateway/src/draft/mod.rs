//! A first configuration from an OpenAPI 2 or 3 document.
//!
//! What the document states becomes a setting. Anything else follows a comment that starts with [`GUESS`], and
//! `gateway check` warns until the operator has removed those comments.
mod auth;
mod effect;
pub(crate) mod guarded;
pub(crate) mod mcp;
mod parameters;
#[cfg(test)]
mod tests;

use crate::{
    config::GUESS,
    syntax::template::{expand, split_parameter},
};
use parameters::Parameters;
use ringfence_protocol::ResourceId;
use serde_json::Value;
use std::collections::BTreeSet;

/// The start of the comment for a route of a guarded service that the draft cannot derive.
pub const LEFT_OUT: &str = "# Left out: ";
const METHODS: [&str; 7] = ["get", "head", "options", "post", "put", "patch", "delete"];
const HEADER: &str = "# Draft. Delete the routes that agents must not use, and give routes that reach the same object the same resource.
# Review each comment that marks a guess, correct the line below it if necessary, and then delete the comment.
listen = \"127.0.0.1:7300\"
";

/// The upstream to draft, and the part of the document to include.
#[derive(Debug, Default)]
pub struct DraftOptions<'a> {
    /// The name of the upstream.
    pub name: &'a str,
    /// The base URL. Default: the document's first server.
    pub url: Option<&'a str>,
    /// Paths to include, with everything below them. A `*` segment matches any, and a final `*` any ending.
    pub paths: &'a [String],
    /// Tags whose operations to include.
    pub tags: &'a [String],
}

/// One method of one path.
struct Endpoint<'a> {
    document: &'a Value,
    method: &'static str,
    path: &'a str,
    item: &'a Value,
    operation: &'a Value,
}

fn quoted(text: &str) -> String {
    Value::from(text.replace(char::is_control, " ")).to_string()
}

fn guess(reason: &str, setting: &str) -> String {
    format!("{GUESS} {}\n{setting}\n", reason.replace(char::is_control, " "))
}

fn server(document: &Value) -> Option<String> {
    let first = &document["servers"][0];
    let current = first["url"].as_str().and_then(|url| {
        expand(url, |name| first["variables"][name]["default"].as_str().map(str::to_owned).ok_or(())).ok()
    });
    let swagger = || {
        let has_https = document["schemes"].as_array().is_none_or(|all| all.contains(&"https".into()));
        let (scheme, base) = (if has_https { "https" } else { "http" }, document["basePath"].as_str());
        Some(format!("{scheme}://{}{}", document["host"].as_str()?, base.unwrap_or_default()))
    };
    current.or_else(swagger).filter(|url| url.starts_with("http"))
}

fn is_below(path: &str, pattern: &str) -> bool {
    let mut segments = path.trim_matches('/').split('/');
    pattern.trim_matches('/').split('/').all(|part| {
        let segment = if part == "**" { Some("") } else { segments.next() };
        segment.is_some_and(|it| {
            it == part || (part.ends_with('*') && it.starts_with(part.trim_end_matches('*')))
        })
    })
}

impl Endpoint<'_> {
    fn has_tag(&self, tag: &str) -> bool {
        let tags = self.operation["tags"].as_array().into_iter().flatten();
        tags.filter_map(Value::as_str).any(|own| own.eq_ignore_ascii_case(tag))
    }

    /// Returns the path without the names of its parameters, or `None` if a route cannot express it.
    fn shape(&self) -> Option<String> {
        let parts = self.path.split('/').map(|part| match split_parameter(part) {
            Some((name, suffix)) => (!format!("{name}{suffix}").contains(['{', '}', '?', '*', '#', ' '])
                && !name.contains(':'))
            .then(|| format!("{{}}{suffix}")),
            None => (!part.contains(['{', '}', '?', '*', '#', '%'])).then(|| part.to_owned()),
        });
        let names: Vec<_> = self.path.split('/').filter_map(split_parameter).map(|(name, _)| name).collect();
        (BTreeSet::from_iter(&names).len() == names.len()).then_some(())?;
        Some(parts.collect::<Option<Vec<_>>>()?.join("/"))
    }

    /// Returns `/git/refs/{ref}` for a GET of `/git/ref/{ref}`.
    fn plural_path(&self) -> Option<String> {
        let (parent, last) =
            self.path.rsplit_once('/').filter(|(parent, _)| !parent.ends_with(['}', 's']))?;
        (self.method == "get" && last.starts_with('{')).then(|| format!("{parent}s/{last}"))
    }

    fn route(&self, name: &str, parameters: &Parameters, shapes: &BTreeSet<String>) -> Option<String> {
        let mut effect = effect::infer(self, shapes);
        let plural = self
            .plural_path()
            .filter(|path| shapes.contains(&Endpoint { path, ..*self }.shape().unwrap_or_default()));
        if let Some(path) = &plural {
            (effect.object, effect.object_guess) =
                (path, Some("this reads the object that the plural path writes."));
        }
        let segment = |part: &str| match split_parameter(part) {
            Some((name, _)) => format!("{{{name}}}"),
            None => part
                .trim_end_matches(".json")
                .replace(|it: char| !it.is_ascii_alphanumeric() && !"-_.:@+".contains(it), "-"),
        };
        let object: Vec<_> =
            effect.object.split('/').map(segment).filter(|part| !part.trim_matches('.').is_empty()).collect();
        let resource =
            format!("{name}/{}", if object.is_empty() { "root".to_owned() } else { object.join("/") });
        expand(&resource, |_| Ok::<_, ()>("x".into())).ok()?.parse::<ResourceId>().ok()?;
        let (path, settings) = parameters.of(self);
        let resource = format!("resource = {}", quoted(&resource));
        let resource =
            effect.object_guess.map_or_else(|| format!("{resource}\n"), |reason| guess(reason, &resource));
        let summary =
            self.operation["summary"].as_str().map(|text| format!("description = {}\n", quoted(text)));
        Some(format!(
            "method = \"{}\"\n{path}{resource}action = \"{}\"\n{}{}{settings}",
            self.method.to_uppercase(),
            effect.action,
            summary.unwrap_or_default(),
            effect.settings
        ))
    }
}

/// Returns the headers in which the vendor's own libraries usually send an API version. Documents rarely list them.
fn vendor_headers(url: &str) -> Option<String> {
    let url = url.parse::<http::Uri>().ok()?;
    let vendor = url
        .host()?
        .rsplit('.')
        .nth(1)
        .filter(|name| name.len() > 3 && name.bytes().all(|it| it.is_ascii_lowercase()))?;
    Some(guess(
        "clients may choose the vendor's own headers.",
        &format!("headers = [\"{vendor}-*\", \"x-{vendor}-*\"]"),
    ))
}

fn endpoints(document: &Value) -> Vec<Endpoint<'_>> {
    let paths = document["paths"].as_object().into_iter().flatten().filter(|(path, _)| path.starts_with('/'));
    let all = paths.flat_map(|(path, item)| {
        METHODS.map(|method| Endpoint { document, method, path, item, operation: &item[method] })
    });
    all.filter(|endpoint| endpoint.operation.is_object()).collect()
}

/// Drafts `gateway.toml` with one transparent upstream. The caller has replaced the document's references.
///
/// # Errors
/// If the document has no operations, a path or tag selects none, or neither it nor the options name a server.
pub fn draft(document: &Value, options: &DraftOptions<'_>) -> Result<String, String> {
    let DraftOptions { name, url, paths, tags } = *options;
    let all = endpoints(document);
    if all.is_empty() {
        return Err("the document has no `paths`; pass an OpenAPI document".into());
    }
    if let Some(path) = paths.iter().find(|path| !all.iter().any(|it| is_below(it.path, path))) {
        return Err(format!(
            "no path is at or below {}; write it as in the document's `paths`",
            quoted(path)
        ));
    }
    if let Some(tag) = tags.iter().find(|tag| !all.iter().any(|it| it.has_tag(tag))) {
        return Err(format!("no operation has the tag {}; check its spelling", quoted(tag)));
    }
    let url = url.map(str::to_owned).or_else(|| server(document));
    let url = url.ok_or("the document names no server; pass --upstream-url with the API's base URL")?;
    let table = format!("upstreams.{}", quoted(name));
    let (auth, credential_header) = auth::infer(document, &all, name);
    let settle = guess("the upstream stops working on a request within this time.", "settle_ms = 30000");
    let mut text =
        format!("{HEADER}\n[{table}]\nmode = \"transparent\"\nurl = {}\n{auth}{settle}", quoted(&url));
    text.extend(vendor_headers(&url));
    let is_guarded = guarded::is_guarded(&all);
    text += if is_guarded {
        guarded::SETTINGS
    } else {
        "# If the API deduplicates writes by a key, `idempotency` lets the gateway resend them.\n"
    };
    let (parameters, shapes) =
        (Parameters::new(&all, credential_header), all.iter().filter_map(Endpoint::shape).collect());
    let mut seen = BTreeSet::new();
    for endpoint in all.iter().filter(|endpoint| {
        (paths.is_empty() && tags.is_empty())
            || paths.iter().any(|path| is_below(endpoint.path, path))
            || tags.iter().any(|tag| endpoint.has_tag(tag))
    }) {
        if is_guarded && let Some(settings) = guarded::settings(endpoint, &all) {
            // Django REST framework repeats each path with `.{format}`, which needs two parameters in one segment.
            let settings = endpoint.shape().map_or(Err("a route cannot express its path"), |_| settings);
            let (method, (path, types)) = (endpoint.method.to_uppercase(), parameters.of(endpoint));
            text += &match settings {
                Ok(settings) => {
                    format!("\n[[{table}.routes]]\nmethod = \"{method}\"\n{path}{settings}{types}")
                }
                Err(reason) => format!("\n{LEFT_OUT}{method} {}, because {reason}.\n", quoted(endpoint.path)),
            };
            continue;
        }

        let is_new = endpoint.shape().is_some_and(|shape| seen.insert((endpoint.method, shape)));
        text += &match is_new.then(|| endpoint.route(name, &parameters, &shapes)).flatten() {
            Some(route) => format!("\n[[{table}.routes]]\n{route}"),
            None => format!("\n# Write this route by hand: {} {}\n", endpoint.method, quoted(endpoint.path)),
        };
    }
    if paths.is_empty()
        && let Some(route) = guarded::other_reads(document, name)
    {
        text += &format!("\n[[{table}.routes]]\n{route}");
    }
    Ok(text)
}
