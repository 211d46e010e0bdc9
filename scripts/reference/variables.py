"""Finds the environment variables that the program and the SDKs name in their source."""

import re
from collections.abc import Iterator

from harness import REPOSITORY

from . import rust

# Code that no release contains.
TEST_CODE = re.compile(r"\b(?:tests|testkit|scenarios|simulation|planted)\b")
# An S3 storage class, a switch of debug builds, a mistaken name that gets a warning, and GitHub's errors.
IGNORED = {
    "DEEP_ARCHIVE",
    "RINGFENCE_TEST_PORTABLE",
    "RINGFENCE_DATA_DIR",
    "RATE_LIMIT",
    "RATE_LIMITED",
    "SERVICE_UNAVAILABLE",
}

# Each pattern has the template of the name that it finds.
RUST = {
    r'(?<!env!\()(?<!value_name = )"([A-Z][A-Z\d]*(?:_[A-Z\d]+)+|(?:https?|all|no)_proxy)"': r"\1",
    r'\b(?:var|var_os|env|env_remove|inherited|set|environment\.insert)\(\s*"([A-Z]+)"': r"\1",
    r'\("\.[\w./-]+", Some\("([A-Z]+)"': r"\1",
    r"\b(RINGFENCE_\w+)=\{": r"\1",
    r'exporter_variable\("(\w+)"': r"OTEL_EXPORTER_OTLP_\1",
    r"env::temp_dir\b": "TMPDIR",
}
SDK = {
    r'\bvariable\("(\w+)"': r"RINGFENCE_\1",
    r'(?:os\.environ(?:\.get\(|\[)"|os\.getenv\("|process\.env(?:\.|\["))(\w+)': r"\1",
    r'"(\w+)" (?:not )?in os\.environ': r"\1",
}


def find(patterns: dict[str, str], source: str) -> set[str]:
    code = re.sub(r"(?m)^ *(?://|# |\* ).*", "", source)
    found = {match.expand(name) for pattern, name in patterns.items() for match in re.finditer(pattern, code)}
    return found - IGNORED


def sources(*patterns: str) -> Iterator[str]:
    files = (str(file.relative_to(REPOSITORY)) for pattern in patterns for file in REPOSITORY.glob(pattern))
    return (rust.read(file) for file in files if not TEST_CODE.search(file))


def of_clouds() -> set[str]:
    """Return the names and the prefixes by which `gateway add` chooses the variables to store."""
    lists = rust.constants(rust.read("crates/cli/src/services/gateway/pinned.rs"))
    names = re.findall(r"\w+", f"{lists['FAMILIES']} {lists['MODEL_KEYS']}")
    return {re.sub("_$", "_*", name) for name in names}


def of_program() -> set[str]:
    return find(RUST, "".join(sources("src/**/*.rs", "crates/*/src/**/*.rs"))) | of_clouds()


def of_sdks() -> set[str]:
    return find(SDK, "".join(sources("sdk/python/src/**/*.py", "sdk/typescript/src/**/*.ts")))
