"""Assertions about the alerts of a running Prometheus, which also become a recording's checkpoints."""

import time
from collections.abc import Callable, Collection

from .prometheus import INTERVAL_S, Prometheus
from .recording import FIRING, Recording
from .shipped import rule_metrics

# The disk of the machine that runs the tests can cause these.
MACHINE_ALERTS = {"RingfenceDiskFilling", "RingfenceDiskSlow"}
TIMEOUT_S = 180


class Watch:
    """Begins once only the `active` alerts are left. Its minutes pass `speed` times faster."""

    def __init__(self, prometheus: Prometheus, speed: int, active: Collection[str] = ()) -> None:
        self._prometheus = prometheus
        self._speed = speed
        self._recording = Recording(metrics=sorted(rule_metrics()))
        self._wait("the start has settled", lambda: self._names("ALERTS") <= {*MACHINE_ALERTS, *active})
        self._start_s = round(time.time(), 3)
        self.pass_minutes(1)

    def pass_minutes(self, minutes: float) -> None:
        time.sleep(60 * minutes / self._speed)

    def fires(self, *alerts: str, maybe: Collection[str] = ()) -> None:
        """Wait until these alerts fire. From now on, those in `maybe` may fire too."""
        self._recording.side_effects += maybe
        self._wait(f"{alerts} fire", lambda: self._names(f"ALERTS{{{FIRING}}}") >= set(alerts))
        self._add_checkpoint(alerts)

    def is_quiet(self) -> None:
        """Wait until no alert is firing or pending."""
        self._wait("no alert is active", self._is_quiet)
        self._add_checkpoint(())

    def finish(self) -> Recording:
        """Wait until all alerts have cleared, and assert that no unexpected one has fired."""
        self.is_quiet()
        self.pass_minutes(0.5)
        recording, step_s = self._recording, INTERVAL_S / self._speed
        period = f"[{int(1000 * (time.time() - self._start_s))}ms]"
        seen = self._names(f"count_over_time(ALERTS{period})")
        recording.ignored = sorted(seen & (MACHINE_ALERTS - recording.expected))
        unexpected = self._names(f"count_over_time(ALERTS{{{FIRING}}}{period})") - recording.allowed
        assert not unexpected, f"{unexpected} fired"
        assert "Evaluating rule failed" not in self._prometheus.process.stderr
        query = f'{{__name__=~"{"|".join(recording.metrics)}"}}'
        span = {"start": self._start_s, "end": time.time(), "step": step_s}
        for series in self._prometheus.call("query_range", query=query, **span)["result"]:
            recording.add_series(series, self._start_s, step_s)
        return recording

    def _names(self, query: str) -> set[str]:
        return self._prometheus.labels(query, "alertname")

    def _is_quiet(self) -> bool:
        return self._names("ALERTS") <= MACHINE_ALERTS - self._recording.expected

    def _wait(self, description: str, holds: Callable[[], bool]) -> None:
        """Wait until a condition has held for over a minute, because a replay evaluates at other moments."""
        deadline, streak = time.monotonic() + TIMEOUT_S, 0
        while (streak := streak + 1 if holds() else 0) < 7:
            assert time.monotonic() < deadline, f"not true: {description}; active: {self._names('ALERTS')}"
            self.pass_minutes(0.25)

    def _add_checkpoint(self, alerts: Collection[str]) -> None:
        at_s = int((time.time() - self._start_s) * self._speed) - INTERVAL_S
        self._recording.checkpoints.append((at_s, list(alerts)))
