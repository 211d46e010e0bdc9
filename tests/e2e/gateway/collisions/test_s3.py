"""The collision table's rows for S3."""

import json
import os
from dataclasses import replace

import pytest

from ..presets.seaweedfs import direct_client
from .rows import NOT_PROTECTED, REJECTED, SAFE, Case, Row, cases
from .runner import check, finish, named_command
from .s3_clients import LARGE_BYTES, boto3
from .s3_store import wait_for_next_second, writes, writes_policy

TITLE = "S3"
INTRODUCTION = """
The clients are the AWS CLI, boto3 and rclone, and the store is SeaweedFS. If the agent has only listed an
object, an outside write is missed if it began before the listing or in the same second."""

KEY, ADDED, OTHER = "site/plan", "site/added", "site/other"
URL = f"s3://BUCKET/{KEY}"
OBJECT = f'Bucket="BUCKET", Key="{KEY}"'
START, THEIRS, OURS = b"start", b"the rival's edit", b"the agent's own edit"
MERGED = b", redone"
DOWNLOAD, UPLOAD = f"aws s3 cp {URL} {KEY}", f"aws s3 cp {KEY} {URL}"
SYNC_DOWN, SYNC_UP = "aws s3 sync s3://BUCKET/site site", "aws s3 sync site s3://BUCKET/site"
MOVE = f"aws s3 mv {URL} s3://BUCKET/moved"
BISYNC = "rclone bisync site s3:BUCKET/site --workdir listings"


class Site:
    """A folder with two objects, of which the agent has an up-to-date copy from before its run."""

    def __init__(self, s3, case, capture=None):
        self.store, self.case, self.capture = s3.store, case, capture
        self.agent = s3.direct() if case.is_direct else s3.under_exec()
        # The part of an edit that the agent adds when it redoes that after a rejection.
        self.merged = b""
        self.rival = s3.rival_run() if case == Case.RUN else s3.store
        for key in (KEY, OTHER):
            self.store.put(key, START)
            self.agent.save(key, START)
            stored = self.store.client.head_object(Bucket=self.store.bucket, Key=key)
            os.utime(self.agent.home / key, (stored["LastModified"].timestamp(),) * 2)

    def writes_sent(self):
        return [len(self.store.received(each)) for each in (writes(KEY), writes(ADDED), writes_policy)]

    def read_again(self, rejection):
        reports = [line for line in rejection.splitlines() if line.startswith("ringfence: ")]
        for command in {named_read(line) for line in reports if "stale_version" in line}:
            finished = self.agent.attempt(command)
            assert finished.returncode == 0 or self.store.get(KEY) is None, finished.stderr

        # The old body would stay rejected, so the agent starts from the stored content.
        self.merged = MERGED
        if (current := self.store.get(KEY)) in (THEIRS, None):
            self.agent.save(KEY, current or b"restored")


def named_read(report):
    return named_command(report, "curl" if "?policy" in report else "aws")


def runs(line):
    return lambda site: site.agent.run(line)


def lists(line):
    def prepare(site):
        site.agent.run(line)
        assert not site.store.received(lambda request: request.method == "GET" and KEY in request.path)
        if site.case == Case.OUTSIDE:
            wait_for_next_second()

    return prepare


def attempts(line):
    return lambda site: site.agent.attempt(line)


def edits_and(line, key=KEY, content=OURS):
    def write(site):
        site.agent.save(key, content + site.merged)
        return site.agent.attempt(line)

    return write


def has(content, *keys):
    forms = {content, content and content + MERGED}
    return lambda site: all(site.store.get(key) in forms for key in keys or [KEY])


def rival_writes(*keys):
    def interfere(site):
        for key in keys:
            site.rival.put(key, THEIRS)

    return {"interfere": interfere, "survived": has(THEIRS, *keys)}


def keeps(content):
    return lambda site: content in map(site.store.get, site.store.list_keys())


def rival_edits(site):
    site.rival.get(KEY)
    site.rival.put(KEY, THEIRS)


