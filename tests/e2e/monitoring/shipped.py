"""The files in cluster/monitoring."""

import json
from typing import Any

import yaml

from harness import REPOSITORY

DIRECTORY = REPOSITORY / "cluster/monitoring"


def alerts() -> list[Any]:
    groups = yaml.safe_load((DIRECTORY / "alerts.yml").read_text())["groups"]
    return [rule for group in groups for rule in group["rules"]]


def dashboard() -> Any:
    return json.loads((DIRECTORY / "dashboard.json").read_text())


def panels() -> list[Any]:
    return [panel for panel in dashboard()["panels"] if panel["type"] != "row"]


def queries() -> list[str]:
    return [target["expr"] for panel in panels() for target in panel["targets"]]
