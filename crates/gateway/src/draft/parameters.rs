//! The types of path parameters, and the headers that a route forwards.
use super::{Endpoint, guess, quoted};
use crate::syntax::{
    headers::{METHOD_OVERRIDES, NEVER_FORWARDED, STANDARD, is_listed},
    template::split_parameter,
    verbs::words,
};
use serde_json::Value;
use std::collections::BTreeSet;

/// The last words of the names of parameters that usually contain slashes.
const PATH_WORDS: [&str; 5] = ["branch", "filepath", "key", "path", "ref"];
const IGNORES_CASE: [&str; 4] =
    ["not case sensitive", "not case-sensitive", "case insensitive", "case-insensitive"];
/// Parameters that name an account, which most services compare without case.
const ACCOUNT_NAMES: [&str; 7] = ["email", "login", "org", "organization", "owner", "repo", "username"];

/// The facts about parameters in the whole document. One object must have one resource ID on every route.
pub(super) struct Parameters {
    /// The parts of paths, without parameter names, that precede a parameter which ignores case.
    lowercase: BTreeSet<String>,
    credential_header: Option<String>,
}

fn declared<'a>(endpoint: &Endpoint<'a>, location: &'a str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let lists = [&endpoint.operation["parameters"], &endpoint.item["parameters"]];
    let all = lists.into_iter().filter_map(Value::as_array).flatten();
    all.filter(move |parameter| parameter["in"] == location)
}

/// Returns each path parameter's name, its position, and its declaration.
fn in_path<'a>(endpoint: &Endpoint<'a>) -> Vec<(&'a str, String, &'a Value)> {
    let (mut position, mut found) = (String::new(), Vec::new());
    for part in endpoint.path.split('/') {
        let name = split_parameter(part).map(|(name, _)| name);
        if let Some(name) = name {
            let declaration = declared(endpoint, "path").find(|parameter| parameter["name"] == name);
            found.push((name, position.clone(), declaration.unwrap_or(&Value::Null)));
        }
        position += &format!("{}/", name.map_or(part, |_| "{}"));
    }
    found
}

impl Parameters {
    pub(super) fn new(endpoints: &[Endpoint<'_>], credential_header: Option<String>) -> Self {
        let stated = endpoints.iter().flat_map(in_path).filter(|(.., parameter)| {
            let description = parameter["description"].as_str().unwrap_or_default().to_ascii_lowercase();
            IGNORES_CASE.iter().any(|phrase| description.contains(phrase))
        });
        let mut lowercase: BTreeSet<_> = stated.map(|(_, position, _)| position).collect();
        // A guard's resource has the parameter as it was sent.
        let is_guarded = super::guarded::is_guarded(endpoints);
        let accounts = endpoints
            .iter()
            .flat_map(in_path)
            .filter(|(name, ..)| !is_guarded && ACCOUNT_NAMES.contains(name));
        let guessed: Vec<_> =
            accounts.map(|(_, position, _)| position).filter(|it| !lowercase.contains(it)).collect();
        lowercase.extend(guessed.into_iter().map(|position| format!("?{position}")));
        Self { lowercase, credential_header }
    }

    /// Returns the `path` line, and the other settings.
    pub(super) fn of(&self, endpoint: &Endpoint<'_>) -> (String, String) {
        let line = |path: &str| format!("path = {}", quoted(path));
        let (mut path, mut settings) = (line(endpoint.path) + "\n", String::new());
        for (name, position, parameter) in in_path(endpoint) {
            let set = |kind: &str| format!("params.{} = \"{kind}\"", quoted(name));
            let is_integer = parameter["type"] == "integer" || parameter["schema"]["type"] == "integer";
            let is_stated = parameter["x-multi-segment"] == true || parameter["allowReserved"] == true;
            let has_slashes =
                is_stated || words(name).last().is_some_and(|word| PATH_WORDS.contains(&word.as_str()));
            // A discovery document flags a parameter that takes the rest of the path.
            let has_slashes = has_slashes && endpoint.document["x-discovery"] != true;
            let wildcard =
                endpoint.path.strip_suffix(&format!("{{{name}}}")).filter(|_| has_slashes && !is_integer);
            if let Some(wildcard) = wildcard.map(|before| line(&format!("{before}{{*{name}}}"))) {
                path = if is_stated {
                    wildcard + "\n"
                } else {
                    guess(&format!("`{name}` can contain slashes."), &wildcard)
                };
            }
            if is_integer {
                settings += &(set("integer") + "\n");
            } else if self.lowercase.contains(&position) {
                settings += &(set("lowercase") + "\n");
            } else if self.lowercase.contains(&format!("?{position}")) {
                settings += &guess(&format!("the upstream ignores the case of `{name}`."), &set("lowercase"));
            } else if is_stated && wildcard.is_none() {
                settings += &(set("path") + "\n");
            }
        }
        (path, settings + &self.headers(endpoint))
    }

    fn headers(&self, endpoint: &Endpoint<'_>) -> String {
        let (mut text, mut names) = (String::new(), BTreeSet::new());
        for parameter in declared(endpoint, "header") {
            let Some(name) =
                parameter["name"].as_str().and_then(|name| name.parse::<http::HeaderName>().ok())
            else {
                continue;
            };
            let name = name.as_str();
            if name.contains("idempotency") {
                let setting = format!("# idempotency = {{ header = \"{name}\", retention_ms = 86400000 }}");
                text += &guess(
                    "the upstream may deduplicate by this header. If so, enable this with its retention.",
                    &setting,
                );
            }
            let is_handled = [STANDARD, NEVER_FORWARDED, METHOD_OVERRIDES, "token"]
                .iter()
                .any(|list| is_listed(list, name));
            if !is_handled
                && self.credential_header.as_deref() != Some(name)
                && names.insert(quoted(name))
                && parameter["required"] == true
            {
                text += &format!("# The upstream requires clients to send `{name}`.\n");
            }
        }
        let of_command =
            endpoint.operation["x-ringfence"]["command_headers"].as_array().into_iter().flatten();
        names.extend(of_command.filter_map(Value::as_str).map(|name| quoted(&name.to_ascii_lowercase())));
        if !names.is_empty() {
            text += &format!("headers = [{}]\n", Vec::from_iter(names).join(", "));
        }
        text
    }
}
