//! The routes of a service that embeds the guard, from what the guard publishes about them.
use super::{Endpoint, guess, quoted};
use crate::syntax::template::{expand, split_parameter};
use ringfence_protocol::ResourceId;
use serde_json::{Value, json};

const DECLARATION: &str = "x-ringfence";
pub(super) const SETTINGS: &str = "guarded = true\nrecord_earlier_states = true\n";

/// Converts a guard's discovery document to the OpenAPI document that [`draft`](super::draft) takes.
///
/// # Errors
/// If the document has no route with an action.
pub fn from_discovery(discovery: &Value, token_file: Option<&str>) -> Result<Value, String> {
    let mut document = json!({"paths": {}, "x-discovery": true, "x-token-file": token_file});
    for route in ["routes", "reads"].iter().filter_map(|list| discovery[list].as_array()).flatten() {
        let path = route["path"].as_str().ok_or("a route in the discovery document has no `path`")?;
        let method = route["method"].as_str().unwrap_or("GET").to_ascii_lowercase();
        document["paths"][path][method][DECLARATION] = route.clone();
    }
    if !is_guarded(&super::endpoints(&document)) {
        return Err("the guard publishes no route with an action; declare its routes".into());
    }
    Ok(document)
}

/// Whether the document has a guard's declarations, from which routes can be derived.
pub(super) fn is_guarded(endpoints: &[Endpoint<'_>]) -> bool {
    endpoints.iter().any(|endpoint| endpoint.operation[DECLARATION]["action"].is_string())
}

/// Returns the route for the reads that a discovery document does not list.
pub(super) fn other_reads(document: &Value, name: &str) -> Option<String> {
    let path = guess(
        "agents may read every other path, such as a list, and no GET has an effect.",
        "path = \"/{*path}\"",
    );
    let resource = quoted(&format!("{name}/other"));
    (document["x-discovery"] == true)
        .then(|| format!("method = \"GET\"\n{path}resource = {resource}\nstale_check = false\n"))
}

fn parameter_names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter_map(split_parameter).map(|(name, _)| name)
}

/// Rewrites a guard's template for the gateway, in which a member of the body is a JSON pointer.
fn resource_of(template: &str, path: &str) -> Option<String> {
    expand(template, |_| Ok::<_, ()>("x".into()))
        .ok()?
        .parse::<ResourceId>()
        .ok()
        .filter(|it| it.scope().segments() > 1)?;
    rewritten(template, path)
}

fn rewritten(template: &str, path: &str) -> Option<String> {
    let rewrite = |name: &str| match name.strip_prefix("command[").and_then(|rest| rest.strip_suffix(']')) {
        Some(members) => Ok(format!("{{/{}}}", members.replace("][", "/"))),
        None if parameter_names(path).any(|own| own == name) => Ok(format!("{{{name}}}")),
        None => Err(()),
    };
    expand(template, rewrite).ok()
}

/// Returns a route's resource and settings, or the reason that it has none. Returns `None` for a read without a version.
pub(super) fn settings(
    endpoint: &Endpoint<'_>,
    all: &[Endpoint<'_>],
) -> Option<Result<String, &'static str>> {
    let declared = &endpoint.operation[DECLARATION];
    if !matches!(endpoint.method, "get" | "head" | "options") {
        return Some(write_settings(declared, endpoint.path));
    }

    let of_write = || all.iter().map(|it| &it.operation[DECLARATION]).find(|it| it["read"] == endpoint.path);
    let template = declared["resource"].as_str().or_else(|| of_write()?["resource"].as_str())?;
    Some(Ok(format!("resource = {}\n", quoted(&resource_of(template, endpoint.path)?))))
}

fn write_settings(declared: &Value, path: &str) -> Result<String, &'static str> {
    if declared["operation"].is_string() {
        return Err(
            "it is an endpoint, whose operations a route cannot tell apart; let agents call it directly",
        );
    }
    let action = declared["action"].as_str().ok_or("the guard does not declare its action")?;
    let template = declared["resource"].as_str();
    if template.is_some_and(|template| !template.contains(['/', '{'])) {
        return Err(
            "its resource has only one segment; give the service's resources a prefix, as in `shop/products`",
        );
    }
    let resource = template.and_then(|template| resource_of(template, path));
    let resource = resource.ok_or("its resource does not follow from the request")?;

    let kind = if declared["creates"] == true {
        "creates = true\n"
    } else if declared["versioned"] == false {
        "stale_check = false\n"
    } else {
        let read = declared["read"].as_str().ok_or("no GET route returns the version that it needs")?;
        if !parameter_names(read).all(|name| parameter_names(path).any(|own| own == name)) {
            return Err("the GET route that returns its version has other parameters");
        }
        "stale_check = true\netag = \"pin\"\nversion = { source = \"header\", required = true }\n"
    };
    let approval = approval_settings(declared, path)?;
    Ok(format!("resource = {}\naction = {}\n{kind}{approval}", quoted(&resource), quoted(action)))
}

/// Returns the keys for what a write can need besides its own resource and action.
fn approval_settings(declared: &Value, path: &str) -> Result<String, &'static str> {
    let strings = |name| declared[name].as_array().into_iter().flatten().filter_map(Value::as_str);
    let actions = strings("further_actions").map(quoted).collect();
    let covers: Option<Vec<_>> = strings("covers").map(|it| Some(quoted(&rewritten(it, path)?))).collect();
    let covers = covers.ok_or("a scope that it covers does not follow from the request")?;

    let mut settings =
        if declared["summary"] == true { "summary = true\n".to_owned() } else { String::new() };
    for (key, values) in [("further_actions", actions), ("covers", covers)] {
        if !values.is_empty() {
            settings.extend([key, " = [", &values.join(", "), "]\n"]);
        }
    }
    Ok(settings)
}
