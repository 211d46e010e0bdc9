"""The gateway and the nodes export one trace per agent request, if an endpoint is set."""

import secrets
import time
from contextlib import closing

import pytest

from gateway.http_support import SECRET
from harness import reserve_port, wait_until
from harness.api import HTTP

from .collector import Collector

AGENT_SPAN = "00f067aa0ba902b7"
PROJECT, TITLE = "canary-project", "canary title"
STATE = "vendor=t61rcWkgMzE,other=00f067aa"
PROMPT = {"OTEL_BSP_SCHEDULE_DELAY": "50"}


@pytest.fixture
def collector():
    with closing(Collector()) as receiver:
        yield receiver


class System:
    """A node and a gateway with the same variables, and an agent that holds a lease."""

    def __init__(self, deployment, start_gateway, env):
        self.profile = deployment.start(env).create_tenant(deployment.directory / "default")
        [self.node] = deployment.nodes
        self.gateway, self.url = start_gateway(self.profile, env)
        self.run = deployment.run(self.profile)
        self.lease = self.run.acquire(f"tickets/{PROJECT}/**", "optimistic")

    def write(self, flags="01", **more_headers):
        """Create a ticket in a new trace, and return the trace ID."""
        trace = secrets.token_hex(16)
        headers = {"Idempotency-Key": f"canary-{trace}", "traceparent": f"00-{trace}-{AGENT_SPAN}-{flags}"}
        url = f"{self.url}/tracker/projects/{PROJECT}/tickets"
        response = HTTP.post(url, json={"title": TITLE}, headers=self.run.headers | headers | more_headers)
        assert response.status_code == 201, response.text
        return trace

    def stop(self):
        assert (self.gateway.stop(), self.node.process.stop()) == (0, 0)


@pytest.fixture
def start(make_deployment, start_gateway):
    return lambda env: System(make_deployment(size=1), start_gateway, env)


def test_one_trace_spans_the_gateway_the_node_and_the_upstream(start, collector, upstream):
    system = start(
        {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_EXPORTER_OTLP_HEADERS": "team=ops"} | PROMPT
    )
    unsampled, trace = system.write(flags="00"), system.write(tracestate=STATE)
    wait_until("both services export", lambda: len({span.service for span in collector.spans(trace)}) == 2)
    system.stop()
    spans = collector.spans(trace)

    def children(parent):
        return {span.name: span for span in spans if span.parent == parent}

    [root] = children(AGENT_SPAN).values()
    assert (root.service, root.name, root.kind) == ("ringfence-gateway", "POST /tracker", "server")
    calls = children(root.id)
    assert {span.kind for span in calls.values()} == {"client"}
    assert upstream.writes[-1].headers["traceparent"] == f"00-{trace}-{calls.pop('upstream tracker').id}-01"
    assert {"ringfence claim", "ringfence report"} <= calls.keys()
    for name, call in calls.items():
        [served] = children(call.id).values()
        assert (served.service, served.name) == ("ringfence", f"POST /v1/gateway/{name.split()[1]}")

    assert [write.headers.get("tracestate") for write in upstream.writes] == [None, STATE]
    assert {span.state for span in spans} == {STATE}

    assert collector.spans(unsampled) == []
    assert {request.headers["team"] for request in collector.requests} == {"ops"}
    exported = b"".join(request.body for request in collector.requests)
    tokens = [file.read_text().strip() for file in system.profile.parent.rglob("*.token")]
    private = [SECRET, "canary", system.run.token, system.lease["grant"], *tokens]
    assert [text for text in private if text.encode() in exported] == []


@pytest.mark.matrix
def test_queued_spans_are_exported_on_sigterm(start, collector):
    endpoint = f"{collector.url}/v1/traces"
    system = start({"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": endpoint, "OTEL_BSP_SCHEDULE_DELAY": "600000"})
    trace = system.write()
    system.stop()
    assert {span.service for span in collector.spans(trace)} == {"ringfence", "ringfence-gateway"}


@pytest.mark.matrix
def test_without_an_endpoint_no_span_is_started(start, upstream):
    start(PROMPT).write(tracestate=STATE)
    assert not {"traceparent", "tracestate"} & set(upstream.writes[-1].headers)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("variable", "value", "exports"),
    [
        ("OTEL_TRACES_EXPORTER", "none", False),
        ("OTEL_TRACES_EXPORTER", "console", False),
        ("OTEL_TRACES_EXPORTER", "console, otlp", True),
        ("OTEL_TRACES_EXPORTER", "", True),
        ("OTEL_SDK_DISABLED", "true", False),
    ],
)
def test_export_can_be_turned_off(start, collector, variable, value, exports):
    system = start({"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, variable: value} | PROMPT)
    trace = system.write()
    system.stop()
    assert bool(collector.requests) == exports
    assert len({span.service for span in collector.spans(trace)}) == (2 if exports else 0)


@pytest.mark.matrix
def test_a_malformed_tracestate_does_not_break_the_trace(start, collector, upstream):
    system = start({"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url} | PROMPT)
    trace = system.write(tracestate="not a list")
    system.stop()
    assert len({span.service for span in collector.spans(trace)}) == 2
    assert trace in upstream.writes[-1].headers["traceparent"]


@pytest.mark.matrix
@pytest.mark.parametrize("failure", ["refuses", "hangs"])
def test_a_dead_collector_delays_no_request(start, collector, failure):
    for _ in range(100):
        collector.hold()
    endpoint = collector.url if failure == "hangs" else f"http://127.0.0.1:{reserve_port()}"
    small_queue = {"OTEL_BSP_MAX_QUEUE_SIZE": "4", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "2"}
    system = start({"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint} | PROMPT | small_queue)
    started = time.monotonic()
    for _ in range(10):
        system.write()
    assert time.monotonic() - started < 10, "as slow as one export timeout"
    system.stop()
