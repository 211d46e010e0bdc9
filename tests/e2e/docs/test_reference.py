"""The generated reference pages are current, and the generator rejects source that it cannot read."""

import re

import pytest

from harness import REPOSITORY
from harness.api import HTTP
from reference import configuration, environment, gateway, generate, rust, variables

from .pages import read


def test_generated_pages_are_current(cluster):
    for path, text in generate(cluster).items():
        assert (REPOSITORY / path).read_text(encoding="utf-8") == text, (
            f"{path} is stale; run scripts/generate-reference"
        )


def test_exported_metrics_have_the_documented_type(cluster):
    cluster.run().acquire("release/prod-eu")
    exported = set(re.findall(r"# TYPE (\w+) (\w+)", HTTP.get(f"{cluster.urls[0]}/metrics").text))
    assert exported
    assert exported <= set(re.findall(r"\| `(\w+)` \| (\w+) \|", read("reference/metrics.md")))


@pytest.mark.parametrize("summary", ["Timeout.", "Timeout. Default: 1."])
def test_missing_or_wrong_default_is_rejected(summary):
    with pytest.raises(ValueError, match="default"):
        configuration.row(
            rust.read("crates/config/src/*.rs"), "LimitsConfig", "idle_timeout_ms", "u64", summary
        )


@pytest.mark.parametrize("expression", ["UNKNOWN", "size_of::<u64>()", "1.5"])
def test_unknown_expression_is_rejected(expression):
    with pytest.raises(ValueError, match="cannot"):
        rust.integer(expression, {})


@pytest.mark.parametrize("prefix", ["", '/// Key.\n#[serde(rename = "other")]\n'])
def test_undocumented_or_renamed_field_is_rejected(prefix):
    with pytest.raises(ValueError):
        list(rust.members(f"pub struct Section {{\n{prefix}pub key: u8,\n}}", "Section"))


@pytest.mark.parametrize(
    ("key", "right", "wrong"), [("drain_ms", "60,000", "6,000"), ("spool_bytes", "16 GiB", "16 MiB")]
)
def test_wrong_default_of_a_gateway_key_is_rejected(key, right, wrong):
    assert gateway.row(gateway.read(), key, "u64", f"Limit. Default: {right}.")[2] == right
    with pytest.raises(ValueError, match="default"):
        gateway.row(gateway.read(), key, "u64", f"Limit. Default: {wrong}.")


def test_gateway_table_without_a_section_is_rejected():
    with pytest.raises(ValueError, match="no section"):
        gateway.row("struct Retry {\n    count: u8,\n}", "retry", "Option<Retry>", "Retries.")


@pytest.mark.parametrize(
    ("patterns", "source", "expected"),
    [
        (variables.RUST, 'env::var_os("EDITOR"); #[arg(env = "A_B", value_name = "C_D")]', {"EDITOR", "A_B"}),
        (variables.RUST, '// env::var("A_B")\nenv!("CARGO_PKG_NAME"); get("GET")', set()),
        (variables.SDK, 'variable("A"); os.environ.get("B"); process.env.C', {"RINGFENCE_A", "B", "C"}),
    ],
)
def test_variables_are_found_in_source(patterns, source, expected):
    assert variables.find(patterns, source) == expected


@pytest.mark.matrix
@pytest.mark.parametrize(("name", "error"), [("NEW", "the code uses"), ("RINGFENCE_DIR", "no code uses")])
def test_variable_that_only_the_code_or_only_the_page_has_is_rejected(monkeypatch, name, error):
    changed = variables.of_sdks() ^ {name}
    monkeypatch.setattr(variables, "of_sdks", lambda: changed)
    with pytest.raises(ValueError, match=rf"{error} \['{name}'\]"):
        list(environment.render({"ringfence": ""}))
