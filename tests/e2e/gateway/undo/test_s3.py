"""An undo restores an S3 object from its earlier version, or from a copy."""

import base64
import gzip
import hashlib
import json
import re
from urllib.parse import quote

import pytest

from harness import wait_until
from harness.selection import first_in_ci

from ..effects.support import held
from ..faults.injector import LOST_RESPONSE
from ..presets.exec_support import approve
from .behaviours import EveryStore
from .site import SETTLES_SOON, Report
from .stores import COPY_LIMIT_BYTES, Bucket

LARGE = "x" * (COPY_LIMIT_BYTES + 1)
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
versioned = pytest.mark.parametrize("store", ["versioned"], indirect=True)
unversioned = pytest.mark.parametrize("store", ["unversioned"], indirect=True)


@pytest.fixture(params=first_in_ci("unversioned", "versioned"))
def store(request, cleanup, seaweedfs, tenant):
    return Bucket(cleanup, seaweedfs, tenant.name, request.param == "versioned")


class TestBucket(EveryStore):
    pass


def upload(store, name, content, **settings):
    store.client.put_object(Bucket=store.name, Key=name, Body=content, ContentType="text/plain", **settings)


def delete_batch(run, store, names):
    body = f"<Delete>{''.join(f'<Object><Key>{name}</Key></Object>' for name in names)}</Delete>".encode()
    checksum = base64.b64encode(hashlib.md5(body).digest()).decode()
    run.send("POST", f"/{store.name}?delete", body, {"Content-MD5": checksum})


def upload_in_parts(run, path, content):
    upload_id = re.search("<UploadId>(.+)</UploadId>", run.send("POST", f"{path}?uploads").text)[1]
    etag = run.send("PUT", f"{path}?partNumber=1&uploadId={upload_id}", content).headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    run.send("POST", f"{path}?uploadId={upload_id}", body.encode())


@pytest.mark.matrix
def test_batches_copies_and_multipart_uploads_are_undone(site, store):
    odd = "dir/Zoë 100%+a?b"
    names = ["a", "b", odd, f"{odd}2", "parts", "source", "copy", "grown"]
    store.set(**{name: f"old {name}" for name in names})
    with site.run() as bad:
        delete_batch(bad, store, ["a", "b", odd, "missing"])
        bad.send("PUT", store.path(quote(f"{odd}2")), b"bad")
        bad.send("PUT", store.path("copy"), b"", {"X-Amz-Copy-Source": store.path("source")})
        bad.set(grown=LARGE * 12)
        for name in ("parts", "created"):
            upload_in_parts(bad, store.path(name), LARGE.encode())
    undo = site.apply(bad.id)
    assert undo.verdicts["missing"] == "as_before" and "source" not in undo.planned
    assert store.values(*names, "created") == [*(f"old {name}" for name in names), None]
    site.apply(bad.id)


@pytest.mark.matrix
def test_metadata_and_encoded_content_are_restored(site, store):
    content = gzip.compress(b"a,b\n")
    settings = {
        "ContentType": "text/csv",
        "ContentEncoding": "gzip",
        "CacheControl": "max-age=60",
        "Metadata": {"owner": "ann"},
    }
    store.client.put_object(Bucket=store.name, Key="a", Body=content, **settings)
    store.client.put_object(Bucket=store.name, Key="b", Body=b"same", Metadata={"owner": "ann"})
    with site.run() as bad:
        for name in "ab":
            bad.send("PUT", store.path(name), b"same", {"X-Amz-Meta-Owner": "bad"})
    site.apply(bad.id)
    found = store.client.head_object(Bucket=store.name, Key="a")
    # SeaweedFS also stores the coding in which botocore has sent the object.
    found["ContentEncoding"] = found["ContentEncoding"].removesuffix(",aws-chunked")
    assert {name: found.get(name) for name in settings} == settings
    assert found["ETag"] == f'"{hashlib.md5(content).hexdigest()}"'
    assert store.client.head_object(Bucket=store.name, Key="b")["Metadata"] == {"owner": "ann"}


@pytest.mark.matrix
def test_a_later_change_of_only_metadata_or_tags_is_kept(site, store):
    store.set(a="old", b="old")
    bad = site.ran(a="bad", b="bad")
    upload(store, "a", b"bad", Metadata={"owner": "ann"})
    store.client.put_object_tagging(
        Bucket=store.name, Key="b", Tagging={"TagSet": [{"Key": "k", "Value": "v"}]}
    )
    assert site.apply(bad, code=1).verdicts == {"a": "changed", "b": "changed"}


@pytest.mark.matrix
def test_a_change_of_metadata_during_the_approval_is_kept(site, store, tenant):
    process = site.start_undo(site.ran(a="bad"), "--apply", "--token", tenant.orchestrator.token)
    approval = held(tenant, process)
    upload(store, "a", b"bad", Metadata={"owner": "ann"})
    approve(tenant, approval)
    assert Report(process).outcomes == {"a": "skipped"} and store.read("a") == "bad"


@pytest.mark.matrix
def test_the_undo_of_a_later_run_does_not_hide_a_change_of_metadata(site, store):
    first = site.ran(a="bad")
    upload(store, "a", b"bad", Metadata={"owner": "ann"})
    site.apply(site.ran(a="second"))
    assert site.plan(first).verdicts == {"a": "changed"}


