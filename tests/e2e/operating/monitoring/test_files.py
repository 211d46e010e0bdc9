"""The alert rules and the dashboard are valid, and consistent with the runbook and the metrics reference."""

import itertools
import re

import pytest

from docs.pages import read

from .promtool import promtool
from .shipped import alerts, dashboard, panels, queries, rules


@pytest.mark.matrix_except("check *")
@pytest.mark.parametrize("command", ["check rules --lint-fatal alerts.yml", "test rules alerts.test.yml"])
def test_promtool_passes(command):
    promtool(*command.split())


def test_every_alert_has_a_severity_a_summary_and_its_own_runbook_section():
    sections = re.findall(r"(?m)^#+ (Ringfence\w+)$", read("operating/runbook.md"))
    assert sorted(sections) == sorted(rule["alert"] for rule in alerts())
    for rule in alerts():
        assert rule["labels"]["severity"] in ("warning", "critical")
        assert rule["annotations"]["summary"]
        assert rule["annotations"]["runbook_url"].endswith(f"/operating/runbook.md#{rule['alert'].lower()}")


def test_every_metric_and_selected_label_is_in_the_reference():
    rows = re.findall(
        r"(?m)^\| `(ringfence_\w+)` \| (\w+) \|(.*?)\|",
        read("reference/metrics.md"),
    )
    labels = {
        name + suffix: {"job", "instance", *re.findall(r"\w+", names)}
        for name, kind, names in rows
        for suffix in (("_bucket", "_count", "_sum") if kind == "histogram" else ("",))
    }
    for expression in [*queries(), *(rule["expr"] for rule in rules())]:
        for name, selector in re.findall(r"(ringfence_\w+)(\{.*?\})?", expression):
            assert name in labels, expression
            assert {"job"} <= set(re.findall(r'(\w+)[=!~]+"', selector)) <= labels[name], expression


def test_every_panel_has_a_description_a_unit_and_the_selected_data_source():
    source = {"type": "prometheus", "uid": "${datasource}"}
    for panel in panels():
        assert panel["description"] and panel["fieldConfig"]["defaults"]["unit"], panel["title"]
        assert all(each["datasource"] == source for each in [panel, *panel["targets"]]), panel["title"]
    defined = {variable["name"] for variable in dashboard()["templating"]["list"]}
    assert set(re.findall(r"\$(\w+)", " ".join(queries()))) | {"datasource"} == defined | {"__rate_interval"}


def test_panels_have_unique_ids_and_do_not_overlap():
    everything = dashboard()["panels"]
    assert len({panel["id"] for panel in everything}) == len(everything)
    cells = [
        cell
        for box in (panel["gridPos"] for panel in everything)
        for cell in itertools.product(
            range(box["x"], box["x"] + box["w"]), range(box["y"], box["y"] + box["h"])
        )
    ]
    assert len(set(cells)) == len(cells)
    assert max(x for x, _ in cells) < 24
