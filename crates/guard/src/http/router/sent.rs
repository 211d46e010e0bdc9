//! The command of a request to the router, which is the request as sent.
//!
//! An extracted value would not do. A `HashSet` or a random default differs at each retry, and a skipped field or the
//! difference between `null` and an absent member is lost.
use crate::{
    http::{
        secret::{digest_of, digest_of_value},
        writer::Sent,
    },
    idempotency::{credentials::CredentialTest, upgrade},
};
use http::{HeaderMap, header::CONTENT_TYPE};
use ringfence_protocol::{
    Problem,
    credentials::{contains_credential, is_credential},
    json::value_from_slice,
};
use serde_json::{Map, Value, json};

// All guards share these lists in `sdk/vectors/headers.json`.
const NAMES: &str = "\
    amzn-trace-id apikey b3 baggage cache-control cdn-loop cloud-trace-context connection cookie \
    correlation-id csrftoken date dnt expect forwarded host idempotency-key keep-alive origin pragma \
    priority proxy-authorization real-ip referer request-id request-start sentry-trace session-id sid te \
    trace-id traceparent tracestate transfer-encoding true-client-ip user-agent via";
const PREFIXES: &str = "\
    accept amz-cf- arr- azure- b3- cf- cloudfront- content- datadog- envoy- fly- forwarded- if- \
    ringfence- sec- vercel- want-ringfence-";
const PURPOSES: &str = "\
    access admin api app auth bearer client csrf id internal private secret service session user xsrf";
const KINDS: &str = "\
    auth authentication authorization jwt key password secret session signature token";

/// Returns whether a header describes the caller, the send or the message, so that a retry may change it.
fn may_vary(header: &str) -> bool {
    let name = header.strip_prefix("x-").unwrap_or(header);
    let is_in = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    let mut words = name.rsplit('-');
    let is_credential =
        words.next().is_some_and(|kind| is_in(KINDS, kind)) && words.all(|word| is_in(PURPOSES, word));
    is_credential
        || is_in(NAMES, name)
        || PREFIXES.split(' ').any(|prefix| name.starts_with(prefix))
        || name.ends_with("-api-key")
}

/// Returns whether an extractor may read headers. Reads cannot be observed, so only axum's usual ones are known not to.
pub(super) fn may_read_headers<T>() -> bool {
    let name = std::any::type_name::<T>();
    let name = name
        .strip_prefix("core::option::Option<")
        .or_else(|| name.strip_prefix("core::result::Result<"))
        .unwrap_or(name);
    !["axum::extract::", "axum::extension::", "http::method::", "http::uri::"]
        .iter()
        .any(|known| name.starts_with(known))
}

/// Returns the headers that could change a handler's effect.
pub(super) fn headers_of(headers: &HeaderMap) -> Map<String, Value> {
    let joined = |name| {
        let values: Vec<_> =
            headers.get_all(name).iter().map(|value| String::from_utf8_lossy(value.as_bytes())).collect();
        Value::from(values.join(", "))
    };
    headers
        .keys()
        .filter(|name| !may_vary(name.as_str()))
        .map(|name| (name.to_string(), joined(name)))
        .collect()
}

/// Returns the inputs that a request's body gives.
pub(super) fn inputs_of(headers: &HeaderMap, bytes: &[u8], extracted: &Value) -> Result<Sent, Problem> {
    let mut sent = Sent { body: body_of(headers, bytes, extracted, is_credential)?, ..Sent::default() };
    if contains_credential(extracted) {
        sent.earlier_body = Some(Box::new(body_of(headers, bytes, extracted, upgrade::was_credential)?));
    }
    Ok(sent)
}

/// Returns a JSON body or a form as sent. For any other, `extracted` is the extractor's own account of it.
fn body_of(
    headers: &HeaderMap,
    bytes: &[u8],
    extracted: &Value,
    test: CredentialTest,
) -> Result<Value, Problem> {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    let media_type = media_type.unwrap_or_default().trim().to_ascii_lowercase();
    let parsed = if bytes.is_empty() {
        return Ok(extracted.clone());
    } else if media_type.ends_with("/json") || media_type.ends_with("+json") {
        Some(value_from_slice(bytes))
    } else {
        (media_type == "application/x-www-form-urlencoded").then(|| Ok(form_of(bytes)))
    };

    let mut body = match parsed {
        Some(Ok(body)) => body,
        // The handler takes a `Result`, and gets the extractor's rejection.
        Some(Err(_)) | None if extracted.is_null() => return Ok(json!({"secret": digest_of(bytes)})),
        Some(Err(problem)) => return Err(problem),
        None => return Ok(extracted.clone()),
    };
    let mut secrets = Vec::new();
    collect_secrets(extracted, test, &mut secrets);
    for (name, digest) in secrets {
        // A field can also be sent under an alias, or by its position in an array.
        let is_named = has_member(&body, name);
        flag(&mut body, test, &|own, value| {
            if is_named { own == Some(name) } else { digest_of_value(value) == digest }
        });
    }
    Ok(body)
}