def download_large(site):
    site.store.put(KEY, START.ljust(LARGE_BYTES))
    site.agent.run(DOWNLOAD)


def paused_move(line):
    def prepare(site):
        # A copy leases its source until the gateway has the response, so it is held in front of the gateway.
        relay = site.store if site.case.is_direct else site.capture
        site.resume = relay.pause_after(writes("moved"), lambda: site.agent.start(line))

    return {
        "prepare": prepare,
        "write": lambda site: finish(site.resume()),
        "redo": attempts(line),
        "landed": lambda site: site.store.list_keys() == ["moved", OTHER],
    }


def policy(site, *folders):
    """Return a bucket policy with one statement for each folder."""
    allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    statements = [allow | {"Resource": f"arn:aws:s3:::{site.store.bucket}/{name}/*"} for name in folders]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def read_policy(site):
    site.store.put_policy(policy(site, "start"))
    site.agent.run("aws s3api get-bucket-policy --bucket BUCKET")


def write_policy(site):
    # The recording renames the bucket in the body, which would then not match its hash.
    site.agent.save(".aws/config", b"[default]\ns3 =\n  payload_signing_enabled = false\n")
    edited = policy(site, "start", "ours", *["theirs"] * bool(site.merged))
    return site.agent.attempt(f"aws s3api put-bucket-policy --bucket BUCKET --policy '{edited}'")


RIVAL_DELETES = {"interfere": lambda site: site.rival.delete(KEY), "survived": has(None)}
UNPROTECTED = {"run": NOT_PROTECTED, "outside": NOT_PROTECTED}
ALWAYS_SAFE = {"direct": SAFE, "run": SAFE, "outside": SAFE}
NO_BASIS = (
    "The change came before the run's first request for the object, and not from a run that had read it."
)


def row(first, meanwhile, then, **fields):
    """By default, the agent downloads the object, the rival writes it, and the agent uploads an edit."""
    steps = {"prepare": runs(DOWNLOAD), **rival_writes(KEY), "write": edits_and(UPLOAD), "landed": has(OURS)}
    return Row(first, meanwhile, then, **steps | fields)


