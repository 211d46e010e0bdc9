"""An OTLP/HTTP receiver that decodes with the official schema."""

import ssl
from dataclasses import dataclass

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1 import trace_pb2

from harness.gateway import MockUpstream, Reply


@dataclass(frozen=True)
class Span:
    service: str
    name: str
    kind: str
    trace: str
    id: str
    parent: str
    state: str


class Collector(MockUpstream):
    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        super().__init__(tls)
        self.default = Reply(200, headers={"Content-Type": "application/x-protobuf"})

    def spans(self, trace: str) -> list[Span]:
        found = []
        for request in list(self.requests):
            assert (request.path, request.headers["content-type"]) == ("/v1/traces", "application/x-protobuf")
            for group in ExportTraceServiceRequest.FromString(request.body).resource_spans:
                resource = {each.key: each.value.string_value for each in group.resource.attributes}
                for span in (span for scope in group.scope_spans for span in scope.spans):
                    assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
                    kind = trace_pb2.Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_").lower()
                    ids = span.trace_id.hex(), span.span_id.hex(), span.parent_span_id.hex()
                    found.append(Span(resource["service.name"], span.name, kind, *ids, span.trace_state))
        return [span for span in found if span.trace == trace]
