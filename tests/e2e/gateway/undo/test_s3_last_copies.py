"""An undo deletes no last copy of an S3 object, and reports what it cannot bring back."""

import re
from contextlib import closing
from dataclasses import replace
from itertools import pairwise

import pytest

from ..collisions.runner import succeeded
from ..collisions.s3_store import Moto
from ..effects.support import held
from ..faults.injector import Fault, error, matching
from ..presets.exec_support import approve, output
from ..presets.seaweedfs import aws_program
from ..presets.test_s3 import no_other_host as no_other_host
from ..real.support import run_client
from ..terminal.shell import CTRL_C
from .site import Report
from .stores import Bucket

LARGE = "x" * (200 << 10)
versioned = pytest.mark.parametrize("store", ["versioned"], indirect=True)


@pytest.fixture
def store(request, cleanup, seaweedfs, tenant):
    return Bucket(cleanup, seaweedfs, tenant.name, getattr(request, "param", None) == "versioned")


@pytest.fixture
def shell(site, store, launch, no_other_host):
    env = no_other_host | {"B": store.name}

    def run(script):
        command = ["sh", "-ec", f'PATH="{aws_program("aws").parent}:$PATH"; {script}']
        with site.run() as writer:
            output(launch(site.gateway, command, token=writer.api.token, env=env))
        return writer.id

    return run


def copied(site, *names, **then):
    """Return a run that has copied each object to the next name, and then written these values."""
    with site.run() as bad:
        for source, target in pairwise(names):
            bad.send("PUT", site.store.path(target), b"", {"X-Amz-Copy-Source": site.store.path(source)})
        bad.set(**then)
    return bad.id


def test_a_moved_object_is_deleted_only_if_a_person_includes_it(site, store):
    store.set(old=LARGE)
    run, scope = (
        copied(site, "old", "reports/new", old=None, small="bad"),
        f"--scope={store.prefix}/reports/**",
    )
    assert "only copy" in site.apply(run, scope, code=1).planned["new"]["reason"]
    assert site.apply(run, code=1).held == {"new", "small"} and store.read("reports/new") == LARGE

    site.apply(run, scope, "--include-held")
    assert store.values("reports/new", "small") == [None, "bad"]


@pytest.mark.matrix
@pytest.mark.parametrize("store", ["unversioned", "versioned"], indirect=True)
def test_a_moved_object_is_deleted_only_once_its_source_is_back(site, store):
    store.set(old="precious")
    run = copied(site, "old", "middle", "new", old=None, middle=None)
    store.relay.inject(error(403), matching("PUT"))
    assert site.apply(run, code=1).outcomes == {"old": "failed", "new": "skipped"}

    assert "warning" not in site.apply(run).text
    assert store.values("old", "middle", "new") == ["precious", None, None]


@pytest.mark.matrix
@pytest.mark.parametrize("source", [None, "changed", LARGE], ids=["gone", "changed", "same"])
def test_a_copy_stays_unless_its_source_has_the_same_content(site, store, source):
    store.set(old=LARGE)
    run, stays = copied(site, "old", "new", "newer"), source != LARGE
    site.ran("rival", old=source)
    site.apply(run, code=int(stays))
    assert store.values("new", "newer") == [LARGE if stays else None] * 2


@pytest.mark.matrix
def test_a_copy_stays_if_its_source_is_deleted_during_the_approval(site, store, tenant):
    store.set(old=LARGE)
    process = site.start_undo(copied(site, "old", "new"), "--apply", "--token", tenant.orchestrator.token)
    approval = held(tenant, process)
    store.set(old=None)
    approve(tenant, approval)
    assert Report(process).outcomes == {"new": "skipped"} and store.read("new") == LARGE


@pytest.mark.matrix
def test_the_source_of_a_multipart_copy_is_known(site, store, shell):
    store.set(**{"Zoë a+b": "x" * (9 << 20)})
    run = shell('aws s3 cp "s3://$B/Zoë a+b" s3://$B/new')
    assert len(store.relay.received(matching("PUT", "partNumber"))) == 2
    assert site.plan(run).verdicts == {"new": "delete"}

    store.set(**{"Zoë a+b": None})
    assert site.apply(run, code=1).held == {"new"} and store.read("new")


