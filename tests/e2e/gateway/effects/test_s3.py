"""The AWS CLI and rclone against SeaweedFS."""

import json

import pytest

from approvals.rules.tenant import Run
from harness import wait_until
from harness.selection import in_ci

from ..presets.exec_support import approve, output
from ..presets.seaweedfs import HOST, SECRET_KEY, aws_program
from ..presets.test_s3 import no_other_host as no_other_host
from ..presets.test_s3 import server as server
from .support import DENIED, allow, approved, assert_fails, held, install_starter_policy, pending, view

OBJECTS = {"keep/a": b"one\ntwo\n", "free/b": b"other\n"}
LIFECYCLE = json.dumps(
    {"Rules": [{"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}]}
)
EXPIRE = f"aws s3api put-bucket-lifecycle-configuration --bucket $B --lifecycle-configuration '{LIFECYCLE}'"
BATCH = "aws s3api delete-objects --bucket $B --delete 'Objects=[%s]'"
# Each command changes `keep/a` as this action would.
COMMANDS = {
    "lifecycle": ("delete", EXPIRE),
    "rm": ("delete", "aws s3 rm s3://$B/keep/a"),
    "rm recursive": ("delete", "aws s3 rm --recursive s3://$B"),
    "mv away": ("delete", "aws s3 mv s3://$B/keep/a s3://$B/free/a"),
    "sync delete": ("delete", "mkdir -p none; aws s3 sync --delete none s3://$B"),
    "rb": ("delete", "aws s3 rb s3://$B"),
    "rb force": ("delete", "aws s3 rb --force s3://$B"),
    "batch": ("delete", BATCH % "{Key=free/b},{Key=keep/a}"),
    "version": ("delete", "aws s3api delete-object --bucket $B --key keep/a --version-id null"),
    "rclone purge": ("delete", "rclone purge s3:$B/keep"),
    "rclone move": ("delete", "rclone moveto s3:$B/keep/a s3:$B/free/a"),
    "cp": ("put", "echo new | aws s3 cp - s3://$B/keep/a"),
    "mv onto": ("put", "aws s3 mv s3://$B/free/b s3://$B/keep/a"),
    "sync": ("put", "mkdir -p out; echo new >out/a; aws s3 sync out s3://$B/keep"),
    "multipart": ("put", "head -c 9M /dev/zero | aws s3 cp - s3://$B/keep/a"),
    "tags": ("configure", "aws s3api delete-object-tagging --bucket $B --key keep/a"),
    "bucket ACL": ("configure", "aws s3api put-bucket-acl --bucket $B --acl public-read"),
}
RCLONE = {
    "TYPE": "s3",
    "PROVIDER": "SeaweedFS",
    "ENDPOINT": f"https://{HOST}",
    "ACCESS_KEY_ID": "unused",
    "SECRET_ACCESS_KEY": "unused",
}
BUDGET = {"scope": "files/**", "actions": ["delete"], "approval_after": 10}
GATED = {"scope": "files/**", "approval": "per_operation"}


@pytest.fixture
def bucket(server, tenant):
    server.client.create_bucket(Bucket=tenant.name)
    server.write(tenant.name, OBJECTS)
    return tenant.name


@pytest.fixture
def make_replica(make_gateway, server):
    return lambda: make_gateway(server.gateway_config(), server.gateway_files)


@pytest.fixture
def start(launch, make_replica, bucket, no_other_host):
    """Start a shell command under `exec`. `$B` is the bucket."""
    first = make_replica()
    env = {
        "B": bucket,
        **no_other_host,
        **{f"RCLONE_CONFIG_S3_{name}": value for name, value in RCLONE.items()},
    }

    def start(command, gateway=first, token=None):
        script = f'PATH="{aws_program("aws").parent}:$PATH"; {command}'
        return launch(gateway, ["sh", "-ec", script], env=env, token=token)

    return start


@pytest.mark.parametrize("name", in_ci(COMMANDS, "lifecycle"))
def test_a_rule_holds_every_command_that_changes_its_object(start, tenant, server, bucket, name):
    action, command = COMMANDS[name]
    rule = {"scope": f"files/{bucket}/keep/**", "actions": [action], "deny": True}
    tenant.set_rules(rule)
    assert_fails(start(command), DENIED)
    assert server.read(bucket, "keep/a") == OBJECTS["keep/a"]
    tenant.set_rules(rule | {"scope": "files/other/keep/**"})
    output(start(command))


@pytest.mark.matrix
def test_work_beside_a_protected_folder_passes(start, tenant, server, bucket):
    tenant.set_rules({"scope": "files/*/keep/**", "deny": True})
    copy, untag = "aws s3 cp s3://$B/keep/a s3://$B/keeper", "aws s3api delete-bucket-cors --bucket $B"
    output(start(f"{copy}; {untag}; {BATCH % '{Key=free/b}'}"))
    assert server.keys(bucket) == ["keep/a", "keeper"]


@pytest.mark.matrix
def test_parallel_deletes_through_two_replicas_remove_exactly_the_budget(
    start, make_replica, tenant, server, bucket
):
    server.write(bucket, {f"{folder}/{number}": b"x" for folder in "xy" for number in range(8)})
    tenant.set_rules(BUDGET)
    token, second = Run(tenant).api.token, make_replica()
    commands = [
        start("aws s3 rm --recursive s3://$B/x", token=token),
        start("aws s3 rm --recursive s3://$B/y", second, token),
    ]

    def left():
        return len(server.keys(bucket)) - len(OBJECTS)

    wait_until("each object is deleted or held", lambda: len(pending(tenant)) == left())
    assert left() == 6
    allow(tenant, pending(tenant)[0], 4)
    wait_until("the allowance is used", lambda: len(pending(tenant)) == left())
    assert left() == 2
    for approval in pending(tenant):
        approve(tenant, approval)
    assert ([command.wait() for command in commands], left()) == ([0, 0], 0)


@pytest.mark.matrix
def test_a_batch_counts_each_key(start, tenant, server, bucket):
    server.write(bucket, {str(number): b"x" for number in range(21)})
    tenant.set_rules(BUDGET)
    ten, eleven = (",".join(f"{{Key={key}}}" for key in keys) for keys in (range(10), range(10, 21)))
    output(start(BATCH % ten))
    assert view(held(tenant, start(BATCH % eleven)))["allowance"]["objects"] == 11
    assert len(server.keys(bucket)) == 11 + len(OBJECTS)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("before", "after", "diff"),
    [
        ("one\ntwo\n", "one\n2\n", ["@@ -1,2 +1,2 @@", " one", "-two", "+2"]),
        ('{"a": 1, "b": {"c": 2}}', '{"b": {"c": 3}, "a": 1}', ["-b.c: 2", "+b.c: 3"]),
    ],
    ids=["text", "JSON"],
)
def test_an_upload_shows_its_diff(start, tenant, server, bucket, before, after, diff):
    server.write(bucket, {"c": before.encode()})
    tenant.set_rules(GATED)
    assert view(approved(tenant, start(f"printf '{after}' | aws s3 cp - s3://$B/c")))["diff"] == diff
    assert server.read(bucket, "c") == after.encode()


@pytest.mark.matrix
@pytest.mark.parametrize(("command", "added"), [("rm", []), ("cp s3://$B/free/b", ["+other"])])
def test_a_deletion_or_a_copy_shows_its_diff(start, tenant, command, added):
    tenant.set_rules(GATED)
    diff = view(approved(tenant, start(f"aws s3 {command} s3://$B/keep/a")))["diff"]
    assert diff[1:] == ["-one", "-two", *added]


@pytest.mark.matrix
@pytest.mark.parametrize(("content", "notice"), [("seq 20000", "was cut"), ("head -c 9 /dev/zero", "binary")])
def test_an_incomplete_diff_has_a_notice(start, tenant, server, bucket, content, notice):
    server.write(bucket, {"c": f"key = {SECRET_KEY}\n".encode()})
    tenant.set_rules(GATED)
    approval = approved(tenant, start(f"{content} | aws s3 cp - s3://$B/c"))
    assert notice in " ".join(view(approval)["warnings"])
    assert SECRET_KEY not in json.dumps(approval)


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["cp", "rm", "mv onto"])
def test_a_change_of_the_object_voids_its_approval(start, tenant, server, bucket, name):
    tenant.set_rules(GATED)
    process = start(COMMANDS[name][1])
    approval = held(tenant, process)
    server.write(bucket, {"keep/a": b"not shown"})
    approve(tenant, approval)
    assert_fails(process, "stale_version")
    assert server.read(bucket, "keep/a") == b"not shown"


@pytest.mark.matrix
def test_the_starter_policy_lets_ordinary_work_flow(start, tenant, tmp_path):
    install_starter_policy(tenant, "s3", tmp_path)
    output(start("; ".join(COMMANDS[name][1] for name in ("sync", "tags", "mv away"))))


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["rb", "lifecycle", "bucket ACL"])
def test_the_starter_policy_holds_destructive_work(start, tenant, tmp_path, bucket, name):
    install_starter_policy(tenant, "s3", tmp_path)
    warnings = view(approved(tenant, start(COMMANDS[name][1])))["warnings"]
    assert f"everything in files/{bucket}/**" in " ".join(warnings)
