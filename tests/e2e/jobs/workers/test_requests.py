"""The requests of a job, which are the same in every SDK."""

import re

import pytest

WRITES = 5
# The requests of a job to the cluster, and in capitals those to its service: before, in and after the steps.
SEQUENCES = {
    "guard": ("take", "send WRITE end", "LOOKUP finish"),
    "explicit": ("take", "send WRITE end", "finish"),
}


def label(request):
    if request.path.endswith("/history"):
        [event] = request.json()["event"]
        return event
    if action := re.fullmatch(r"/v1/assignments/\w+/?(\w*)", request.path):
        return action[1] or "read"
    return request.path


@pytest.mark.matrix_except("rust-guard")
@pytest.mark.parametrize("kind", SEQUENCES)
def test_job_makes_exactly_these_requests(kind, shop, order, relay):
    def note_cluster(request):
        # Renewals and revocations depend on the time.
        if not request.path.startswith(("/v1/leases", "/v1/revocations")):
            sent.append(label(request))

    def note_service(request):
        sent.append("LOOKUP" if "Ringfence-Lookup" in request.headers else "WRITE")
        return shop.forward(request)

    sent, relay.before, shop.front.default = [], note_cluster, note_service
    with order.take(url=relay.url, routing=[]) as lease:
        for number in range(WRITES):
            order.step(lease, f"write{number}")

    before, step, after = SEQUENCES[kind]
    assert " ".join(sent) == " ".join([before, *[step] * WRITES, after])
