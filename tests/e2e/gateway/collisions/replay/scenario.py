"""Writes captured traffic in the language of tests/scenarios/README.md."""

import json
import re
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import httpx

from harness.gateway import Received, Reply

from ...presets.github_mock import is_discovery
from ..rows import Phase
from ..runner import RIVAL
from .capture import Exchange, Side, Traffic
from .words import encode

# The discovery requests of `exec` and of Kubernetes clients.
DISCOVERY = re.compile(r"/(_ringfence/.*|openapi/.*|version|api(/v1)?|apis(/[^/]+){0,2})(\?.*)?")
DROPPED_REQUEST_HEADERS = re.compile(
    "accept-encoding|accept-language|amz-sdk-request|authorization|connection|content-length|host|"
    "kubectl-session|mcp-session-id|pragma|time-zone|transfer-encoding|x-amz-date|x-stripe-client-.*"
)
KEPT_RESPONSE_HEADERS = re.compile(
    "content-(encoding|range|type)|date|etag|last-modified|link|location|x-amz-(delete-marker|version-id)"
)
PINS = ("if-match", "if-none-match")
# The parts of a rejection on which `runner.check` relies.
EXPLANATION = re.compile(rf"{RIVAL}|outside ringfence|`[^`]+`".encode())
# A replay has other IDs.
RUN_IN_COMMAND = re.compile(rb"(?<=--run) run_\w+`")
# Only the parts of a large S3 object exceed this, and the gateway does not interpret those.
MAX_BODY_BYTES = 1 << 19
SHORTENED_BODY = b"a part of a large object"
# A word of this length gets a variable if a scenario repeats it.
MIN_SHARED_LENGTH = 300


@dataclass
class Step:
    """A command, with the responses that are queued before it and the output after it."""

    began_s: float
    words: list[str]
    queued: list[list[str]] = field(default_factory=list)
    output: list[str] = field(default_factory=list)


def _json_rpc(body: bytes) -> Any:
    """Return the last JSON-RPC message of a body or an event stream, if it has any."""
    lines = [line.removeprefix(b"data:") for line in body.splitlines() if b'"jsonrpc"' in line]
    return json.loads(lines[-1]) if lines else None


def _is_replayed(request: Received) -> bool:
    if (message := _json_rpc(request.body)) or request.path.endswith("/mcp"):
        return bool(message) and message.get("method") == "tools/call"
    return not (DISCOVERY.fullmatch(request.path) or is_discovery(request))


def _message(headers: Mapping[str, str], body: bytes) -> list[str]:
    headers = dict(headers)
    if len(body) > MAX_BODY_BYTES and "x-amz-decoded-content-length" in headers:
        headers["x-amz-decoded-content-length"] = str(len(SHORTENED_BODY))
        body = b"%x\r\n%b%b" % (len(SHORTENED_BODY), SHORTENED_BODY, body[body.rindex(b"\r\n0\r\n") :])
    elif len(body) > MAX_BODY_BYTES:
        body = SHORTENED_BODY
    lines = (encode(f"{name}: {value}".encode()) for name, value in sorted(headers.items()))
    return [*(word for line in lines for word in ("-H", line)), *([encode(body)] if body else [])]


def _request(actor: str, request: Received) -> list[str]:
    headers = {
        name: it for name, it in request.headers.items() if not DROPPED_REQUEST_HEADERS.fullmatch(name)
    }
    if request.method != "LOCK":
        headers.pop("ringfence-lock-ttl-ms", None)
    if "user-agent" in headers:
        # The rest describes the machine.
        headers["user-agent"] = headers["user-agent"].split()[0]
    replica = ["--at", "1"] if request.path.startswith("/v1/") else []
    return [actor, request.method, request.path, *replica, *_message(headers, request.body)]


def _queued_response(request: Received, reply: Reply) -> list[str]:
    conditions = [f"{request.method} {request.path}"]
    conditions += [f"{name}: {request.headers[name]}" for name in PINS if name in request.headers]
    if message := _json_rpc(request.body):
        conditions.append(json.dumps(message["method"]))
    elif request.method == "DELETE" and request.body:
        # The pin of a Kubernetes deletion is in its body.
        conditions.append(encode(request.body))

    headers = {
        name: value
        for name, value in httpx.Headers(reply.headers).items()
        if KEPT_RESPONSE_HEADERS.fullmatch(name) or (request.method, name) == ("HEAD", "content-length")
    }
    options = (word for condition in conditions for word in ("--when", condition))
    return ["upstream", str(reply.status), *options, *_message(headers, reply.body)]


def _request_output(request: Received) -> str:
    message = _json_rpc(request.body)
    label = f" tools/call {message['params']['name']}" if message else ""
    return f"> upstream <- {request.method} {request.path}{label}"


