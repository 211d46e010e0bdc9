//! What an HTTP response proves about a write. Nothing here does I/O.
use crate::{
    config::Statuses,
    request::Call,
    response::{Buffered, errors},
};
use ringfence_protocol::{ErrorCode, gateway::AttemptOutcome};
use serde_json::Value;

fn json_of(response: &Buffered) -> Value {
    response.decompressed().and_then(|body| serde_json::from_slice(&body).ok()).unwrap_or_default()
}

pub(in crate::upstream) fn classify(
    declared: &Statuses,
    is_guarded: bool,
    response: &Buffered,
) -> AttemptOutcome {
    use AttemptOutcome::{Failed, NoEffect, Succeeded, Unknown};
    // An upstream can send its status first and do the work afterwards.
    if !response.is_complete {
        return Unknown;
    }
    let status = response.status.as_u16();
    let lists = [
        (&declared.succeeded, Succeeded),
        (&declared.failed, Failed),
        (&declared.no_effect, NoEffect),
        (&declared.unknown, Unknown),
    ];
    // A proxy in front of the upstream can send 408 or 499 after it has forwarded the request.
    let default = match status {
        202 | 408 | 499 => Unknown,
        401 | 425 | 429 => NoEffect,
        200..300 => Succeeded,
        400..500 => Failed,
        _ => Unknown,
    };
    let outcome =
        lists.into_iter().find(|(codes, _)| codes.contains(&status)).map_or(default, |(_, outcome)| outcome);
    if outcome == Succeeded {
        return response.test(&declared.body).unwrap_or(Succeeded);
    }
    // A freeze or a new policy has reached the guard while the write was on its way, or the guard has rolled it back.
    if is_guarded && status == 503 {
        let problem = json_of(response);
        let is_unapplied = problem["field"] == "grant" || problem["applied"] == "no";
        if problem["error"] == ErrorCode::Busy.as_str() && is_unapplied {
            return NoEffect;
        }
    }
    if !is_guarded || outcome != Failed {
        return outcome;
    }
    let problem = json_of(response);
    match problem["error"].as_str().and_then(|code| code.parse().ok()) {
        // An earlier send has committed, and the guard has not stored its response.
        Some(ErrorCode::AnswerTooLarge) if problem["state"] == "succeeded" => Succeeded,
        Some(ErrorCode::OutcomeUnknown | ErrorCode::OperationInProgress | ErrorCode::AnswerTooLarge) => {
            Unknown
        }
        Some(ErrorCode::GrantExpired | ErrorCode::StaleFence) => NoEffect,
        _ => Failed,
    }
}

/// Like [`classify`], with the knowledge of the upstream's API.
pub(super) fn classify_write(call: &Call<'_>, response: &Buffered, is_resend: bool) -> AttemptOutcome {
    if call.upstream.guarded && response.is_complete && response.is_guarded_redirect() {
        return AttemptOutcome::Succeeded;
    }
    let outcome = classify(&call.route.status, call.upstream.guarded, response);
    // Transparent mode declares that redirects have failed.
    let is_declared = call.route.status.codes().contains(&response.status.as_u16())
        && !(response.status.is_redirection() && outcome == AttemptOutcome::Failed);
    if response.is_complete
        && !is_declared
        && let Some(documented) = errors::outcome(call, response, is_resend)
    {
        return documented;
    }
    match call.upstream.preset.and_then(|preset| preset.errors().body_test(call)) {
        Some(test) if outcome == AttemptOutcome::Succeeded => {
            response.decompressed().map_or(AttemptOutcome::Unknown, |body| test(&body))
        }
        Some(_) | None => outcome,
    }
}

/// The meaning of a guarded upstream's response to `Ringfence-Preview`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Preview {
    /// The command as the guard derives it. Nothing was written.
    Command(Value),
    /// The guard has no previews, and rejected the request for its missing approval. Nothing was written.
    Rejected,
    /// The service ignored the header and handled the request as a write.
    Executed(AttemptOutcome),
    /// The response says nothing about the service, as when a proxy sent it.
    Lost,
}

/// Returns the command that a guard's `approval_required` names, or `default` if the guard is too old to name one.
pub(super) fn unapproved_command(response: &Buffered, default: &Value) -> Option<Value> {
    let mut problem = json_of(response);
    (response.is_complete && problem["error"] == ErrorCode::ApprovalRequired.as_str())
        .then(|| if problem["action"].is_string() { problem["command"].take() } else { default.clone() })
}

