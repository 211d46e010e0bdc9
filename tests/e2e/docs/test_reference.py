"""The generated reference pages are current, and the generator rejects source that it cannot read."""

import re

import pytest

from harness import REPOSITORY
from harness.api import HTTP
from reference import configuration, generate, rust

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
        configuration.row(rust.read("src/config/*.rs"), "LimitsConfig", "idle_timeout_ms", "u64", summary)


@pytest.mark.parametrize("expression", ["UNKNOWN", "size_of::<u64>()", "1.5"])
def test_unknown_expression_is_rejected(expression):
    with pytest.raises(ValueError, match="cannot"):
        rust.integer(expression, {})


@pytest.mark.parametrize("prefix", ["", '/// Key.\n#[serde(rename = "other")]\n'])
def test_undocumented_or_renamed_field_is_rejected(prefix):
    with pytest.raises(ValueError):
        list(rust.members(f"pub struct Section {{\n{prefix}pub key: u8,\n}}", "Section"))
