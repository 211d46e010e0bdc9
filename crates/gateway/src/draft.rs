//! A first configuration from an OpenAPI 2 or 3 document.
use crate::syntax::template::{expand, parameter_name};
use ringfence_protocol::ResourceId;
use serde_json::Value;
use std::collections::BTreeSet;

const ACTIONS: [(&str, &str); 5] =
    [("get", "read"), ("post", "create"), ("put", "update"), ("patch", "update"), ("delete", "delete")];
const HEADER: &str = "# Draft. Delete the routes that agents must not use, and check that each object has exactly one resource ID:
# mark case-insensitive parameters as \"lowercase\", and give routes that reach the same object the same resource.
listen = \"127.0.0.1:7300\"
";

fn quoted(text: &str) -> String {
    Value::from(text.replace(char::is_control, " ")).to_string()
}

fn resolve<'a>(document: &'a Value, value: &'a Value) -> &'a Value {
    value["$ref"]
        .as_str()
        .and_then(|reference| document.pointer(reference.strip_prefix('#')?))
        .unwrap_or(value)
}

fn server(document: &Value) -> Option<String> {
    let first = &document["servers"][0];
    let current = first["url"].as_str().and_then(|url| {
        expand(url, |name| first["variables"][name]["default"].as_str().map(str::to_owned).ok_or(())).ok()
    });
    let swagger = || {
        Some(format!(
            "{}://{}{}",
            document["schemes"][0].as_str().unwrap_or("https"),
            document["host"].as_str()?,
            document["basePath"].as_str().unwrap_or_default()
        ))
    };
    current.or_else(swagger).filter(|url| url.starts_with("http"))
}

/// Drafts `gateway.toml` for the upstream `name`.
///
/// # Errors
/// If the document has no paths, or neither it nor `url` names a server.
pub fn draft(document: &Value, name: &str, url: Option<&str>) -> Result<String, &'static str> {
    let paths = document["paths"]
        .as_object()
        .filter(|paths| !paths.is_empty())
        .ok_or("the document has no `paths`; pass an OpenAPI document")?;
    let url = url
        .map(str::to_owned)
        .or_else(|| server(document))
        .ok_or("the document names no server; pass --upstream-url with the API's base URL")?;
    let table = format!("upstreams.{}", quoted(name));
    let mut text = format!(
        "{HEADER}\n[{table}]\nurl = {}\nauth = {{ type = \"bearer\", secret_file = {} }}\n",
        quoted(&url),
        quoted(&format!("{name}.token"))
    );
    let mut seen = BTreeSet::new();
    for (path, item) in paths.iter().filter(|(path, _)| path.starts_with('/')) {
        let item = resolve(document, item);
        let shape = path
            .split('/')
            .map(|part| parameter_name(part).filter(|name| !name.contains('{')).map_or(part, |_| "x"))
            .collect::<Vec<_>>()
            .join("/");
        let is_supported = format!("{name}{}", shape.trim_end_matches('/')).parse::<ResourceId>().is_ok()
            && !shape.contains('~');
        for (method, action) in ACTIONS.into_iter().filter(|(method, _)| item[method].is_object()) {
            if !is_supported || !seen.insert((method, shape.clone())) {
                text += &format!("\n# Write this route by hand: {method} {}\n", quoted(path));
                continue;
            }
            let resource = format!(
                "{name}/{}",
                Some(path.trim_matches('/')).filter(|path| !path.is_empty()).unwrap_or("root")
            );
            text += &format!(
                "\n[[{table}.routes]]\nmethod = \"{}\"\npath = {}\nresource = {}\naction = \"{action}\"\n",
                method.to_uppercase(),
                quoted(path),
                quoted(&resource)
            );
            text.extend(
                item[method]["summary"]
                    .as_str()
                    .map(|summary| format!("description = {}\n", quoted(summary))),
            );
            let declared = [&item["parameters"], &item[method]["parameters"]]
                .into_iter()
                .filter_map(Value::as_array)
                .flatten();
            text += &parameters(document, path, declared);
        }
    }
    Ok(text)
}

fn parameters<'a>(document: &'a Value, path: &str, declared: impl Iterator<Item = &'a Value>) -> String {
    let (mut query, mut integers) = (BTreeSet::new(), BTreeSet::new());
    for parameter in declared.map(|parameter| resolve(document, parameter)) {
        let name = parameter["name"].as_str().unwrap_or_default();
        let is_integer =
            parameter["type"] == "integer" || resolve(document, &parameter["schema"])["type"] == "integer";
        if parameter["in"] == "query" {
            query.insert(quoted(name));
        } else if is_integer && path.contains(&format!("{{{name}}}")) {
            integers.insert(format!("params.{} = \"integer\"\n", quoted(name)));
        }
    }
    let query = (!query.is_empty()).then(|| format!("query = [{}]\n", Vec::from_iter(query).join(", ")));
    query.into_iter().chain(integers).collect()
}