def _response_output(actor: str, reply: Reply) -> Iterator[str]:
    label = httpx.Headers(reply.headers).get("ringfence-error", "")
    if not label and (message := _json_rpc(reply.body)):
        result = message["result"]
        label = "tool error" if result.get("isError") else "result"
        label = result.get("_meta", {}).get("ringfence/error", label)
    yield f"> {actor} <- {reply.status} {label}".rstrip()

    if label == "stale_version":
        for part in dict.fromkeys(EXPLANATION.findall(reply.body)):
            yield from (shlex.join(["contains", "body", encode(RUN_IN_COMMAND.sub(b"", part))]), "> yes")


def _actor_names(traffic: Traffic) -> dict[str, str]:
    """Return a name for the credential of each run."""
    sent = [each for each in traffic.exchanges if each.side == Side.CLIENT]
    rivals = {
        each.request.headers["authorization"]
        for each in sent
        if traffic.phase_at(each.began_s) == Phase.INTERFERE and _is_replayed(each.request)
    }
    credentials = dict.fromkeys(each.request.headers["authorization"] for each in sent)
    agents = iter(["Agent", "NextAgent"])
    return {credential: "Rival" if credential in rivals else next(agents) for credential in credentials}


def _request_step(traffic: Traffic, actor: str, exchange: Exchange) -> Step:
    step = Step(exchange.began_s, _request(actor, exchange.request))
    for each in traffic.exchanges:
        is_caused = each.side == Side.UPSTREAM and exchange.began_s <= each.began_s <= exchange.ended_s
        if is_caused and _is_replayed(each.request):
            step.queued.append(_queued_response(each.request, each.reply))
            step.output.append(_request_output(each.request))
    step.output += _response_output(actor, exchange.reply)
    return step


def _steps(traffic: Traffic) -> list[Step]:
    steps = [Step(at_s, shlex.split(line)) for at_s, line in traffic.commands.items()]
    for credential, actor in _actor_names(traffic).items():
        own = [each for each in traffic.exchanges if each.request.headers.get("authorization") == credential]
        # Even a request that is not replayed shows when its run began, on which the check of a push depends.
        fields = [json.dumps({"name": RIVAL})] if actor == "Rival" else []
        steps.append(Step(own[0].began_s, ["run", actor, *fields]))
        steps += [_request_step(traffic, actor, each) for each in own if _is_replayed(each.request)]
    return sorted(steps, key=lambda step: step.began_s)


def _aliased(traffic: Traffic, text: str) -> str:
    for name, alias in traffic.aliases.items():
        text = text.replace(name, alias)
    return text


def render(traffic: Traffic) -> str:
    """Return the commands of a scenario, with the real gateway's behaviour as their expected output."""
    steps = _steps(traffic)
    counts = Counter(word for step in steps for words in (*step.queued, step.words) for word in words)
    shared = [word for word, count in counts.items() if count > 1 and len(word) >= MIN_SHARED_LENGTH]
    variables = {word: f"text{number}" for number, word in enumerate(shared, 1)}

    lines = [shlex.join(["let", name, word]) for word, name in variables.items()]
    for phase in Phase:
        own = [step for step in steps if traffic.phase_at(step.began_s) == phase]
        lines += [f"# {phase}"] if own else []
        for step in own:
            for words in (*step.queued, step.words):
                quoted = (f"${{{variables[it]}}}" if it in variables else shlex.quote(it) for it in words)
                lines.append(" ".join(quoted))
            lines += step.output
    return _aliased(traffic, "\n".join(lines))


def render_handshakes(traffic: Traffic) -> list[str]:
    """Return the commands with which the fake upstream introduces itself as each MCP server did."""
    lines = {}
    for exchange in traffic.exchanges:
        request, message = exchange.request, _json_rpc(exchange.request.body)
        if exchange.side == Side.UPSTREAM and message and message["method"] in ("initialize", "tools/list"):
            words = [*_queued_response(request, exchange.reply), "--always", "--hidden"]
            lines[request.path, message["method"]] = _aliased(traffic, shlex.join(words))
    return sorted(lines.values())


def render_config(traffic: Traffic) -> str:
    """Return the gateway's configuration, with the address and the secret of the fake upstream."""
    lines = (line.strip() for line in traffic.config.splitlines())
    config = "\n".join(line for line in lines if line and not line.startswith(("#", "listen =")))
    config = re.sub(r"(?m)^url = .*", 'url = "${url}"', config)
    config = re.sub(r'secret_file = "\w+"', 'secret_file = "secret"', config)
    program = r"(\[upstreams\.(\w+)\]\n(?:[^[].*\n)*?)mcp\.command = .*"
    return _aliased(traffic, re.sub(program, r'\1mcp.url = "${url}/\2"', config))
