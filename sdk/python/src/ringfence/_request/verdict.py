"""Applies the table of proofs to the response of a write. The other clients have the same steps."""

from typing import Any, Literal, NamedTuple

from .._keys.write_keys import Earlier, KeyState
from .proof_table import CODES, RULES, STATUSES
from .responses import field_of, is_replay, is_success

Evidence = Literal["done", "rejected", "spent", "unknown"]
_OPEN_STATES = ("running", "unknown")


class _Rule(NamedTuple):
    effect: str
    covers_earlier: bool
    keeps_key: bool
    is_lost: bool
    is_waitable: bool


_RULES = {proof: _Rule(*values) for proof, values in RULES.items()}


class Verdict(NamedTuple):
    evidence: Evidence
    """The effect of this copy. `done` and `spent` can also describe an earlier request with its key."""
    key: KeyState
    needs_resend: bool = False
    """Whether `retry_on_conflict` sends the same request again."""
    is_conflict: bool = False
    """Whether it otherwise calls its function again."""
    binds_key: bool = False
    """Whether its later writes need this key, because another send may still arrive."""
    is_stored: bool = False
    """Whether the target has an outcome for the key, so that no further send can take effect."""


def verdict_of(response: Any, earlier: Earlier = "unseen") -> Verdict:
    if is_success(response):
        return Verdict("done", "free", is_stored=True)

    headers, status = response.headers, response.status_code
    code, proof = _code_and_proof(response)
    state, named_state = headers.get("Ringfence-State"), field_of(response, "state") if code else None
    is_conflict = code in ("stale_version", "busy") or (status == 412 and state is not None)

    # The state of an operation counts for more than the error of one copy.
    if state in _OPEN_STATES or named_state in _OPEN_STATES:
        proof = "Lost" if code == "busy" or (code and _RULES[proof].is_lost) else "Unresolved"
    elif _RULES[proof].effect == "ByState":
        first = named_state or state
        evidence: Evidence = "done" if first == "succeeded" else "spent" if first else "unknown"
        return Verdict(evidence, "free", is_stored=True)
    elif state == "failed" or "canceled" in (state, named_state):
        # An SSH command or an MCP tool that has failed may have done part of its work.
        if status < 300 or field_of(response, "exit_status") is not None:
            return Verdict("unknown", "free", is_stored=True)
        return Verdict("rejected", "free", is_conflict=is_conflict, is_stored=True)
    elif state:
        proof = "Unresolved" if state == "succeeded" else "Pending"
    elif proof == "Busy" and earlier != "none":
        proof = "Inconclusive"

    rule = _RULES[proof]
    is_stored = is_replay(response) or "Ringfence-Outcome" in headers
    if is_stored:
        keeps_key = rule.keeps_key and not is_replay(response)
        rule = rule._replace(covers_earlier=True, keeps_key=keeps_key, is_lost=False)
    return _apply(rule, earlier, is_conflict, is_stored)


def _apply(rule: _Rule, earlier: Earlier, is_conflict: bool, is_stored: bool) -> Verdict:
    is_unknown, is_unsettled = rule.effect == "Unknown", earlier == "lost" and not rule.covers_earlier
    key: KeyState = "free"
    if is_unsettled or (is_unknown and rule.keeps_key):
        key = "open"
    elif rule.keeps_key or (earlier == "pending" and not rule.covers_earlier):
        key = "pending"
    return Verdict(
        "unknown" if is_unknown else "rejected",
        key,
        needs_resend=rule.is_lost or is_unsettled,
        is_conflict=is_conflict and not is_unknown,
        binds_key=not is_stored and (earlier == "lost" or rule.effect == "NoneIfOnlyCopy"),
        is_stored=is_stored,
    )


def _code_and_proof(response: Any) -> tuple[str | None, str]:
    if code := response.headers.get("Ringfence-Error"):
        return code, CODES[code][2] if code in CODES else "Inconclusive"

    # An application's own error can have a member `error` too.
    status = response.status_code
    code = field_of(response, "error") if status >= 400 else None
    if not (isinstance(code, str) and code in CODES and CODES[code][0] == status):
        return None, _proof_of_status(status)
    # A guard checks the grant before it takes a lock, so no other send has caused this error.
    if code == "busy" and field_of(response, "field") == "grant":
        return code, "Unavailable"
    return code, CODES[code][1]


def _proof_of_status(status: int) -> str:
    return next((proof for first, proof in reversed(STATUSES) if first <= status), "Inconclusive")


def is_lost_status(status: int) -> bool:
    """Return whether a proxy gives this status in place of a response that it has lost."""
    return _RULES[_proof_of_status(status)].is_lost


def is_waitable(response: Any) -> bool:
    """Return whether a later resend under the same key can clear an error of the gateway."""
    entry = CODES.get(response.headers.get("Ringfence-Error"))
    return entry is not None and _RULES[entry[2]].is_waitable
