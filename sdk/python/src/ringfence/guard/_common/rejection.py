"""Rejections, with the codes of docs/reference/errors.md."""

from collections.abc import Sequence
from typing import Any

from ...errors import Error

Json = dict[str, Any]

# Status, category and resolver.
CODES = {
    "duplicate_field": (400, "invalid", "caller"),
    "idempotency_key_invalid": (400, "invalid", "caller"),
    "idempotency_key_missing": (400, "invalid", "caller"),
    "invalid_field": (400, "invalid", "caller"),
    "invalid_precondition": (400, "invalid", "caller"),
    "invalid_resource": (400, "invalid", "caller"),
    "malformed_json": (400, "invalid", "caller"),
    "unknown_field": (400, "invalid", "caller"),
    "unauthenticated": (401, "unauthorized", "caller"),
    "action_not_permitted": (403, "forbidden", "caller"),
    "forbidden": (403, "forbidden", "human"),
    "out_of_scope": (403, "forbidden", "caller"),
    "not_found": (404, "not_found", "caller"),
    "approval_consumed": (409, "conflict", "human"),
    "approval_expired": (409, "stale", "human"),
    "approval_mismatch": (409, "conflict", "human"),
    "approval_required": (409, "conflict", "human"),
    "grant_expired": (409, "stale", "caller"),
    "invalid_transition": (409, "conflict", "reread"),
    "operation_in_progress": (409, "busy", "wait"),
    "outcome_unknown": (409, "conflict", "human"),
    "stale_fence": (409, "stale", "reread"),
    "stale_version": (412, "stale", "reread"),
    "body_too_large": (413, "invalid", "caller"),
    "unsupported_media_type": (415, "invalid", "caller"),
    "answer_too_large": (422, "gone", "owner"),
    "fingerprint_conflict": (422, "conflict", "caller"),
    "inexact_number": (422, "invalid", "caller"),
    "invariant_violated": (422, "conflict", "caller"),
    "key_retired": (422, "gone", "caller"),
    "limit_exceeded": (422, "busy", "caller"),
    "mutable_reference": (422, "invalid", "caller"),
    "precondition_required": (428, "invalid", "caller"),
    "internal": (500, "internal", "operator"),
    "busy": (503, "unavailable", "wait"),
    "outcome_uncertain": (503, "unavailable", "wait"),
}

_VERDICT_MEMBERS = (
    "changes",
    "columns",
    "fence",
    "lease",
    "state",
    "resources",
    "scopes",
    "covers",
    "further_actions",
    "summary",
    "same_body",
)
_VERDICT_DETAILS = {
    "action_not_permitted": "the grant does not allow this action; check its mode, actions and authority",
    "answer_too_large": "the write has ended, but its response was too large or secret; read the resource",
    "approval_consumed": "another operation has used this approval; request a new approval",
    "approval_expired": "the approval has expired or was withdrawn; request a new approval",
    "approval_mismatch": "{what} is not the approved one; `Ringfence-Preview: true` shows what to approve",
    "approval_required": "this action requires an approval; send the statement in `Ringfence-Approval`",
    "fingerprint_conflict": "the idempotency key was used for a different command; use a new key",
    "grant_expired": "the grant has expired; renew the lease or acquire a new one, and send the new grant",
    "key_retired": "the write was processed, but its response is no longer retained; read the resource",
    "operation_in_progress": "an operation on this resource is in progress; retry with the same key",
    "out_of_scope": "no scope of the grant covers this resource; acquire a lease that includes it",
    "outcome_unknown": "an operation on this resource has an unknown outcome; resolve it first",
    "stale_fence": "fence {fence} is stale; acquire a new lease and reread the resource",
}


class Rejection(Error):
    """Raise this in a handler to roll back the write and respond with `application/problem+json`.

    `members` are added to the response, as in `Rejection("invalid_field", "too long", field="name")`.
    """

    _headers: Sequence[Sequence[str]] = ()
    """Further headers of the response, as pairs."""

    def __init__(self, code: str, detail: str, **members: Any) -> None:
        if code not in CODES:
            raise ValueError(f"a target cannot return the code {code!r}; use one of {', '.join(CODES)}")
        status, category, resolver = CODES[code]
        problem = {
            "type": f"/problems/{code}",
            "title": code.replace("_", " ").capitalize(),
            "status": status,
            "detail": detail,
            "error": code,
            "category": category,
            "retryable": resolver == "wait",
            "resolver": resolver,
            "retry_after_ms": 1000 if resolver == "wait" else None,
            "applied": {"busy": "no", "outcome_uncertain": "unknown"}.get(code),
            **members,
        }
        super().__init__(detail, code=code, problem={k: v for k, v in problem.items() if v is not None})


class MissingVersion(Rejection):
    """The only 428 that a read of the resource resolves."""

    def __init__(self, resource: str | None) -> None:
        advice = "send the resource's ETag in `If-Match`, or `If-None-Match: *` to create"
        super().__init__("precondition_required", f"the version is missing; {advice}", resource=resource)


class ConflictWithoutWrite(Rejection):
    """The resource has changed while the handler changed no protected row in the guard's transaction."""


def is_about_positions(rejection: Rejection) -> bool:
    """Whether the caller must read the listed resources, which sending a version would not replace."""
    return "resources" in rejection.problem


def from_verdict(verdict: Json) -> Rejection:
    """Describe a refusal by `ringfence.judge`."""
    if verdict.get("failover"):
        detail = "the database has failed over or restarted; retry with the grant of the next renewal"
        return Rejection("busy", detail, field="grant", retry_after_ms=verdict.get("retry_after_ms", 1000))
    if reason := verdict.get("frozen"):
        advice = "after `ringfence unfreeze`, retry with the grant of the next renewal"
        detail = f"agents are frozen ({reason}); {advice}"
        return Rejection("busy", detail, field="grant")
    if verdict.get("policy"):
        detail = (
            "the policies have changed since this grant was signed; "
            "renew the lease, and retry with the new grant"
        )
        return Rejection("busy", detail, field="grant", retry_after_ms=0)
    code = verdict["error"]
    if other := verdict.get("other_cluster"):
        advice = "the service's owner must adopt or discard its records"
        return Rejection(code, f"the key was used under another cluster, {other}; {advice}")
    if verdict.get("other_account"):
        return Rejection(code, "another account has used this key; use a new key")
    members = {name: verdict.get(name) for name in _VERDICT_MEMBERS}
    if verdict.get("detail"):  # A protected table can refuse another resource than the route's.
        members["resource"] = verdict.get("resource")
    if code == "stale_version" and verdict.get("version"):
        members["current_etag"] = f'"{verdict["version"]}"'
    detail = verdict.get("detail") or _VERDICT_DETAILS[code].format_map(verdict)
    current_fence = verdict.get("newer", {}).get("fence")
    kind = ConflictWithoutWrite if verdict.get("wrote_nothing") else Rejection
    rejection = kind(code, detail, current_fence=current_fence, **members)
    rejection._headers = verdict.get("kept_headers") or ()
    return rejection
