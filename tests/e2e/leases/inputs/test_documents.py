"""YAML scalars and text encodings."""

import json
import re

import pytest

CREATE = ("op", "create", "--key", "5f0c1d9e-charge-invoice", "--file")
DOCUMENTS = {
    "plan": (("plan",), {"jobs": [{"name": "caf\u00e9", "write_set": [{"scope": "a/b", "mode": "shared"}]}]}),
    "policy": (("policy", "check"), {"rules": [{"scope": "a/**", "approval": "per_operation"}]}),
    "operation": (CREATE, {"resource": "a/b", "action": "charge", "command": {"for": "caf\u00e9"}}),
}


@pytest.fixture
def operation_file(tmp_path):
    def write(scalar):
        file = tmp_path / "operation.yaml"
        file.write_text(f"resource: invoice/a\naction: charge\ncommand:\n  value: {scalar}\n")
        return file

    return write


def test_each_yaml_scalar_keeps_its_value(tenant, operation_file):
    values = {text: text for text in ("NO", "yes", "on", "Off", "y", "2030-01-31", "12:30", "1.2.3")}
    values |= {text: json.loads(text) for text in ("true", "false", "null", "0", "-12", "1.5", '"0042"')}
    file = operation_file("".join(f"\n    - item: {text}" for text in values))

    stored = [each["item"] for each in tenant.cli_json(*CREATE, file)["command"]["value"]]
    assert [(each, type(each)) for each in stored] == [(each, type(each)) for each in values.values()]


@pytest.mark.matrix_except("0755", "2.10")
@pytest.mark.parametrize("scalar", ["0089", "0755", "2.10", "12e3", "0x1F", "+4712345678", "1" * 25])
def test_a_number_that_would_change_is_rejected_with_its_line(scalar, tenant, operation_file):
    result = tenant.cli(*CREATE, operation_file(scalar))
    assert tenant.operations() == []
    assert result.returncode in (1, 2)
    assert scalar in result.stderr
    assert re.search(r"line 4\b|:4:", result.stderr)


# One function decodes every document before it is parsed.
@pytest.mark.matrix_except("plan-json-utf-8", "policy-yaml-utf-16-be")
@pytest.mark.parametrize(
    ("kind", "suffix", "encoding"),
    [
        ("plan", "json", "utf-8"),
        ("plan", "yaml", "utf-16-le"),
        ("policy", "json", "utf-16-le"),
        ("policy", "yaml", "utf-16-be"),
        ("operation", "json", "utf-16-be"),
        ("operation", "yaml", "utf-8"),
    ],
)
def test_a_file_with_a_byte_order_mark_is_decoded(kind, suffix, encoding, tenant, tmp_path):
    command, document = DOCUMENTS[kind]
    file, text = tmp_path / f"document.{suffix}", json.dumps(document, indent=2, ensure_ascii=False)
    file.write_text(text, "utf-8")
    plain = tenant.cli_json(*command, file)
    file.write_text(f"\ufeff{text}\n", encoding, newline="\r\n")
    marked = tenant.cli_json(*command, file)
    volatile = {"outcome": None, "revision": None}
    assert marked | volatile == plain | volatile


@pytest.mark.parametrize("name", ["policy.yaml", "policy.json"])
def test_a_no_break_space_is_named_unless_it_is_quoted(name, tenant, tmp_path):
    file, text = (
        tmp_path / name,
        '{"rules": [\n  {"scope": "a/**", "show": ["/a\u00a0"], "approval": "per_operation"}]}',
    )
    file.write_text(text, "utf-8")
    tenant.cli_json("policy", "check", file)
    file.write_text(text.replace('"scope": ', '"scope":\u00a0'), "utf-8")
    assert "line 2: column 12 has a no-break space (U+00A0)" in tenant.cli("policy", "check", file).stderr


def test_an_unknown_encoding_is_rejected(tenant, operation_file):
    file = operation_file("cafe")
    file.write_bytes(file.read_bytes().replace(b"cafe", b"caf\xe9"))
    assert "UTF-8" in tenant.cli(*CREATE, file).stderr
    assert tenant.operations() == []
