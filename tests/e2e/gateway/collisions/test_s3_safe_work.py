"""Work that is safe without ringfence also succeeds under `exec`, and every client can clear a rejection."""

import json

import pytest

from harness import wait_until
from harness.gateway import Reply

from ..effects.support import held, install_starter_policy
from ..presets.exec_support import operations
from ..presets.seaweedfs import WRITE_ONLY_KEY_ID
from .runner import finish, named_command, succeeded
from .s3_clients import boto3, delta_append, polars, python, tofu_module
from .s3_store import wait_for_next_second, writes

pytestmark = pytest.mark.matrix

APPLY = "tofu apply -auto-approve -lock-timeout=60s -var owner="


@pytest.fixture(params=["two runs", "a run and an outside writer", "direct"])
def pair(request, s3):
    """The agent's shell and the rival's."""
    agent = s3.direct() if request.param == "direct" else s3.under_exec()
    return agent, s3.under_exec() if request.param == "two runs" else s3.direct()


def assert_stale(finished):
    assert finished.returncode != 0 and "stale_version" in finished.stderr, finished.stderr


def test_opentofu_takes_the_lock_file_when_it_becomes_free(s3, pair):
    waiter, holder = pair
    for shell in pair:
        shell.save("main.tf", tofu_module(s3.store.bucket))
        shell.run("tofu init")
    holder.save("hold", b"")
    holding = holder.start(f"{APPLY}holder")
    wait_until("the holder applies", (holder.home / "applying").exists, 60)
    release = s3.store.pause_after(
        lambda request: request.method == "GET" and "state.tflock" in request.path,
        lambda: waiter.start(f"{APPLY}waiter"),
    )
    waiting = release()
    (holder.home / "hold").unlink()
    succeeded(finish(holding))
    assert "1 added, 0 changed, 1 destroyed" in succeeded(finish(waiting))
    assert "1 added, 0 changed, 1 destroyed" in holder.run(f"{APPLY}last")
    assert s3.store.list_keys() == ["state"] and b'"last"' in s3.store.get("state")


def test_opentofu_unlocks_without_using_the_starter_budget(s3, tenant, tmp_path):
    install_starter_policy(tenant, "s3", tmp_path)
    agent = s3.under_exec()
    agent.save("main.tf", tofu_module(s3.store.bucket))
    for number in range(11):
        s3.store.put(f"old/{number}", b"theirs")
    delete = "curl --silent --fail --request DELETE $AWS_ENDPOINT_URL/BUCKET/old/"

    # The first unlock leaves all ten deletions, and the second passes although they are used up.
    agent.run(f"tofu init; {APPLY}first; {delete}[0-9]; {APPLY}second")
    held(tenant, agent.start(f"{delete}10"))
    assert s3.store.list_keys() == ["old/10", "state"]
    assert [each.method for each in s3.store.received(writes("state.tflock"))] == ["PUT", "DELETE"] * 2


# polars starts with the last 256 KiB, so it never reads the first byte of a larger file.
@pytest.mark.parametrize(("rows", "rival"), [(100_000, "under_exec"), (100_000, "direct"), (1, "under_exec")])
def test_polars_clears_a_rejection_by_reading_again(s3, rows, rival):
    agent, rival, url = s3.under_exec(), getattr(s3, rival)(), "s3://BUCKET/table.parquet"

    def add(column, source=url):
        return polars(f'pl.read_parquet("{source}").with_columns({column}=1).write_parquet("{url}")')

    rival.run(polars(f'pl.select(n=pl.int_range({rows}).hash()).write_parquet("{url}")'))
    agent.run(polars(f'pl.read_parquet("{url}").write_parquet("copy")'))
    rival.run(add("theirs"))
    assert_stale(agent.attempt(add("ours", "copy")))
    agent.run(add("ours"))
    assert rival.run(polars(f'print(*pl.read_parquet("{url}").columns)')) == "n theirs ours\n"


@pytest.mark.parametrize("is_outside", [False, True])
def test_boto3_clears_a_rejection_after_a_deletion(s3, is_outside):
    agent = s3.under_exec()
    download, upload = (
        boto3('s3.download_file("BUCKET", "a", "a")'),
        boto3('s3.upload_file("a", "BUCKET", "a")'),
    )
    s3.store.put("a", b"start")
    agent.run(download)
    (s3.store if is_outside else s3.rival_run()).delete("a")
    assert_stale(agent.attempt(upload))
    assert "(404) when calling the HeadObject" in agent.attempt(download).stderr
    assert_stale(agent.attempt(upload))
    agent.run(boto3('s3.put_object(Bucket="BUCKET", Key="a", Body=b"new")'))
    assert s3.store.get("a") == b"new"


def test_a_folder_marker_and_bucket_tags_change_no_file(s3, pair):
    agent, rival = pair
    s3.store.put("site/a", b"start")
    agent.run(boto3('s3.get_object(Bucket="BUCKET", Key="site/a")'))
    rival.run(
        boto3("""
        s3.put_object(Bucket="BUCKET", Key="site/")
        s3.put_bucket_tagging(Bucket="BUCKET", Tagging={"TagSet": [{"Key": "team", "Value": "ops"}]})
        """)
    )
    agent.run(boto3('s3.put_object(Bucket="BUCKET", Key="site/a", Body=b"edited")'))
    assert s3.store.get("site/a") == b"edited"


def test_a_run_marks_a_folder_that_its_own_upload_created(s3):
    # SeaweedFS reports a marker for every folder that has a file.
    agent = s3.under_exec()
    agent.run(boto3('s3.list_objects_v2(Bucket="BUCKET")'))
    wait_for_next_second()
    agent.run(boto3('for key in ("site/a", "site/"): s3.put_object(Bucket="BUCKET", Key=key)'))


