"""Concurrent single renewals share log entries, and nothing else."""

import json
import socket
from contextlib import ExitStack
from http.client import HTTPResponse
from urllib.parse import urlsplit

from harness import wait_until

CLIENTS = 8


def test_each_merged_renewal_has_its_own_caller_result_and_audit_record(make_cluster):
    cluster = make_cluster()
    follower = next(node for node in cluster.nodes if node is not cluster.leader())
    runs = [cluster.run() for _ in range(CLIENTS)]
    leases = [run.acquire(f"item/{number}")["id"] for number, run in enumerate(runs)]
    # The last run names the lease of the first.
    calls = list(zip(runs, [*leases[:-1], leases[0]], strict=True))
    rounds = []

    def renew_at_once():
        with ExitStack() as stack:
            address = urlsplit(follower.url)
            sockets = [
                stack.enter_context(socket.create_connection((address.hostname, address.port))) for _ in calls
            ]
            for connection, (run, lease) in zip(sockets, calls, strict=True):
                head = f"Host: node\r\nAuthorization: Bearer {run.token}\r\nContent-Length: 0"
                connection.sendall(f"POST /v1/leases/{lease}/renew HTTP/1.1\r\n{head}\r\n\r\n".encode())
            responses = [stack.enter_context(HTTPResponse(connection)) for connection in sockets]
            for response in responses:
                response.begin()
            bodies = [json.load(response) for response in responses]
        assert [body.get("id") or body["error"] for body in bodies] == [*leases[:-1], "forbidden"]
        rounds.append({response.headers["ringfence-revision"] for response in responses})
        return len(rounds[-1]) == 1

    wait_until("the renewals share an entry", renew_at_once)
    auditor = cluster.role("auditor")

    def audited():
        items = auditor.call(
            "GET", "/v1/audit?limit=1000&run=" + runs[-1].call("GET", f"/v1/leases/{leases[-1]}")["run"]
        )
        found = [(each["lease"], each["error"]) for each in items["items"] if each["event"] == "lease.renew"]
        return found == [(leases[0], "forbidden")] * len(rounds)

    wait_until("each rejected renewal has a record of its caller", audited)
