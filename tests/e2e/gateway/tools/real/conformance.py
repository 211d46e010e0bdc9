"""The official conformance suite, and the tools that its scenarios call."""

import json
import re
import tempfile
from dataclasses import asdict
from pathlib import Path
from typing import Any

from ...real.support import program, run_client
from ..mock_server import Step
from ..support import returns, tool_table
from .servers import package

TEXT = {"type": "text", "text": "a note"}
IMAGE = {"type": "image", "data": "aW1hZ2U=", "mimeType": "image/png"}
AUDIO = {"type": "audio", "data": "c291bmQ=", "mimeType": "audio/wav"}
RESOURCE = {"type": "resource", "resource": {"uri": "note://a", "mimeType": "text/plain", "text": "a"}}
LOGS = [("info", f"step {number}") for number in range(3)]
NEEDS_SAMPLING = {
    "code": -32021,
    "message": "no sampling",
    "data": {"requiredCapabilities": {"sampling": {}}},
}


def content(*blocks: Any) -> Step:
    return Step(result=json.dumps({"content": blocks}))


WRITES = {
    "test_simple_text": content(TEXT),
    "test_image_content": content(IMAGE),
    "test_multiple_content_types": content(TEXT, IMAGE, RESOURCE),
    "test_error_handling": returns("it failed", isError=True),
    "test_tool_with_logging": Step(logs=LOGS),
    "test_tool_with_progress": Step(progress=[{"progress": value, "total": 100} for value in (0, 50, 100)]),
    "test_missing_capability": Step(error=json.dumps(NEEDS_SAMPLING)),
    "json_schema_2020_12_tool": Step(),
    "mirrored": Step(),
}
READS = {
    "test_audio_content": content(AUDIO),
    "test_embedded_resource": content(RESOURCE),
    "test_streaming_elicitation": Step(),
    "test_logging_tool": Step(logs=LOGS),
    "test_trigger_tool_change": Step(announces=True),
}
SCHEMAS: dict[str, Any] = {
    "mirrored": {"properties": {"region": {"type": "string", "x-mcp-header": "Region"}}},
    "json_schema_2020_12_tool": {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "$defs": {"address": {"$anchor": "address", "type": "string"}},
        "properties": {"to": {"$ref": "#address"}, "cc": {"$ref": "#address"}},
        "allOf": [{"anyOf": [{"required": ["to"]}, {"required": ["cc"]}]}],
        "if": {"required": ["cc"]},
        "then": {"minProperties": 2},
        "else": {"minProperties": 1},
        "additionalProperties": False,
    },
}
MOCK_SETTINGS = {
    "announces": True,
    "steps": {name: asdict(step) for name, step in (WRITES | READS).items()},
    "tools": [
        {"name": name, "description": name, "inputSchema": {"type": "object", **SCHEMAS.get(name, {})}}
        for name in WRITES | READS
    ],
}
TABLES = "".join(
    tool_table("notes", name, f"notes/{name}", 'kind = "read"' if name in READS else "")
    for name in WRITES | READS
)


def run_suite(parent: Path, url: str, token: str, *options: str) -> dict[str, list[Any]]:
    """Return the checks of each server scenario that the options select."""
    node = program("node", "mcp")
    home, preload = Path(tempfile.mkdtemp(dir=parent)), Path(__file__).with_name("with_credential.mjs")
    command = [node, "--import", preload, package("conformance") / "dist/index.js", "server"]
    result = run_client(home, *command, "--output-dir", home, *options, ENDPOINT=url, TOKEN=token)
    reports = {
        re.sub(r"^server-|-\d{4}-\d\d-\d\dT.*", "", file.parent.name): json.loads(file.read_text())
        for file in home.glob("*/checks.json")
    }
    assert reports, result.stdout + result.stderr
    return reports
