"""Compares the way a preset treats each write with its checked-in table."""

import difflib
import json
import os
import subprocess
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from harness import Binaries

TABLES = Path(__file__).with_name("tables")
UPSTREAM = "up"
COLUMNS = "write\tresource\taction\tkind\talso_changes"


@dataclass(frozen=True)
class Request:
    """`path` is the upstream's own, with its query."""

    method: str
    path: str
    body: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)


def explain(
    binaries: Binaries, directory: Path, preset: str, requests: Mapping[str, Request]
) -> dict[str, Any]:
    """Return the plan or the problem of each named request. Nothing is sent."""
    config = directory / "gateway.toml"
    options = ("--preset", preset, "--name", UPSTREAM, "--upstream-url", "https://api.example.test")
    config.write_text(binaries.cli("gateway", "init", *options).stdout)
    for file in (directory / f"{UPSTREAM}.id", directory / f"{UPSTREAM}.secret"):
        file.touch(0o600)
        file.write_text("unused-credential")
    lines = (json.dumps(asdict(each) | {"path": f"/{UPSTREAM}{each.path}"}) for each in requests.values())
    command = [binaries.example("explain"), config]
    done = subprocess.run(command, input="\n".join(lines), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return dict(zip(requests, map(json.loads, done.stdout.splitlines()), strict=True))


def _relative(scope: str) -> str:
    return scope.removeprefix(f"{UPSTREAM}/")


def _target(target: Any) -> str:
    notes = [*target["conditions"], *(f"{condition}?" for condition in target["possible"])]
    if target["is_unbounded"]:
        notes.append("unbounded")
    if target["min_rule_segments"]:
        notes.append(f"rules of {target['min_rule_segments']}+ segments")
    text = f"{_relative(target['scope'])}={','.join(target['actions'])}"
    return f"{text} ({', '.join(notes)})" if notes else text


def columns(plan: Any) -> tuple[str, str, str, str]:
    """Return the resources, the action, the kind and the further targets."""
    if "error" in plan:
        return "-", "-", f"rejected: {plan['error']}", "-"
    resources = " ".join(map(_relative, [plan["resource"], *plan.get("other_resources", [])]))
    kind = "parallel create" if plan.get("creates") else plan["kind"]
    targets = "; ".join(map(_target, plan.get("also_changes", [])))
    return resources, plan.get("action", "-"), kind, targets or "-"


def assert_table(name: str, plans: Mapping[str, Any]) -> None:
    """Compare the plans with `tables/NAME.tsv`, which RINGFENCE_REWRITE=1 regenerates."""
    file = TABLES / f"{name}.tsv"
    rows = [COLUMNS, *("\t".join((write, *columns(plans[write]))) for write in sorted(plans))]
    if os.environ.get("RINGFENCE_REWRITE") == "1":
        file.write_text("\n".join(rows) + "\n")
    changes = "\n".join(difflib.unified_diff(file.read_text().splitlines(), rows, n=0, lineterm=""))
    assert not changes, (
        f"{file.name} is outdated. Add what else these writes change to the preset's table in "
        f"the protocol's effects.toml, then rerun with RINGFENCE_REWRITE=1.\n{changes}"
    )
