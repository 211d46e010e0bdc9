"""A redelivered job's writes find their keys, although its attempts differ."""

from uuid import uuid4

import pytest
import requests
import ringfence

from harness.gateway import Reply
from harness.selection import in_ci

from .senders import SENDERS

# Each letter adds a member, and `!` is a write that the service rejects. An attempt's results are
# `w` (written), `r` (replayed), `c` (conflict) and `!`.
JOBS = {
    "continues after a rejection": [("!b", "!w"), ("!bc", "crw"), ("!bc", "crr")],
    "is right the first time": [("!b", "!w"), ("bc", "rw")],
    "is worded differently": [("!b", "!w"), ("Bc", "cw")],
    "errs only later": [("b", "w"), ("!b", "cr")],
    "repeats a write on purpose": [("!b", "!w"), ("!bb", "crw")],
    "has many rejections": [("abcdefg", "w" * 7), ("!" * 7 + "abcdefg", "c" * 7 + "r" * 7)],
    "has many new wordings": [("abcdefg!h", "w" * 7 + "!w"), ("ABCDEFG!h", "c" * 8 + "r")],
}


def result(response):
    if response.status_code == 200:
        return "r" if response.headers["Idempotency-Replayed"] == "true" else "w"
    return {"stale_version": "!", "fingerprint_conflict": "c"}[response.json()["error"]]


def conflict(state="succeeded"):
    code = "fingerprint_conflict"
    return Reply(422, {"error": code, "state": state}, headers={"Ringfence-Error": code})


@pytest.mark.parametrize("library", in_ci(["httpx", "httpx-async", "requests"], "httpx"))
def test_guard_executes_each_write_once(cluster, tenant, client, make_service, library):
    service = make_service("groups", cluster, "--tenant", tenant.name)

    def add(url, auth, member):
        headers = {"If-Match": '"99"'} if member == "!" else {}
        return result(SENDERS[library]("POST", url, json={"member": member}, headers=headers, auth=auth))

    for job, attempts in JOBS.items():
        group = uuid4()
        assignment, url = client.assign(job, f"group/{group}"), f"{service.url}/v1/groups/{group}/members"
        for members, results in attempts:
            auth = ringfence.GuardAuth(lease := client.take(assignment).acquire())
            assert requests.put(url, json={"members": ["ann"]}, headers={"If-None-Match": "*"}, auth=auth).ok
            assert "".join(add(url, auth, member) for member in members) == results, job
            lease.release()


@pytest.mark.parametrize("library", ["httpx", "httpx2-async", "requests"])
@pytest.mark.parametrize("target", ["guard", "gateway"])
def test_search_survives_errors_and_has_a_limit(client, upstream, library, target):
    with client.take(client.assign("job-1", "item/1")) as lease:
        auth = ringfence.GuardAuth(lease)
        if target == "gateway":
            auth = ringfence.GatewayAuth(lease, url=upstream.url)
        numbers = {f'"{lease.key(f"POST / {n}")}"': n for n in range(20)}

        def tried(body, *replies):
            start = len(upstream.requests)
            upstream.script(*replies)
            SENDERS[library]("POST", upstream.url, json=body, auth=auth)
            return [numbers[each.headers["Idempotency-Key"]] for each in upstream.requests[start:]]

        assert tried("a", conflict()) == [1]
        assert tried("b", Reply(400)) == tried("c", Reply(502)) == [1]
        assert tried("c", conflict(), Reply(502)) == [1, 2]
        assert tried("c", conflict("failed"), Reply()) == [2, 3]
        upstream.default = lambda _: conflict()
        assert [tried(body) for body in range(8)][-1] == [1, 4, 5, 8, 9, 10, 11]