pub(super) fn classify_preview(declared: &Statuses, response: &Buffered) -> Preview {
    let (outcome, mut body) = (classify(declared, false, response), json_of(response));
    if response.status.is_client_error() && outcome != AttemptOutcome::Unknown {
        return if outcome == AttemptOutcome::Succeeded {
            Preview::Executed(outcome)
        } else {
            Preview::Rejected
        };
    }
    if !response.is_complete || response.status.as_u16() >= 400 {
        return Preview::Lost;
    }
    let has_fingerprint = body.get("fingerprint").is_some();
    match body.get_mut("command") {
        Some(command) if has_fingerprint => Preview::Command(command.take()),
        None if response.body.is_some() => Preview::Executed(outcome),
        // This could be an unusual preview as well as the result of the write.
        Some(_) | None => Preview::Executed(AttemptOutcome::Unknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AttemptOutcome::{Succeeded, Unknown};

    fn response(status: u16, body: &str) -> Buffered {
        Buffered::new(status.try_into().unwrap(), http::HeaderMap::new(), Some(body.into()))
    }

    #[test]
    fn a_status_settles_a_write_only_if_the_upstream_must_have_sent_it() {
        use AttemptOutcome::{Failed, NoEffect};
        let outcomes = [
            (&[200, 201, 204][..], Succeeded),
            (&[400, 404, 409], Failed),
            (&[401, 425, 429], NoEffect),
            (&[202, 303, 408, 499, 500, 503], Unknown),
        ];
        for (statuses, outcome) in outcomes {
            for status in statuses {
                assert_eq!(
                    classify(&Statuses::default(), false, &response(*status, "")),
                    outcome,
                    "{status}"
                );
            }
        }
        let declared = Statuses { no_effect: vec![503], unknown: vec![200], ..Statuses::default() };
        assert_eq!(
            [503, 200].map(|status| classify(&declared, false, &response(status, ""))),
            [NoEffect, Unknown]
        );
        for (member, outcome) in [
            (r#""field": "grant""#, NoEffect),
            (r#""applied": "no""#, NoEffect),
            (r#""status": 503"#, Unknown),
        ] {
            let busy = response(503, &format!(r#"{{"error": "busy", {member}}}"#));
            assert_eq!(
                [true, false].map(|guarded| classify(&Statuses::default(), guarded, &busy)),
                [outcome, Unknown]
            );
        }
        for (error, outcome) in
            [("stale_fence", NoEffect), ("outcome_unknown", Unknown), ("stale_version", Failed)]
        {
            let rejection = response(409, &format!(r#"{{"error": "{error}"}}"#));
            assert_eq!(
                [true, false].map(|guarded| classify(&declared, guarded, &rejection)),
                [outcome, Failed]
            );
        }
    }

    #[test]
    fn the_first_matching_body_test_overrides_a_success() {
        use AttemptOutcome::Failed;
        let declared: Statuses = toml::from_str(
            r#"body = [
                { pointer = "/ok", equals = false, outcome = "failed" },
                { pointer = "/errors", outcome = "unknown" },
                { contains = "<Error>", outcome = "unknown" },
            ]"#,
        )
        .unwrap();
        for (status, body, outcome) in [
            (200, r#"{"ok": false, "errors": [1]}"#, Failed),
            (200, r#"{"ok": true, "errors": []}"#, Succeeded),
            (200, r#"{"errors": [1]}"#, Unknown),
            (200, "<Error></Error>", Unknown),
            (500, r#"{"ok": false}"#, Unknown),
        ] {
            assert_eq!(classify(&declared, false, &response(status, body)), outcome, "{body}");
        }
        assert_eq!(classify(&declared, false, &Buffered { body: None, ..response(200, "") }), Unknown);
    }

    #[test]
    fn an_unfinished_response_is_unknown_whatever_its_status() {
        let declared = Statuses { succeeded: vec![303], ..Statuses::default() };
        for status in [200, 303, 400, 429] {
            assert_ne!(classify(&declared, false, &response(status, "")), Unknown);
            assert_eq!(
                classify(&declared, false, &Buffered { is_complete: false, ..response(status, "") }),
                Unknown
            );
        }
    }

    #[test]
    fn only_a_preview_or_a_rejection_lets_the_write_follow() {
        for (status, body, expected) in [
            (200, r#"{"command": null, "fingerprint": "f"}"#, Preview::Command(Value::Null)),
            (403, "", Preview::Rejected),
            (201, r#"{"id": 1}"#, Preview::Executed(Succeeded)),
            (202, "", Preview::Executed(Unknown)),
            (200, r#"{"command": "echoed"}"#, Preview::Executed(Unknown)),
            (408, "", Preview::Lost),
            (502, "", Preview::Lost),
        ] {
            assert_eq!(classify_preview(&Statuses::default(), &response(status, body)), expected, "{status}");
        }
    }
}
