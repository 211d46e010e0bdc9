//! The route of a stored response, which keeps a key that was used for `/enable` from replaying for `/disable`.
//!
//! It is usually not part of the fingerprint, because clients compute that to request an approval. It is stored among the
//! response's headers, as the other guards do, and is never sent.
use super::{Record, StoredResponse, attempt::Attempt};

pub(crate) const HEADER: &str = "ringfence-route";
/// The fingerprint of a command that was taken from the body as sent. It is stored in the same way.
pub(crate) const COMMAND_HEADER: &str = "ringfence-command";

#[cfg(feature = "axum")]
pub(crate) fn digest(method: &str, path: &str, parameters: &str) -> String {
    use sha2::{Digest, Sha256};
    hex::encode(&Sha256::digest(name(method, path, parameters))[..8])
}

/// Names a route by the parts of its path that are neither a parameter nor an API prefix. See `sdk/vectors`.
#[cfg(feature = "axum")]
pub(crate) fn name(method: &str, path: &str, parameters: &str) -> String {
    let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy().to_ascii_lowercase();
    let is_version = |segment: &str| {
        segment
            .strip_prefix('v')
            .is_some_and(|rest| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let mut segments: Vec<_> =
        path.split('/').filter(|segment| !matches!(*segment, "" | "api") && !is_version(segment)).collect();
    for parameter in parameters.split('/') {
        if let Some(index) = segments.iter().position(|segment| segment.eq_ignore_ascii_case(parameter)) {
            segments.remove(index);
        }
    }
    format!("{method} {}", segments.join("/"))
}

pub(crate) fn store(record: &mut Record, attempt: &Attempt) {
    // Another route can reuse the response of a business key.
    if let (StoredResponse::Kept(response), Some(route), None) =
        (&mut record.response, &attempt.route, &record.business_key)
    {
        response.headers.push((HEADER.to_owned(), route.clone()));
        if attempt.origin.extracted.is_some() {
            response.headers.push((COMMAND_HEADER.to_owned(), attempt.fingerprint.to_string()));
        }
    }
}

#[cfg(test)]
#[cfg(feature = "axum")]
mod tests {
    use crate::WriteResponse;
    use serde_json::{Value, from_value, json};

    fn vectors(name: &str) -> Value {
        let path = format!("../../sdk/vectors/{name}.json");
        let file: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        assert!(file["cases"][0].is_object());
        file
    }

    #[test]
    fn routes_agree_with_the_other_guards() {
        for case in vectors("routes")["cases"].as_array().unwrap() {
            let parameters = from_value::<Vec<String>>(case["params"].clone()).unwrap().join("/");
            let [method, path] = ["method", "path"].map(|name| case[name].as_str().unwrap());
            assert_eq!(super::digest(method, path, &parameters), case["route"], "{case}");
        }
    }

    #[test]
    fn stored_headers_agree_with_the_other_guards() {
        let file = vectors("replays");
        assert_eq!(json!(crate::headers::REPLAYED_HEADERS), file["headers"]);
        for case in file["cases"].as_array().unwrap() {
            let response = WriteResponse {
                headers: from_value(case["headers"].clone()).unwrap(),
                ..WriteResponse::new(200)
            };
            assert_eq!(json!(response.to_stored().headers), case["replayed"]);
        }
    }
}
