"""The files in cluster/monitoring."""

import json
import re
from typing import Any

import yaml

from harness import REPOSITORY

DIRECTORY = REPOSITORY / "cluster/monitoring"


def groups() -> Any:
    return yaml.safe_load((DIRECTORY / "alerts.yml").read_text())["groups"]


def rules() -> list[Any]:
    return [rule for group in groups() for rule in group["rules"]]


def alerts() -> list[Any]:
    return [rule for rule in rules() if "alert" in rule]


def rule_metrics() -> set[str]:
    """Return the names of the scraped metrics that the rules read."""
    return {name for rule in rules() for name in re.findall(r"(\w+)\{job", rule["expr"])}


def dashboard() -> Any:
    return json.loads((DIRECTORY / "dashboard.json").read_text())


def panels() -> list[Any]:
    return [panel for panel in dashboard()["panels"] if panel["type"] != "row"]


def queries() -> list[str]:
    return [target["expr"] for panel in panels() for target in panel["targets"]]