@pytest.mark.matrix
def test_a_partial_undo_has_a_warning(site, store):
    store.set(data="old", manifest="old")
    run = site.ran(data="bad", manifest="bad")
    assert "warning" not in site.plan(run).text
    assert "only 1 of the 2 files" in site.plan(run, f"--scope={store.prefix}/data").text
    store.set(manifest="theirs")
    assert "only 1 of the 2 files" in site.apply(run, code=1).text


def test_without_a_terminal_only_a_whole_undo_is_applied(site, store):
    store.set(data="old", manifest="old")
    run = site.ran(data="bad", manifest="bad")
    refused = site.cli("run", "undo", run, "--apply", f"--scope={store.prefix}/data")
    assert refused.wait() == 3 and "--partial" in refused.stdout + refused.stderr
    assert store.values("data", "manifest") == ["bad", "bad"]

    assert site.cli("run", "undo", run, "--apply").wait() == 0
    assert store.values("data", "manifest") == ["old", "old"]


@pytest.mark.matrix
def test_a_terminal_is_asked_only_before_a_partial_undo(site, store):
    store.set(page="old", script=LARGE)
    terminal = site.terminal()
    assert terminal.run(f"ringfence run undo {site.ran(page='bad')} --apply")[0] == 0

    run = site.ran(page="bad", script=None)
    for keys, code, page in [("\n", 1, "bad"), (CTRL_C, 130, "bad"), ("y\n", 1, "old")]:
        terminal.enter(f"ringfence run undo {run} --apply")
        terminal.expect(r"(?s)cannot be undone \S+/script.*only 1 of the 2 files.*\[y/N\]")
        terminal.press(keys)
        assert (terminal.status(), store.read("page")) == (code, page)


@pytest.mark.matrix
def test_a_lost_acl_is_reported(site, store):
    store.set(public="old", private="old")
    store.client.put_object_acl(Bucket=store.name, Key="public", ACL="public-read")
    planned = site.apply(site.ran(public="bad", private="bad"), code=1).planned
    assert planned["public"]["lost"] == "its ACL" and "lost" not in planned["private"]
    assert store.values("public", "private") == ["old", "old"]


@versioned
@pytest.mark.matrix
def test_the_plan_explains_how_to_restore_a_version_over_5_gb(site, store, shell):
    def enlarged(request):
        reply = store.relay.forward(request)
        return replace(reply, headers={**reply.headers, "Content-Length": str(6 << 30)})

    store.set(a=LARGE)
    run = site.ran(a="bad")
    store.relay.inject(Fault(lands=False, reply=enlarged), matching("GET", "versionId"))
    download = re.search("`(aws s3api .+?)`", site.apply(run, code=1).planned["a"]["reason"])[1]
    shell(f"{download}; aws s3 cp s3://$B/a -; aws s3 cp FILE s3://$B/a")
    assert store.read("a") == LARGE


@pytest.mark.matrix
def test_an_archived_version_is_restored_after_the_printed_command(make_site, cleanup, tenant, tmp_path):
    # SeaweedFS has no archive.
    server = cleanup.enter_context(closing(Moto(tmp_path))).wait_ready()
    store = Bucket(cleanup, server, tenant.name, is_versioned=True)
    site = make_site(store, unseen_changes="warn")
    store.client.put_object(Bucket=store.name, Key="a", Body=b"old", StorageClass="GLACIER")
    run = site.ran(a=None)

    command = re.search("`aws (s3api restore-object .+?)`", site.apply(run, code=1).planned["a"]["reason"])[1]
    env = {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_EC2_METADATA_DISABLED": "true"}

    # moto thaws only the latest version of an object.
    [marker] = store.client.list_object_versions(Bucket=store.name)["DeleteMarkers"]
    store.client.delete_object(Bucket=store.name, Key="a", VersionId=marker["VersionId"])
    succeeded(run_client(tmp_path, aws_program("aws"), "--endpoint-url", server.url, *command.split(), **env))
    store.set(a=None)

    assert site.apply(run).outcomes == {"a": "restored"}
