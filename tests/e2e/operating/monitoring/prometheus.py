"""A Prometheus server that evaluates the shipped rules with every duration divided by one factor."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from gateway.real.support import program
from harness import Process, reserve_port, wait_until
from harness.api import HTTP

from .shipped import groups

# The scrape and evaluation interval that `cluster init` configures.
INTERVAL_S = 15
UNIT_S = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def scale(text: str, speed: int) -> str:
    """Shorten each duration literal. Plain numbers, such as the age of a backup, stay as they are."""
    return re.sub(r"\b(\d+)([smhd])\b", lambda m: f"{int(m[1]) * UNIT_S[m[2]] * 1000 // speed}ms", text)


def target_group(name: str, url: str) -> Any:
    scheme, address = url.split("://")
    job = "ringfence-gateway" if name == "gateway" else "ringfence"
    return {"targets": [address], "labels": {"job": job, "instance": name, "__scheme__": scheme}}


class Prometheus:
    """`targets` maps instance names to URLs."""

    def __init__(self, directory: Path, speed: int, ca_file: Path, targets: Mapping[str, str]) -> None:
        self._directory = directory
        self._address = f"127.0.0.1:{reserve_port()}"
        directory.mkdir()
        interval = scale(f"{INTERVAL_S}s", speed)
        job = {"file_sd_configs": [{"files": ["targets.json"]}], "tls_config": {"ca_file": str(ca_file)}}
        config = {
            "global": {"scrape_interval": interval, "evaluation_interval": interval},
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{"job_name": "all", **job}],
        }
        (directory / "prometheus.yml").write_text(json.dumps(config))
        (directory / "alerts.yml").write_text(scale(json.dumps({"groups": groups()}), speed))
        self._write_targets(targets)
        flags = [f"--web.listen-address={self._address}", "--query.lookback-delta=" + scale("5m", speed)]
        flags += [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/data"]
        self.process = Process([program("prometheus", "prometheus"), *flags], directory / "prometheus")

    def _write_targets(self, targets: Mapping[str, str]) -> None:
        temporary = self._directory / "targets.new"
        temporary.write_text(json.dumps([target_group(*target) for target in targets.items()]))
        temporary.replace(self._directory / "targets.json")

    def scrape(self, targets: Mapping[str, str]) -> None:
        """Replace the targets, and wait until that has taken effect."""
        self._write_targets(targets)
        wait_until("Prometheus is ready", lambda: HTTP.get(f"http://{self._address}/-/ready").is_success)
        wait_until("the targets are scraped", lambda: self.labels("up", "instance") == targets.keys())

    def call(self, path: str, **parameters: Any) -> Any:
        response = HTTP.get(f"http://{self._address}/api/v1/{path}", params=parameters)
        assert response.is_success, f"{parameters}: {response.text}"
        return response.json()["data"]

    def labels(self, query: str, label: str) -> set[str]:
        return {series["metric"][label] for series in self.call("query", query=query)["result"]}