@pytest.mark.parametrize("s3", ["seaweedfs", "moto"], indirect=True)
def test_a_run_builds_on_each_kind_of_its_own_writes(s3):
    s3.store.put("source", b"source")
    s3.under_exec().run(
        boto3("""
        key = {"Bucket": "BUCKET", "Key": "a"}
        s3.list_objects_v2(Bucket="BUCKET")
        for _ in range(2):
            s3.put_object(**key, Body=b"put")
            s3.put_object_tagging(**key, Tagging={"TagSet": [{"Key": "team", "Value": "ops"}]})
            s3.copy_object(**key, CopySource="BUCKET/source")
            upload = key | {"UploadId": s3.create_multipart_upload(**key)["UploadId"]}
            part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
            s3.delete_object(**key)
            s3.put_object(**key, Body=b"again")
            s3.delete_objects(Bucket="BUCKET", Delete={"Objects": [{"Key": "a"}]})
        """)
    )
    assert (len(s3.store.received(writes("a"))), s3.store.get("a")) == (12, None)


@pytest.mark.parametrize("name", ["_last_checkpoint", "00000000000000000002.checkpoint.parquet"])
def test_runs_may_overwrite_each_others_delta_checkpoints(s3, name):
    first, second, key = s3.rival_run(), s3.rival_run(), f"table/_delta_log/{name}"
    s3.store.put(key, b"start")
    first.get(key)
    second.put(key, b"second")
    first.put(key, b"first")
    assert s3.store.get(key) == b"first"


def test_two_deltalake_appenders_checkpoint_at_every_commit(s3, pair):
    agent, rival = pair
    # At this point the agent has read `_last_checkpoint`, and is about to overwrite it.
    release = s3.store.pause_after(
        lambda request: request.method == "HEAD" and request.path.endswith("02.checkpoint.parquet"),
        lambda: agent.start(delta_append(*range(8))),
    )
    pointer = "table/_delta_log/_last_checkpoint"
    appending = rival.start(delta_append(*range(8, 14)))
    wait_until("the rival has a checkpoint", lambda: json.loads(s3.store.get(pointer))["version"] > 2, 60)
    for process in (release(), appending):
        succeeded(finish(process))
        assert "ringfence: " not in process.stderr
    read = python("""
        from deltalake import DeltaTable
        files = DeltaTable("s3://BUCKET/table").get_add_actions(flatten=True)
        print(sorted(files["min.n"].to_pylist()))
        """)
    assert json.loads(agent.run(read)) == list(range(14))


# restic spends about half a second of every command on deriving its key.
@pytest.mark.long
def test_two_restic_clients_back_up_and_one_prunes(pair):
    agent, rival = pair
    agent.run("restic init")
    for version in ("first", "second"):
        line = f'echo {version} "$HOME" >data; restic backup data'
        for process in [shell.start(line) for shell in pair]:
            succeeded(finish(process))
    pruned = agent.attempt("restic forget --keep-last 1 --prune")
    assert pruned.returncode == 0 and "ringfence: " not in pruned.stderr, pruned.stderr
    rival.run("restic check --read-data")
    assert len(json.loads(rival.run("restic snapshots --json"))) == 2
    assert rival.run('restic dump --path "$HOME/data" latest data') == f"second {rival.home}\n"


def test_a_write_only_credential_skips_the_read(s3, tenant):
    s3.key_id = WRITE_ONLY_KEY_ID
    upload = boto3('for body in (b"first", b"second"): s3.put_object(Bucket="BUCKET", Key="a", Body=body)')
    s3.under_exec().run(upload)
    assert s3.store.get("a") == b"second"
    assert sum("read" in (each.get("check") or {}).get("skipped", []) for each in operations(tenant)) == 1


@pytest.mark.long
def test_many_reads_and_many_changes_elsewhere_do_not_block_a_new_key(s3):
    agent, rival = s3.under_exec(), s3.under_exec()
    # The store's share of this volume would only add time.
    s3.store.relay.default = lambda request: (
        Reply(200, b"<DeleteResult/>" if request.method == "POST" else b"content", {"ETag": '"1"'})
        if "/read/" in request.path or request.method == "POST"
        else s3.store.forward(request)
    )
    read = 'curl --silent --fail --parallel --parallel-max 8 "$AWS_ENDPOINT_URL/BUCKET/read/[1-10080]"'
    assert succeeded(finish(agent.start(read), 400)).count("content") == 10_080
    change = boto3("""
        for batch in range(101):
            objects = [{"Key": f"elsewhere/{batch}/{number}"} for number in range(1000)]
            s3.delete_objects(Bucket="BUCKET", Delete={"Objects": objects, "Quiet": True})
        """)
    succeeded(finish(rival.start(change), 400))
    agent.run("echo new | aws s3 cp - s3://BUCKET/new")
    assert s3.store.get("new") == b"new\n"


@pytest.mark.parametrize(
    "key", ["a b+c%20", "it's $HOME & <caf\u00e9>?*", "n" * 250], ids=["encoded", "quoted", "long"]
)
def test_the_named_command_reads_an_awkward_key(s3, key):
    agent = s3.under_exec()
    agent.run(boto3(f's3.list_objects_v2(Bucket="BUCKET", Prefix={key[:-1]!r})'))
    wait_for_next_second()
    s3.store.put(key, b"theirs")
    delete = boto3(f's3.delete_objects(Bucket="BUCKET", Delete=dict(Objects=[dict(Key={key!r})]))')
    assert agent.run(named_command(agent.attempt(delete).stderr, "aws")) == "theirs"
    agent.run(delete)
    assert s3.store.list_keys() == []