fn form_of(bytes: &[u8]) -> Value {
    let mut fields = Map::new();
    for (name, text) in form_urlencoded::parse(bytes) {
        match fields.get_mut(&*name) {
            Some(Value::Array(values)) => values.push(text.into()),
            Some(first) => *first = json!([first.take(), text]),
            None => drop(fields.insert(name.into_owned(), text.into())),
        }
    }
    fields.into()
}

/// Lists the names and digests of the fields that have `secret_digest` or the name of a credential.
fn collect_secrets<'v>(extracted: &'v Value, test: CredentialTest, found: &mut Vec<(&'v str, Value)>) {
    for item in extracted.as_array().into_iter().flatten() {
        collect_secrets(item, test, found);
    }
    for (name, value) in extracted.as_object().into_iter().flatten() {
        if value["secret"]["sha256"].is_string() {
            found.push((name, value["secret"].clone()));
        } else if test(name, value) {
            found.push((name, digest_of_value(value)));
        } else {
            collect_secrets(value, test, found);
        }
    }
}

fn has_member(value: &Value, name: &str) -> bool {
    let members = value.as_object().into_iter().flat_map(Map::values);
    value.get(name).is_some()
        || members.chain(value.as_array().into_iter().flatten()).any(|part| has_member(part, name))
}

/// Puts each secret into a member `secret`, which the guard then conceals.
fn flag(value: &mut Value, test: CredentialTest, is_secret: &impl Fn(Option<&str>, &Value) -> bool) {
    let parts: Vec<(Option<&str>, &mut Value)> = match value {
        Value::Array(items) => items.iter_mut().map(|item| (None, item)).collect(),
        Value::Object(members) => {
            members.iter_mut().map(|(name, member)| (Some(name.as_str()), member)).collect()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return,
    };
    for (name, part) in parts {
        let is_flagged =
            part.get("secret").is_some() && part.as_object().is_some_and(|members| members.len() == 1);
        if part.is_null() || is_flagged || name.is_some_and(|name| test(name, part)) {
            continue;
        }
        if is_secret(name, part) {
            *part = json!({"secret": part.take()});
        } else {
            flag(part, test, is_secret);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::{Path, State};
    use ringfence_protocol::credentials::is_credential_header;

    #[test]
    fn headers_agree_with_the_other_guards() {
        let file: Value =
            serde_json::from_slice(&std::fs::read("../../sdk/vectors/headers.json").unwrap()).unwrap();
        for (name, list) in
            [("names", NAMES), ("prefixes", PREFIXES), ("purposes", PURPOSES), ("kinds", KINDS)]
        {
            assert_eq!(file[name], json!(list.split(' ').collect::<Vec<_>>()));
        }
        for case in file["cases"].as_array().unwrap() {
            let name = case["name"].as_str().unwrap();
            assert_eq!(case["may_vary"], may_vary(name), "{case}");
            assert_eq!(case["is_credential"], is_credential_header(name), "{case}");
        }
    }

    #[test]
    fn only_known_extractors_read_no_headers() {
        assert!(may_read_headers::<HeaderMap>() && may_read_headers::<Option<http::request::Parts>>());
        assert!(!may_read_headers::<Option<Path<i32>>>() && !may_read_headers::<State<()>>());
        assert!(!may_read_headers::<axum::Extension<i32>>());
    }

    #[test]
    fn a_secret_is_found_by_its_name_or_else_by_its_value() {
        let headers = HeaderMap::from_iter([(CONTENT_TYPE, "application/json".parse().unwrap())]);
        let extracted = json!({"cents": 7, "pin": {"secret": digest_of(b"7")}, "password": "p"});
        for (sent, flagged) in [
            (
                json!({"cents": 7, "pin": 7, "password": "p"}),
                json!({"cents": 7, "pin": {"secret": 7}, "password": "p"}),
            ),
            (json!({"pin": "7", "pw": "p"}), json!({"pin": {"secret": "7"}, "pw": {"secret": "p"}})),
            (json!([1, "7", "p"]), json!([1, {"secret": "7"}, {"secret": "p"}])),
        ] {
            assert_eq!(inputs_of(&headers, sent.to_string().as_bytes(), &extracted).unwrap().body, flagged);
        }
    }
}