PUT = row(
    "Downloads an object",
    "Writes it",
    "Uploads with `aws s3 cp`",
    in_ci=[Case.OUTSIDE],
)
MULTIPART = row(
    "Downloads a large object",
    "Writes it",
    "Uploads in parts with `aws s3 cp`",
    prepare=download_large,
    write=edits_and(UPLOAD, content=OURS.ljust(LARGE_BYTES)),
    landed=has(OURS.ljust(LARGE_BYTES)),
)
COPY = row(
    "Downloads an object",
    "Writes it",
    "Copies another over it with `aws s3 cp`",
    write=edits_and(f"aws s3 cp {KEY} s3://BUCKET/draft; aws s3 cp s3://BUCKET/draft {URL}"),
)
DELETE = row(
    "Downloads an object", "Writes it", "`aws s3 rm`", write=attempts(f"aws s3 rm {URL}"), landed=has(None)
)
ROWS = [
    PUT,
    MULTIPART,
    COPY,
    DELETE,
    row("Downloads an object", "Deletes it", "Uploads with `aws s3 cp`", **RIVAL_DELETES),
    replace(DELETE, meanwhile="Deletes it", **RIVAL_DELETES, **ALWAYS_SAFE),
    row(
        "Downloads an object",
        "Writes another",
        "Uploads with `aws s3 cp`",
        **rival_writes(OTHER),
        **ALWAYS_SAFE,
    ),
    row(
        "Uploads a draft",
        "Downloads and edits it",
        "Uploads a second draft",
        prepare=runs(f"echo draft >{KEY}; {UPLOAD}"),
        interfere=rival_edits,
    ),
    row(
        "Starts `aws s3 mv`, which copies",
        "Writes the source",
        "Lets it delete the source",
        **paused_move(MOVE),
    ),
    row(
        "Downloads a folder with `aws s3 sync`",
        "Changes a file",
        "Edits that file, and runs `aws s3 sync`",
        prepare=runs(f"rm -r site; {SYNC_DOWN}"),
        write=edits_and(SYNC_UP),
    ),
    row(
        "Downloads a folder with `aws s3 sync`",
        "Adds a file",
        "Edits another, and runs `aws s3 sync`",
        prepare=runs(f"rm -r site; {SYNC_DOWN}"),
        write=edits_and(SYNC_UP),
        **rival_writes(ADDED),
        **ALWAYS_SAFE,
    ),
    row(
        "`aws s3 sync` into a folder that is up to date",
        "Changes a file and adds another",
        "Edits a third, and runs `aws s3 sync --delete`",
        prepare=lists(SYNC_DOWN),
        **rival_writes(KEY, ADDED),
        write=edits_and(f"{SYNC_UP} --delete", OTHER),
        landed=has(OURS, OTHER),
    ),
    row(
        "`aws s3 sync` into a folder that is up to date",
        "Deletes a file",
        "Edits another, and runs `aws s3 sync`",
        prepare=lists(SYNC_DOWN),
        **RIVAL_DELETES,
        write=edits_and(SYNC_UP, OTHER),
        landed=has(OURS, OTHER),
        outside=NOT_PROTECTED,
        note="The gateway keeps the time of a listing and not its keys, so it misses an outside deletion.",
    ),
    row(
        "`aws s3 ls`",
        "Adds a file",
        "Uploads to the same name with `aws s3 cp`",
        prepare=lists("aws s3 ls s3://BUCKET/site/"),
        **rival_writes(ADDED),
        write=edits_and(f"aws s3 cp {KEY} s3://BUCKET/{ADDED}"),
        landed=has(OURS, ADDED),
    ),
    row(
        "`aws s3 ls`",
        "Adds a file",
        "`aws s3 rm --recursive`",
        prepare=lists(f"aws s3 rm {URL}; aws s3 ls s3://BUCKET/site/"),
        **rival_writes(ADDED),
        write=attempts("aws s3 rm --recursive s3://BUCKET/site"),
        landed=has(None, OTHER, ADDED),
    ),
    Row(
        "`aws s3api get-bucket-policy`",
        "Adds a statement",
        "`aws s3api put-bucket-policy`",
        prepare=read_policy,
        interfere=lambda site: site.rival.put_policy(policy(site, "start", "theirs")),
        write=write_policy,
        survived=lambda site: "/theirs/" in site.store.get_policy(),
        landed=lambda site: "/ours/" in site.store.get_policy(),
    ),
    row(
        "boto3 `get_object`",
        "Writes it",
        "`put_object`",
        prepare=runs(boto3(f"s3.get_object({OBJECT})")),
        write=lambda site: site.agent.attempt(boto3(f"s3.put_object({OBJECT}, Body={OURS + site.merged})")),
    ),
    row(
        "boto3 `get_object`",
        "Writes it",
        "`put_object` with `IfMatch`",
        prepare=runs(boto3(f'print(s3.get_object({OBJECT})["ETag"])') + " >etag"),
        write=attempts(boto3(f"s3.put_object({OBJECT}, Body={OURS}, IfMatch=input())") + " <etag"),
        direct=REJECTED,
    ),
    row(
        "boto3 `head_object`",
        "Writes it",
        "`delete_objects`",
        prepare=runs(boto3(f"s3.head_object({OBJECT})")),
        write=attempts(
            boto3(
                f's3.delete_objects(Bucket="BUCKET", Delete=dict(Objects={[{"Key": OTHER}, {"Key": KEY}]}))'
            )
        ),
        landed=has(None, KEY, OTHER),
    ),
    row(
        "Downloads with `rclone copyto`",
        "Writes it",
        "Uploads with `rclone copyto`",
        prepare=runs(f"rclone copyto s3:BUCKET/{KEY} plan"),
        write=edits_and(f"rclone copyto {KEY} s3:BUCKET/{KEY}"),
    ),
    row(
        "Downloads with `rclone copyto`",
        "Deletes it",
        "Uploads with `rclone copyto`",
        prepare=runs(f"rclone copyto s3:BUCKET/{KEY} plan"),
        write=edits_and(f"rclone copyto {KEY} s3:BUCKET/{KEY}"),
        **RIVAL_DELETES,
    ),
    # rclone deletes nothing after a failed upload, so one row would test only the upload.
    *(
        row(
            "`rclone sync` into a folder that is up to date",
            meanwhile,
            "Edits another, and runs `rclone sync`",
            prepare=lists("rclone sync s3:BUCKET/site site"),
            **rival_writes(key),
            write=edits_and("rclone sync site s3:BUCKET/site", OTHER),
            landed=has(OURS, OTHER),
        )
        for meanwhile, key in (("Changes a file", KEY), ("Adds a file", ADDED))
    ),
    row(
        "Starts `rclone moveto`, which copies",
        "Writes the source",
        "Lets it delete the source",
        **paused_move(f"rclone moveto s3:BUCKET/{KEY} s3:BUCKET/moved"),
        survived=keeps(THEIRS),
        run=SAFE,
        outside=SAFE,
        note="The deletion is rejected. rclone then tries again by itself, and moves the new content.",
    ),
    row(
        "`rclone bisync`",
        "Changes a file",
        "Edits that file, and runs `rclone bisync`",
        prepare=lists(f"{BISYNC} --resync"),
        write=edits_and(BISYNC),
        survived=keeps(THEIRS),
        landed=keeps(OURS),
        **ALWAYS_SAFE,
        note="rclone keeps both versions under new names.",
    ),
    row(
        "Has a copy from before its run",
        "Writes the object",
        "Uploads with `aws s3 cp`",
        prepare=lambda _: None,
        **UNPROTECTED,
        note=NO_BASIS,
    ),
    row(
        "Has a copy from before its run",
        "Downloads and edits the object",
        "Uploads with `aws s3 cp`",
        prepare=lambda _: None,
        interfere=rival_edits,
        outside=NOT_PROTECTED,
        note=NO_BASIS,
    ),
    row(
        "Has a copy from before its run",
        "Adds a file",
        "`aws s3 sync --delete`",
        prepare=lambda _: None,
        **rival_writes(ADDED),
        write=edits_and(f"{SYNC_UP} --delete"),
        **UNPROTECTED,
        note="The command's own listing is the run's first, and already includes the change.",
    ),
    row(
        "Uploads an object",
        "Overwrites it without reading it",
        "Uploads again",
        prepare=runs(f"echo draft >{KEY}; {UPLOAD}"),
        run=NOT_PROTECTED,
        note="Runs may overwrite an object that none of them has read or listed, such as a heartbeat.",
    ),
    row(
        "Downloads an object",
        "Writes it",
        "Downloads it again, but uploads its old edit",
        write=edits_and(f"aws s3 cp {URL} -; {UPLOAD}"),
        redo=edits_and(UPLOAD),
    ),
    row(
        "Downloads an object",
        "Writes it",
        "Is rejected, downloads it again, and repeats the upload",
        write=edits_and(f"{UPLOAD} || {{ aws s3 cp {URL} -; {UPLOAD}; }}"),
    ),
]


@pytest.mark.parametrize(("row", "case"), cases(ROWS))
def test_collision(row, case, s3, capture, check_recorded):
    check_recorded(row, case, Site(s3, case, capture))


@pytest.mark.matrix
@pytest.mark.parametrize("s3", ["moto"], indirect=True)
@pytest.mark.parametrize("case", [Case.OUTSIDE, Case.ALONE])
@pytest.mark.parametrize("row", [PUT, MULTIPART, COPY, DELETE], ids=["put", "multipart", "copy", "delete"])
def test_a_store_that_ignores_conditions_is_protected(row, case, s3):
    site = Site(s3, case)
    direct_client(s3.store.relay.url).put_object(
        Bucket=s3.store.bucket, Key=KEY, Body=START, IfMatch='"wrong"'
    )
    check(row, case, site)
