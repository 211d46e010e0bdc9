"""Reads and compares the state that the API shows."""

from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import parse_qsl

from harness import Api

from .workload import Json

# These fields are computed from the clock for each response.
VOLATILE = {"expires_in_ms", "expires_at", "waited_ms", "grant", "statement"}
# The state has the cause, from which the API words this `detail` or `reason` for each response.
REWORDED = {
    "another copy may still land,": "the upstream may still apply it,",
    "writing from a copy without": "writing from a read without",
    "before writing it": "before writing it, and decide again",
    " again and redo the change": " again and decide again",
}
MAX_DETAIL = 256
# The limit of a `detail` cuts both wordings of this advice, so only their starts are known.
CUT_ADVICE = ("; check the upstream and run `ringfence op resolve`", "; ask a person to check the upstream")
# Release 0.2.0 did not know this credential, which the API hides in each response.
NOW_HIDDEN = ("github_token=b", "github_token=(hidden)")
HIDDEN_CALL = {"$gateway": None}
HIDDEN_PARTS = ("command", "result", "evidence", "summary", "effect")


def stable(value: Any) -> Any:
    """Return a JSON value without the fields that differ between two reads of one state."""
    if isinstance(value, dict):
        return {
            name: stable(item)
            for name, item in value.items()
            if name not in VOLATILE and not (name == "token" and "." in str(item))
        }
    return [stable(item) for item in value] if isinstance(value, list) else value


def visible_state(urls: Sequence[str], tokens: Mapping[str, str]) -> Json:
    """Return everything that a tenant can list, its audit records included."""
    state = {"policies": Api(urls, tokens["admin"]).call("GET", "/v1/policies")}
    leases = [f"leases?state={name}&" for name in ("held", "ended")]
    for query in ("runs?", *leases, "operations?", "approvals?", "tokens?", "audit?"):
        api = Api(urls, tokens["auditor" if query in ("operations?", "approvals?", "audit?") else "admin"])
        name, _, filters = query.partition("?")
        items = api.items(f"/v1/{name}", limit=1000, **dict(parse_qsl(filters)))
        assert items, f"{query} has no items"
        state[query[:-1]] = stable(items)
    return state


def assert_preserved(old: Any, new: Any, at: str = "") -> None:
    """Assert that two JSON values are equal, except that objects may have gained fields."""
    if isinstance(old, dict) and isinstance(new, dict):
        # Releases before 0.1.2 stored the `to_state` of a receipt, but showed null.
        if old.get("event") == "target.receipt" and old.get("to_state") is None:
            old = {name: item for name, item in old.items() if name != "to_state"}
        # An admin has recorded the fixtures, and did not see these parts of a gateway's call.
        if old.get("command") == HIDDEN_CALL:
            old = {name: item for name, item in old.items() if name not in HIDDEN_PARTS}
        for name, item in old.items():
            assert name in new, f"{at}/{name} is missing in {new}"
            assert_preserved(item, new[name], f"{at}/{name}")
    elif isinstance(old, list) and isinstance(new, list):
        assert len(old) == len(new), f"{at} had {len(old)} items and has {len(new)}; the last: {new[-1:]}"
        for index, (before, after) in enumerate(zip(old, new, strict=True)):
            assert_preserved(before, after, f"{at}/{index}")
    elif at.endswith(("/detail", "/reason")) and isinstance(old, str) and CUT_ADVICE[0] in old:
        start = old.partition(CUT_ADVICE[0])[0] + CUT_ADVICE[1]
        assert new == old or new.startswith(start), f"{at} was {old!r} and is {new!r}"
    elif at.endswith(("/detail", "/reason")) and isinstance(old, str):
        assert new in _wordings(old), f"{at} was {old!r} and is {new!r}"
    elif at.endswith("/$gateway/request"):
        assert new in (old, old.replace(*NOW_HIDDEN)), f"{at} was {old!r} and is {new!r}"
    else:
        assert old == new, f"{at} was {old!r} and is {new!r}"


def _wordings(old: str) -> set[str]:
    """Return the texts that the cause of an earlier release's `detail` can have today."""
    wordings = {old}
    for before, after in REWORDED.items():
        wordings |= {each.replace(before, after) for each in wordings}
        # The limit may have cut the text inside the reworded part.
        if len(old) == MAX_DETAIL:
            starts = [before[:end] for end in range(1, len(before)) if old.endswith(before[:end])]
            wordings |= {(old.removesuffix(start) + after)[:MAX_DETAIL] for start in starts}
    return wordings


def replay(urls: Sequence[str], request: Json) -> Json:
    """Retry a request from `Workload.keyed`, assert that it is a replay, and return the response."""
    response = Api(urls, request["token"]).send("POST", request["path"], request["body"], request["key"])
    context = f"{request['path']} {request['body']}: {response.status_code} {response.text}"
    assert response.is_success and response.headers.get("idempotency-replayed") == "true", context
    assert response.json()["id"] == request["response"]["id"], context
    return {"status": response.status_code, "body": stable(response.json())}
