//! Decodes what the SQL functions report about protected tables.
use crate::{
    GuardError, Reason, Refusal, Version,
    protection::{CheckedRows, Protection},
};
use ringfence_protocol::{ErrorCode, Problem, ResourceChanges};
use serde::Deserialize;
use serde_json::Value as Json;

fn version(result: &Json) -> Option<Version> {
    result["version"].as_u64().and_then(Version::new)
}

fn error_code(verdict: &Json) -> Option<ErrorCode> {
    verdict["error"].as_str()?.parse().ok()
}

fn changes(verdict: &Json) -> Vec<ResourceChanges> {
    Vec::deserialize(&verdict["changes"]).unwrap_or_default()
}

/// Decodes the rejection of a protected resource's version. `expected` is the precondition as it was sent.
pub(super) fn stale_version(verdict: &Json, expected: Option<String>) -> Reason {
    let current = version(verdict).map(Version::etag);
    Reason::StaleVersion { expected, current, changed_fields: Vec::new(), changes: changes(verdict) }
}

pub(super) fn of_verdict(verdict: &Json, handle: Option<&str>) -> Protection {
    Protection {
        handle: handle.map(str::to_owned),
        is_tracked: verdict["tracked"] == true,
        is_compared: verdict["protected"] == true,
        version: version(verdict),
        position: verdict["position"].as_str().map(str::to_owned),
    }
}

/// Decodes a rejection of a write's read positions.
pub(super) fn position_refusal(verdict: &Json) -> Option<Reason> {
    let (detail, code) = (verdict["detail"].as_str()?.to_owned(), error_code(verdict)?);
    let resources = Vec::deserialize(&verdict["resources"]).unwrap_or_default();
    (code == ErrorCode::InvalidPrecondition || !resources.is_empty()).then_some(Reason::ReadPositions {
        code,
        detail,
        resources,
        changes: changes(verdict),
        is_same_body: verdict["same_body"] == true,
    })
}

/// Decodes the result of `ringfence.finish_write` or `ringfence.settle_effect`.
pub(crate) fn checked_rows(result: &Json) -> CheckedRows {
    CheckedRows {
        version: version(result),
        created: result["created"].as_str().map(str::to_owned),
        written: Deserialize::deserialize(&result["written"]).ok(),
        changed: result["changed"].as_str().map(str::to_owned),
        created_resources: result["created_resources"].as_str().map(str::to_owned),
    }
}

/// Returns whether the detail of an error is a rejection with `wrote_nothing`.
pub(super) fn wrote_nothing(detail: Option<&str>) -> bool {
    let verdict = detail.and_then(|detail| serde_json::from_str::<Json>(detail).ok());
    verdict.is_some_and(|verdict| verdict["wrote_nothing"] == true)
}

/// Decodes a rejection that was raised at the end of a write, or at its commit.
pub(super) fn rejection<E>(sqlstate: &str, detail: Option<&str>) -> Option<GuardError<E>> {
    if !sqlstate.starts_with("RF") {
        return None;
    }
    let verdict: Json = serde_json::from_str(detail?).ok()?;
    let has_columns = verdict.get("columns").is_some();
    if let Some(reason) = position_refusal(&verdict).filter(|_| !has_columns) {
        return Some(Refusal::from(reason).into());
    }

    let (code, text) = (error_code(&verdict)?, verdict["detail"].as_str()?);
    // A write that exceeds its summary may have no resource to name, and keeps its explanation.
    if code == ErrorCode::StaleVersion && verdict["protected"] == true {
        // The write adds its precondition when it rolls back.
        return Some(Refusal::from(stale_version(&verdict, None)).into());
    }

    let mut problem = Problem::new(code, text);
    problem.resource = verdict["resource"].as_str().map(str::to_owned);
    if has_columns {
        problem.resources = Vec::deserialize(&verdict["resources"]).ok();
    }
    let members = ["columns", "summary", "covers", "further_actions", "scopes"]
        .into_iter()
        .filter_map(|name| Some((name, verdict.get(name)?.clone())));
    problem.members =
        Some(Json::from_iter(members)).filter(|it| *it != serde_json::json!({})).as_ref().map(Into::into);
    Some(problem.into())
}
