//! The reads that prove that a write of unknown outcome took effect, or that a guard checks a route.
use super::{Http, incoming::masked};
use crate::{
    request::json,
    response::Buffered,
    spool::Payload,
    syntax::{encoding::encode, headers::set, template::expand},
    upstream::{Attempt, Context},
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use ringfence_protocol::{
    GRANT_HEADER, OperationId,
    api::{Lookup, LookupResult},
    json::is_strict_json,
};
use tokio::time::timeout_at;

impl Http {
    /// Asks the guard of this call's method and path about an operation. Returns `None` if the upstream did not say.
    pub(crate) async fn ask_guard(
        &self,
        context: Context<'_>,
        attempt: &Attempt,
        grant: &str,
    ) -> Option<LookupResult> {
        let call = context.call;

        // The client's other headers may select a tenant or a version of the API.
        let is_of_write =
            |name: &str| ["if-", "content-", "ringfence-"].iter().any(|it| name.starts_with(it));
        let kept = call.headers.iter().filter(|(name, _)| !is_of_write(name.as_str()));
        let mut headers: HeaderMap = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
        let lookup = Lookup {
            method: call.method.to_string(),
            keys: vec![attempt.operation.to_string()],
            responses: false,
        };
        set(&mut headers, Lookup::HEADER, &serde_json::to_string(&lookup).ok()?);
        set(&mut headers, GRANT_HEADER, &grant);

        let fetch =
            self.fetch_whole(context, Method::GET, &call.target, headers, Payload::Memory(Bytes::new()));
        let response = timeout_at(attempt.deadline, fetch).await.ok()?.ok()?;
        if response.headers.get("ringfence-outcome").is_some_and(|outcome| outcome == Lookup::OUTCOME) {
            return serde_json::from_slice(&response.decompressed()?).ok();
        }
        let is_temporary =
            response.status.is_server_error() || matches!(response.status.as_u16(), 408 | 425 | 429);
        (!is_temporary || response.status == StatusCode::NOT_IMPLEMENTED).then(LookupResult::default)
    }

    /// Returns the lookup's response if it proves that this operation succeeded. A write that the lookup does not find
    /// may still be on its way.
    pub(crate) async fn lookup(&self, context: Context<'_>, operation: OperationId) -> Option<Buffered> {
        let (call, lookup) = (context.call, context.call.route.lookup.as_ref()?);
        let value =
            |name: &str| if name == "operation" { Ok(operation.to_string()) } else { call.value(name) };
        let target = expand(&lookup.path, |name| value(name).map(|value| encode(&value)))
            .ok()
            .filter(|target| !target.contains("/.."))?;
        let response = self
            .fetch_whole(context, Method::GET, &target, HeaderMap::new(), Payload::Memory(Bytes::new()))
            .await
            .ok()?;
        let expected = lookup
            .expect
            .iter()
            .map(|(pointer, template)| Some((pointer.as_str(), expand(template, value).ok()?)));
        let expected: Vec<_> = expected.collect::<Option<_>>()?;
        is_proof(&response, &expected).then(|| masked(call, &context.secrets.mask(), response))
    }
}

/// Whether a response is a JSON document that has the expected value at each pointer.
fn is_proof(response: &Buffered, expected: &[(&str, String)]) -> bool {
    let body =
        response.body.as_deref().filter(|body| response.status == StatusCode::OK && is_strict_json(body));
    let Some(text) = body.and_then(|body| str::from_utf8(body).ok()) else { return false };
    expected.iter().all(|(pointer, expected)| {
        // A literal such as `10.0` in the configuration matches the number that is written in the same way.
        json::find(text, pointer).is_some_and(|actual| {
            json::scalar(actual).is_some_and(|scalar| scalar == *expected || actual == expected)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_200_with_every_expected_value_is_proof() {
        let expected = [("/note", "op_1".to_owned()), ("/amount", "10.0".to_owned())];
        for (status, body, proves) in [
            (200, r#"{"note": "op_1", "amount": 10.0}"#, true),
            (404, r#"{"note": "op_1", "amount": 10.0}"#, false),
            (200, r#"{"note": "op_2", "amount": 10.0}"#, false),
            (200, r#"{"note": "op_1"}"#, false),
            (200, r#"{"note": "op_1", "note": "op_2", "amount": 10.0}"#, false),
            (200, "op_1", false),
        ] {
            let response = Buffered::new(status.try_into().unwrap(), HeaderMap::new(), Some(body.into()));
            assert_eq!(is_proof(&response, &expected), proves, "{status} {body}");
        }
    }
}
