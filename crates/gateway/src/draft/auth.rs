//! The upstream's authentication, from the document's security schemes.
use super::{Endpoint, guess, quoted};
use serde_json::Value;

/// Returns the text before the key in an example such as `Authorization: Token token=<KEY>`.
fn prefix_in(description: &str) -> Option<&'static str> {
    ["Token token=", "Bearer ", "Token ", "token ", "ApiKey ", "SSWS "].into_iter().find(|prefix| {
        let word = prefix.trim_end();
        let is_example = |(start, _): (usize, &str)| {
            let (before, after) = (&description[..start], &description[start + word.len()..]);
            let is_quoted = before.trim_end().ends_with([':', '`', '"', '\''])
                && after.starts_with([' ', '`', '"', '\'']);
            is_quoted || word.ends_with('=')
        };
        description.match_indices(word).any(is_example)
    })
}

/// Returns the setting for one scheme and the header that it uses, or `None` if the gateway does not support it.
fn setting(scheme: &Value, secret: &str) -> Option<(String, Option<String>)> {
    let auth = |members: &str| format!("auth = {{ {members}, secret_file = {secret} }}");
    let kind = scheme["scheme"].as_str().or_else(|| scheme["type"].as_str())?.to_ascii_lowercase();
    let flow = Some(&scheme["flows"]["clientCredentials"]).filter(|flow| flow.is_object());
    let token_url =
        flow.or((scheme["flow"] == "application").then_some(scheme)).and_then(|it| it["tokenUrl"].as_str());
    let text = match (kind.as_str(), token_url.filter(|url| url.starts_with("http"))) {
        ("oauth2", Some(url)) => {
            let members =
                format!("type = \"oauth2\", token_url = {}, client_id = \"CLIENT_ID\"", quoted(url));
            guess("the document cannot know the client ID.", &auth(&members))
        }
        ("bearer" | "oauth2" | "openidconnect", _) => auth("type = \"bearer\"") + "\n",
        ("basic", _) => {
            guess("the document cannot know the user name.", &auth("type = \"basic\", username = \"USER\""))
        }
        ("apikey", _) if scheme["in"] == "header" => {
            let name = scheme["name"].as_str().filter(|name| name.parse::<http::HeaderName>().is_ok())?;
            let members = format!("type = \"header\", name = {}", quoted(name));
            let text = match prefix_in(scheme["description"].as_str().unwrap_or_default()) {
                Some(prefix) => guess(
                    "the prefix comes from the scheme's description.",
                    &auth(&format!("{members}, prefix = \"{prefix}\"")),
                ),
                None if name.eq_ignore_ascii_case("authorization") => {
                    guess("the key needs no `prefix`, such as \"Bearer \".", &auth(&members))
                }
                None => auth(&members) + "\n",
            };
            return Some((text, Some(name.to_ascii_lowercase())));
        }
        _ => return None,
    };
    Some((text, None))
}

/// Returns the `auth` line, and the name of the header that carries the key.
pub(super) fn infer(document: &Value, endpoints: &[Endpoint<'_>], name: &str) -> (String, Option<String>) {
    if let Some(file) = document["x-token-file"].as_str() {
        return (format!("auth = {{ type = \"bearer\", secret_file = {} }}\n", quoted(file)), None);
    }
    let schemes =
        document["components"]["securitySchemes"].as_object().or(document["securityDefinitions"].as_object());
    let secret = quoted(&format!("{name}.token"));
    let uses = |name: &str| {
        let required = endpoints
            .iter()
            .filter_map(|it| it.operation["security"].as_array().or(document["security"].as_array()));
        required.filter(|choices| choices.iter().any(|choice| choice.get(name).is_some())).count()
    };
    let supported = schemes.into_iter().flatten().filter_map(|(name, scheme)| {
        let (text, header) = setting(scheme, &secret)?;
        // Another header may only add to a credential, as a one-time password does.
        let rank = match header.as_deref() {
            None if text.starts_with("auth") => 0,
            Some("authorization") => 1,
            None => 2,
            Some(_) => 3,
        };
        Some((std::cmp::Reverse(uses(name)), rank, text, header))
    });
    let mut supported: Vec<_> = supported.collect();
    supported.sort();
    let has_choice = supported.iter().any(|(.., text, _)| *text != supported[0].2);
    match supported.into_iter().next() {
        None => {
            let bearer = format!("auth = {{ type = \"bearer\", secret_file = {secret} }}");
            (guess("the document names no scheme that the gateway supports.", &bearer), None)
        }
        Some((.., text, header)) if has_choice && text.starts_with("auth") => {
            (guess("the document offers several schemes.", text.trim_end()), header)
        }
        Some((.., text, header)) => (text, header),
    }
}