@versioned
@pytest.mark.matrix
def test_equal_content_with_other_tags_or_permissions_is_not_as_before(site, store):
    store.set(tagged="same", public="same")
    upload(store, "untagged", b"same", Tagging="team=a")
    writes = {"untagged": {}, "tagged": {"X-Amz-Tagging": "a=b"}, "public": {"X-Amz-Acl": "public-read"}}
    with site.run() as bad:
        for name, headers in writes.items():
            bad.send("PUT", store.path(name), b"same", {"Content-Type": "text/plain", **headers})
    assert site.apply(bad.id).verdicts == dict.fromkeys(writes, "restore")
    assert site.apply(bad.id).verdicts == dict.fromkeys(writes, "as_before")


@pytest.mark.matrix
@versioned
def test_a_version_is_restored_although_the_run_tagged_its_successor(site, store):
    names = ["tagged", "named", "cleared"]
    for name in names:
        upload(store, name, b"old", Tagging="team=a")
    with site.run() as bad:
        bad.set(**dict.fromkeys([*names, "created"], "bad"))
        version = store.client.head_object(Bucket=store.name, Key="named")["VersionId"]
        bad.send("PUT", f"{store.path('named')}?tagging&versionId={version}", TAGS)
        for name in ("tagged", "cleared", "created"):
            bad.send("PUT", f"{store.path(name)}?tagging", TAGS)
        bad.send("DELETE", f"{store.path('cleared')}?tagging")

    site.apply(bad.id)
    assert store.values(*names, "created") == ["old", "old", "old", None]
    for name in names:
        tags = store.client.get_object_tagging(Bucket=store.name, Key=name)["TagSet"]
        assert tags == [{"Key": "team", "Value": "a"}]
    assert not site.apply(bad.id).applied


@versioned
@pytest.mark.matrix
def test_tags_that_the_run_put_on_the_earlier_version_are_not_undone(site, store):
    names = ["only", "first", "named"]
    for name in names:
        upload(store, name, b"old", Tagging="team=a")
    [version] = store.versions("named")
    with site.run() as bad:
        for name in ("only", "first"):
            bad.send("PUT", f"{store.path(name)}?tagging", TAGS)
        bad.set(first="bad", named="bad")
        bad.send("PUT", f"{store.path('named')}?tagging&versionId={version}", TAGS)
    assert site.apply(bad.id, code=1).verdicts == dict.fromkeys(names, "irreversible")


@pytest.mark.matrix
def test_the_tags_of_a_later_run_are_kept(site, store):
    store.set(own="old", shared="old")
    with site.run() as bad:
        bad.set(own="bad", shared="bad")
        bad.send("PUT", f"{store.path('own')}?tagging", TAGS)
    with site.run("rival") as rival:
        rival.send("GET", store.path("shared"))
        rival.send("PUT", f"{store.path('shared')}?tagging", TAGS)
    assert site.apply(bad.id, code=1).verdicts == {"own": "restore", "shared": "changed"}
    assert store.values("own", "shared") == ["old", "bad"]


@pytest.mark.matrix
@unversioned
def test_what_has_no_copy_is_reported(site, store, cleanup):
    store.set(large=LARGE, configured="old")
    store.client.put_object(Bucket=store.name, Key="tagged", Body=b"old", Tagging="team=a")
    bucket = f"{store.name}-new"
    with site.run() as bad:
        bad.set(large="bad", tagged="bad")
        bad.send("PUT", f"{store.path('configured')}?tagging", TAGS)
        bad.send("PUT", f"/{bucket}")
    cleanup.callback(store.client.delete_bucket, Bucket=bucket)
    assert "tags" in site.apply(bad.id, "--scope", f"{store.prefix}/tagged", code=1).planned["tagged"]["lost"]
    undo = site.apply(bad.id, code=1)
    assert {undo.verdicts[name] for name in ("large", "configured", bucket)} == {"irreversible"}
    assert store.values("large", "tagged") == ["bad", "old"] and store.client.head_bucket(Bucket=bucket)


@unversioned
@pytest.mark.matrix
def test_a_batch_beyond_the_limit_of_copies_reports_the_rest(site, store):
    old = {f"n{number}": f"{number:02}" * 45_000 for number in range(14)}
    store.set(**old)
    with site.run() as bad:
        delete_batch(bad, store, old)
    undo = site.apply(bad.id, code=1)
    assert set(undo.verdicts.values()) == {"restore", "irreversible"}
    assert all(store.read(name) == (old[name] if undo.is_back(name) else None) for name in old)


@versioned
def test_a_version_of_any_size_is_restored_and_no_content_is_stored(site, store, tenant):
    store.set(large=LARGE, small="old-content", expired="old", purged="old")
    [expired], [purged] = store.versions("expired"), store.versions("purged")
    with site.run() as bad:
        bad.set(large="bad", small="bad", expired="bad")
        bad.send("DELETE", f"{store.path('purged')}?versionId={purged}")
    store.client.delete_object(Bucket=store.name, Key="expired", VersionId=expired)
    assert "old-content" not in json.dumps(tenant.approver.items(f"/v1/runs/{bad.id}/undo"))
    undo = site.apply(bad.id, code=1)
    assert store.values("large", "small", "expired") == [LARGE, "old-content", "bad"]
    assert undo.verdicts["expired"] == undo.verdicts["purged"] == "irreversible"
    assert len(store.versions("small")) == 3


@pytest.mark.matrix
@pytest.mark.parametrize("unseen_changes", ["warn", "reject"])
def test_a_resend_does_not_become_the_earlier_state(make_site, store, unseen_changes):
    site = make_site(store, unseen_changes=unseen_changes, options=SETTLES_SOON)
    store.set(a="old")
    store.relay.inject(LOST_RESPONSE)
    bad = site.ran(a="bad")
    wait_until("the first copy has settled", lambda: site.plan(bad).verdicts == {"a": "restore"}, 30)
    site.apply(bad)
    assert store.read("a") == "old"
