"""Seeded histories on git, Kubernetes and S3 at once. The module's name makes it share the API server."""

import pytest

from .history import History
from .oracle import violation
from .site import SETTLES_SOON, Report
from .stores import Branches, Bucket, ConfigMaps


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100))
def test_an_interrupted_undo_restores_or_reports_each_object_and_loses_nothing(
    make_site, apiserver, seaweedfs, tenant, cleanup, tmp_path, seed
):
    stores = [
        Branches(cleanup, tmp_path),
        ConfigMaps(cleanup, apiserver, tenant.name),
        *(Bucket(cleanup, seaweedfs, tenant.name, is_versioned) for is_versioned in (False, True)),
    ]
    site = make_site(*stores, unseen_changes=("reject", "warn")[seed % 2], options=SETTLES_SOON)
    history = History(site, stores, seed)
    bad = history.write()
    history.interrupt_undo(bad)
    report = Report(site.start_undo(bad, "--apply"))
    assert report.held <= {each.name for each in history.objects if each.may_be_held}
    if any(each.may_be_held and each.name in report.planned for each in history.objects):
        report = Report(site.start_undo(bad, "--apply", "--include-held"))

    problems = []
    for each in history.objects:
        found, is_back = each.read(), report.is_back(each.name) if each.name in report.planned else None
        if problem := violation(each.writes, each.during_undo, found, is_back):
            problems.append(f"{problem}: found {found} in {each}")
        assert each.effects <= 1, f"the undo had a second effect on {each}"
    assert not problems, "\n".join(problems)
    assert all(each.effects for each in history.quiet), "a store had nothing restored"
    assert report.code == (0 if all(map(report.is_back, report.planned)) else 1)
