"""The series and the expected alerts of one scenario, and their conversion to a test for promtool."""

import json
import lzma
from collections.abc import Collection
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from .prometheus import INTERVAL_S

DIRECTORY = Path(__file__).parent / "recorded"
SUFFIX = ".json.xz"
FIRING = 'alertstate="firing"'
UNIX_TIMES = ("_timestamp_seconds", "_certificate_expiry_seconds")


def recorded() -> list[str]:
    return sorted(file.name.removesuffix(SUFFIX) for file in DIRECTORY.glob(f"*{SUFFIX}"))


@dataclass
class Recording:
    """Times are in the rules' own seconds since the start, and samples are INTERVAL_S apart."""

    # Each time with the alerts that must fire then. An empty list means that none may fire.
    checkpoints: list[tuple[int, list[str]]] = field(default_factory=list)
    # Alerts that may also fire during an incident.
    side_effects: list[str] = field(default_factory=list)
    # Alerts that the recording machine itself caused.
    ignored: list[str] = field(default_factory=list)
    # The metrics that were requested, including those without a series.
    metrics: list[str] = field(default_factory=list)
    series: dict[str, str] = field(default_factory=dict)

    @classmethod
    def load(cls, name: str) -> "Recording":
        return cls(**json.loads(lzma.decompress((DIRECTORY / f"{name}{SUFFIX}").read_bytes())))

    def save(self, name: str) -> None:
        text = json.dumps(asdict(self), indent=1)
        (DIRECTORY / f"{name}{SUFFIX}").write_bytes(lzma.compress(text.encode()))

    @property
    def expected(self) -> set[str]:
        return {alert for _, alerts in self.checkpoints for alert in alerts}

    @property
    def allowed(self) -> set[str]:
        return {*self.expected, *self.side_effects, *self.ignored}

    def add_series(self, series: Any, start_s: float, step_s: float) -> None:
        """Add one result of a range query."""
        labels = dict(series["metric"])
        name = labels.pop("__name__")
        # promtool's clock starts at 0.
        shift = start_s if name.endswith(UNIX_TIMES) else 0
        samples = {round((at - start_s) / step_s): float(value) - shift for at, value in series["values"]}
        values = (
            f"{samples[step]:.12g}" if step in samples else "stale" if step - 1 in samples else "_"
            for step in range(max(samples) + 2)
        )
        selector = ",".join(f'{label}="{value}"' for label, value in labels.items())
        self.series[f"{name}{{{selector}}}"] = " ".join(values)

    def to_test(self, without: Collection[str] = ()) -> Any:
        """Return the test for promtool. `without` names the metrics to leave out."""
        end_s, _ = self.checkpoints[-1]
        others = f'count_over_time(ALERTS{{{FIRING},alertname!~"{"|".join(self.allowed)}"}}[{end_s}s])'
        checks = [_check(end_s, others, [])]
        for at_s, alerts in self.checkpoints:
            matcher = f'=~"{"|".join(alerts)}"' if alerts else f'!~"{"|".join(self.ignored)}"'
            checks.append(_check(at_s, f"ALERTS{{{FIRING},alertname{matcher}}}", alerts))
        inputs = [
            {"series": series, "values": values}
            for series, values in self.series.items()
            if series.partition("{")[0] not in without
        ]
        return {"interval": f"{INTERVAL_S}s", "input_series": inputs, "promql_expr_test": checks}


def _check(at_s: int, query: str, alerts: list[str]) -> Any:
    samples = [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in alerts]
    return {"eval_time": f"{at_s}s", "expr": f"group by (alertname) ({query})", "exp_samples": samples}
