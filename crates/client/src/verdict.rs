//! Applies the table of proofs to the response of a write. The other clients have the same steps.
#![cfg_attr(not(feature = "reqwest"), allow(dead_code, reason = "only the HTTP client chooses keys"))]
use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode};
use ringfence_protocol::{
    ErrorCode, REPLAYED_HEADER,
    api::FindingKind,
    proof::{Effect, Proof, Rule},
};
use serde_json::Value;

/// An earlier send under a write's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Earlier {
    /// The client has followed every send, and this is the first.
    None,
    /// Only the caller's transport can have sent one.
    Unseen,
    /// It has had no effect.
    Pending,
    /// It may have taken effect.
    Lost,
}

impl Earlier {
    /// For a write whose every send the client has followed.
    pub(crate) const fn followed(was_lost: bool) -> Self {
        if was_lost { Self::Lost } else { Self::None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyState {
    /// An equal request is a new write.
    Free,
    /// The write has had no effect, and its retry keeps the key.
    Pending,
    /// The write may have taken effect, so its retry keeps the key.
    Open,
}

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each has another caller")]
pub(crate) struct Verdict {
    /// The effect of this send, if it is known. `Done` and `Spent` can also describe an earlier request with its key.
    pub(crate) evidence: Option<FindingKind>,
    pub(crate) key: KeyState,
    /// Whether `retry_on_conflict` sends the same request again.
    pub(crate) needs_resend: bool,
    /// Whether it otherwise calls its function again.
    pub(crate) is_conflict: bool,
    /// Whether its later writes need this key, because another send may still arrive.
    pub(crate) binds_key: bool,
    /// Whether the target has an outcome for the key, so that no resend can take effect.
    pub(crate) is_stored: bool,
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn is_success(status: StatusCode, headers: &HeaderMap) -> bool {
    match text(headers, "ringfence-state") {
        Some(state) => state == "succeeded" && !headers.contains_key("ringfence-error"),
        None => status.is_success() || (status.is_redirection() && headers.contains_key("ringfence-outcome")),
    }
}

fn code_and_proof(status: u16, headers: &HeaderMap, body: &Value) -> (Option<ErrorCode>, Proof) {
    if let Some(code) = text(headers, "ringfence-error") {
        let code = code.parse().unwrap_or(ErrorCode::Other);
        return (Some(code), code.proof_from_gateway());
    }

    // An application's own error can have a member `error` too.
    let code = body["error"].as_str().and_then(|code| code.parse::<ErrorCode>().ok());
    match code.filter(|code| code.status() == status) {
        // A guard checks the grant before it takes a lock, so no other send has caused this error.
        Some(ErrorCode::Busy) if body["field"] == "grant" => (code, Proof::Unavailable),
        Some(code) => (Some(code), code.proof_from_guard()),
        None => (None, Proof::of_status(status)),
    }
}

impl Verdict {
    pub(crate) fn of(response: &Response<Bytes>, earlier: Earlier) -> Self {
        Self::of_parts(response.status(), response.headers(), response.body(), earlier)
    }

    pub(crate) fn of_parts(status: StatusCode, headers: &HeaderMap, body: &[u8], earlier: Earlier) -> Self {
        if is_success(status, headers) {
            return Self::stored(Some(FindingKind::Done));
        }

        let (status, body) = (status.as_u16(), serde_json::from_slice::<Value>(body).unwrap_or_default());
        let (code, mut proof) = code_and_proof(status, headers, &body);
        let (state, named_state) = (text(headers, "ringfence-state"), code.and(body["state"].as_str()));
        let is_busy = code == Some(ErrorCode::Busy);
        let is_conflict =
            is_busy || code == Some(ErrorCode::StaleVersion) || (status == 412 && state.is_some());

        // The state of an operation counts for more than the error of one send.
        if [state, named_state].iter().any(|it| matches!(it, Some("running" | "unknown"))) {
            let is_lost = is_busy || (code.is_some() && proof.rule().is_lost);
            proof = if is_lost { Proof::Lost } else { Proof::Unresolved };
        } else if proof.rule().effect == Effect::ByState {
            let kind_of =
                |first: &str| if first == "succeeded" { FindingKind::Done } else { FindingKind::Spent };
            return Self::stored(named_state.or(state).map(kind_of));
        } else if state == Some("failed") || [state, named_state].contains(&Some("canceled")) {
            // An SSH command or an MCP tool that has failed may have done part of its work.
            if status < 300 || !body["exit_status"].is_null() {
                return Self::stored(None);
            }
            return Self { is_conflict, ..Self::stored(Some(FindingKind::Rejected)) };
        } else if let Some(state) = state {
            proof = if state == "succeeded" { Proof::Unresolved } else { Proof::Pending };
        } else if proof == Proof::Busy && earlier != Earlier::None {
            proof = Proof::Inconclusive;
        }

        let (mut rule, is_replay) = (proof.rule(), text(headers, REPLAYED_HEADER) == Some("true"));
        let is_stored = is_replay || headers.contains_key("ringfence-outcome");
        if is_stored {
            rule = Rule {
                covers_earlier: true,
                keeps_key: rule.keeps_key && !is_replay,
                is_lost: false,
                ..rule
            };
        }
        Self::apply(rule, earlier, is_conflict, is_stored)
    }

    const fn stored(evidence: Option<FindingKind>) -> Self {
        Self {
            evidence,
            key: KeyState::Free,
            needs_resend: false,
            is_conflict: false,
            binds_key: false,
            is_stored: true,
        }
    }

    fn apply(rule: Rule, earlier: Earlier, is_conflict: bool, is_stored: bool) -> Self {
        let is_unknown = rule.effect == Effect::Unknown;
        let is_unsettled = earlier == Earlier::Lost && !rule.covers_earlier;
        let key = if is_unsettled || (is_unknown && rule.keeps_key) {
            KeyState::Open
        } else if rule.keeps_key || (earlier == Earlier::Pending && !rule.covers_earlier) {
            KeyState::Pending
        } else {
            KeyState::Free
        };
        Self {
            evidence: (!is_unknown).then_some(FindingKind::Rejected),
            key,
            needs_resend: rule.is_lost || is_unsettled,
            is_conflict: is_conflict && !is_unknown,
            binds_key: !is_stored && (earlier == Earlier::Lost || rule.effect == Effect::NoneIfOnlyCopy),
            is_stored,
        }
    }
}

pub(crate) fn header<'r>(response: &'r Response<Bytes>, name: &str) -> Option<&'r str> {
    response.headers().get(name)?.to_str().ok()
}

/// Returns what a response proves about its key, or `None` if the outcome is unknown.
pub(crate) fn evidence(response: &Response<Bytes>) -> Option<FindingKind> {
    Verdict::of(response, Earlier::Unseen).evidence
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vectors::{self, items};
    use serde_json::json;

    fn words(verdict: Verdict) -> String {
        let evidence = verdict.evidence.map_or_else(|| "unknown".to_owned(), |kind| format!("{kind:?}"));
        let flags = [
            (verdict.needs_resend, " resend"),
            (verdict.is_conflict, " conflict"),
            (verdict.binds_key, " binds"),
            (verdict.is_stored, " stored"),
        ];
        let flags: String = flags.iter().filter(|(holds, _)| *holds).map(|(_, word)| *word).collect();
        format!("{evidence} {:?}{flags}", verdict.key).to_lowercase()
    }

    fn responses_of(case: &Value) -> Vec<Value> {
        let status = |code: &Value| code.as_str().unwrap().parse::<ErrorCode>().unwrap().status();
        let guard =
            items(&case["guard"]).iter().map(|it| json!({"status": status(it), "body": {"error": it}}));
        let gateway = items(&case["gateway"])
            .iter()
            .map(|it| json!({"status": status(it), "headers": {"ringfence-error": it}}));
        let bare = items(&case["statuses"]).iter().map(|it| json!({"status": it}));
        guard.chain(gateway).chain(bare).chain(items(&case["others"]).iter().cloned()).collect()
    }

    #[test]
    fn a_verdict_agrees_with_the_other_clients() {
        for case in items(&vectors::file("responses")["cases"]) {
            for response in responses_of(case) {
                for earlier in [Earlier::None, Earlier::Unseen, Earlier::Pending, Earlier::Lost] {
                    let expected = &case["verdicts"][format!("{earlier:?}").to_lowercase()];
                    let verdict = Verdict::of(&vectors::response(&response), earlier);
                    assert_eq!(words(verdict), expected.as_str().unwrap(), "{earlier:?} {response}");
                }
            }
        }
    }

    #[test]
    fn every_code_has_a_case_from_each_source() {
        let file = vectors::file("responses");
        for code in ErrorCode::ALL {
            for source in ["guard", "gateway"] {
                let has_case =
                    items(&file["cases"]).iter().any(|case| items(&case[source]).contains(&json!(code)));
                assert!(has_case, "add {code} from a {source} to sdk/vectors/responses.json");
            }
        }
    }
}
