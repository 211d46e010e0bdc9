"""The `s3` preset, with the AWS CLI, boto3 and rclone against SeaweedFS."""

import hashlib
import json
import os
import random
import re
import textwrap

import pytest

from approvals.rules.tenant import Run
from harness import reserve_port, wait_until
from harness.selection import in_ci

from ..real.support import program, run_client
from .seaweedfs import ACCESS_KEY_ID, HOST, SECRET_KEY, aws_program

MIB = 1 << 20
FILES = {"a.txt": b"0123456789", "empty": b"", "sub/b c+d.txt": b"b\n", "sub/inner/caf\u00e9.json": b"{"}
AWKWARD_KEYS = [
    "a%20b",
    "a b",
    "a+b",
    "a%2Fb",
    "100%",
    "x=1&y=2",
    "what?#",
    "semi;colon:,",
    "*star*",
    "**",
    "{braces}[1]",
    "quote'\"<>",
    "tilde~~0",
    "back\\slash",
    "...",
    "Case",
    "case",
    "caf\u00e9",
    "cafe\u0301",
    "日本語/📄",
    "n" * 250,
    "/".join(["deep"] * 40),
]
# The start of each boto3 program. `attempt` prints the result or the error of a call.
BOTO3 = """
import json, os, sys
import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

bucket = sys.argv[1]
config = Config(s3={"addressing_style": os.environ.get("STYLE", "auto")})
s3 = boto3.client("s3", endpoint_url=os.environ.get("ENDPOINT"), config=config)

def attempt(call, *fields, **parameters):
    try:
        response = call(Bucket=bucket, **parameters)
    except ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        print(json.dumps([status, error.response["Error"]["Code"], error.response["Error"]["Message"]]))
        return None
    if "Body" in response:
        response["Body"] = response["Body"].read().decode()
    print(json.dumps([response["ResponseMetadata"]["HTTPStatusCode"], *map(response.get, fields)]))
    return response
"""


@pytest.fixture(scope="module")
def server(seaweedfs):
    return seaweedfs


@pytest.fixture(scope="module")
def no_other_host():
    """A proxy that refuses connections. A client that missed its endpoint would otherwise contact AWS."""
    proxy = f"http://127.0.0.1:{reserve_port()}"
    return {"HTTPS_PROXY": proxy, "HTTP_PROXY": proxy, "NO_PROXY": "127.0.0.1"}


def noise(size, seed=0):
    return random.Random(seed).randbytes(size)


def digest(content):
    return hashlib.sha256(content).hexdigest()


class Side:
    """A bucket and a client's home. `steps` has the output of each command, and the state after it.

    In a command's arguments, BUCKET stands for the bucket's name.
    """

    def __init__(self, server, bucket, home, env):
        self.server, self.bucket, self.home, self.env, self.steps = server, bucket, home, env, []
        home.mkdir()

    def write(self, files):
        for name, content in files.items():
            (self.home / name).parent.mkdir(parents=True, exist_ok=True)
            (self.home / name).write_bytes(content)

    def store(self, objects):
        self.server.write(self.bucket, objects)

    def stored(self, key):
        return self.server.read(self.bucket, key)

    def keys(self):
        return self.server.keys(self.bucket)

    def objects(self):
        def describe(key):
            found = self.server.client.get_object(Bucket=self.bucket, Key=key)
            fields = ("ETag", "ContentType", "CacheControl", "ContentDisposition", "Metadata", "TagCount")
            # Unlike S3, SeaweedFS stores `aws-chunked`, which describes only the upload's framing.
            encodings = set(found.get("ContentEncoding", "").split(",")) - {"aws-chunked", ""}
            return digest(found["Body"].read()), encodings, *map(found.get, fields)

        return {key: describe(key) for key in self.keys()}

    def run(self, *command, status=0, env=None):
        """Return the command's standard output, or its standard error if it is expected to fail."""
        words = [str(word).replace("BUCKET", self.bucket) for word in command]
        code, stdout, stderr = self.execute(words, self.env | (env or {}))
        assert code == status, (command, stdout, stderr)
        files = (path for path in self.home.rglob("*") if path.is_file())
        local = {str(path.relative_to(self.home)): digest(path.read_bytes()) for path in files}
        self.steps.append((command, self.comparable(stdout), self.comparable(stderr), self.objects(), local))
        return stderr if status else stdout

    def comparable(self, output):
        """Remove times and the bucket's name. The clients work in parallel, so sort the lines."""
        output = re.sub(r"\d{4}[-/]\d\d[-/]\d\d[ T][\d:.]+", "TIME", output)
        return sorted(output.replace(self.bucket, "BUCKET").replace(str(self.home), "~").splitlines())

    def aws(self, *args, **options):
        quiet = ["--no-progress"] if args[1] in ("cp", "mv", "sync") else []
        return self.run(aws_program("aws"), *args, *quiet, **options)

    def boto3(self, source, **env):
        """Return the results that the program printed."""
        printed = self.run(aws_program("python"), "-c", BOTO3 + textwrap.dedent(source), "BUCKET", env=env)
        return [json.loads(line) for line in printed.splitlines()]

    def rclone(self, *args, status=0, **remote):
        settings = {"TYPE": "s3", "PROVIDER": "SeaweedFS", **self.remote, **remote}
        env = {f"RCLONE_CONFIG_S3_{name}": value for name, value in settings.items()}
        command = [program("rclone", "webdav"), f"--config={os.devnull}", "--log-format=", *args]
        return self.run(*command, status=status, env=env)


class Direct(Side):
    """A client that has the server's address and credential."""

    @property
    def remote(self):
        return {"ENDPOINT": self.server.url, "ACCESS_KEY_ID": ACCESS_KEY_ID, "SECRET_ACCESS_KEY": SECRET_KEY}

    def execute(self, command, env):
        # A bucket's subdomain would need a name server.
        env = env | self.server.client_env | {"STYLE": "path", "SSL_CERT_FILE": str(self.server.ca_file)}
        finished = run_client(self.home, *command, **env)
        return finished.returncode, finished.stdout, finished.stderr


class UnderExec(Side):
    """A client under `ringfence exec`. All its commands belong to one run."""

    @property
    def remote(self):
        return {"ENDPOINT": f"https://{HOST}", "ACCESS_KEY_ID": "unused", "SECRET_ACCESS_KEY": "unused"}

    def execute(self, command, env):
        # The loopback endpoint has no subdomains.
        if env.get("STYLE") == "virtual":
            env = env | {"ENDPOINT": f"https://{HOST}"}
        process = self.start(command, home=self.home, env=env)
        code = process.wait(300)
        assert SECRET_KEY not in process.stdout + process.stderr
        return code, process.stdout, process.stderr


def client_output(stderr):
    """Return only the client's own lines, because `exec` also prints each rejection."""
    return "\n".join(line for line in stderr.splitlines() if not line.startswith("ringfence: "))


@pytest.fixture
def make_bucket(server, tenant, cleanup):
    def make(suffix):
        name = f"{tenant.name}-{suffix}"
        server.client.create_bucket(Bucket=name)
        # SeaweedFS also deletes a bucket that has objects.
        cleanup.callback(server.client.delete_bucket, Bucket=name)
        return name

    return make


@pytest.fixture
def bucket(make_bucket):
    return make_bucket("ringed")


@pytest.fixture
def options():
    """Further settings of the upstream. A test overrides them with `parametrize`."""
    return ""


@pytest.fixture
def gateway(server, make_gateway, options):
    return make_gateway(server.gateway_config(options), server.gateway_files)


@pytest.fixture
def make_client(server, bucket, gateway, tenant, launch, tmp_path, no_other_host):
    """Return a new run. `allow` has prefixes of the bucket, and is unrestricted by default."""

    def make(*allow):
        run = Run(tenant, **({"allow": [f"files/{bucket}/{each}" for each in allow]} if allow else {}))
        client = UnderExec(server, bucket, tmp_path / run.id, no_other_host)
        client.start = lambda command, **options: launch(gateway, command, token=run.api.token, **options)
        return client

    return make


@pytest.fixture
def compare(server, make_bucket, tmp_path, no_other_host, request):
    """Run a scenario directly and under `exec`, and compare each step."""

    def run(scenario):
        direct = Direct(server, make_bucket("direct"), tmp_path / "direct", no_other_host)
        scenario(direct)
        client = request.getfixturevalue("make_client")()
        scenario(client)
        assert direct.steps
        for actual, expected in zip(client.steps, direct.steps, strict=True):
            assert actual == expected

    return run


@pytest.mark.matrix
def test_the_server_requires_its_credential(server, bucket, tmp_path, no_other_host):
    env = server.client_env | no_other_host
    listing = (tmp_path, aws_program("aws"), "s3", "ls", f"s3://{bucket}")
    assert "AccessDenied" in run_client(*listing, "--no-sign-request", **env).stderr
    assert "SignatureDoesNotMatch" in run_client(*listing, **env | {"AWS_SECRET_ACCESS_KEY": "wrong"}).stderr


@pytest.mark.matrix
def test_aws_copies_moves_lists_and_removes(compare):
    def scenario(side):
        side.write({"a.txt": b"first\n"})
        side.aws("s3", "cp", "a.txt", "s3://BUCKET/docs/a b+c.txt")
        side.aws("s3", "cp", "s3://BUCKET/docs/a b+c.txt", "s3://BUCKET/copy.txt")
        side.aws("s3", "mv", "s3://BUCKET/docs/a b+c.txt", "s3://BUCKET/moved/caf\u00e9%20.txt")
        assert side.keys() == ["copy.txt", "moved/caf\u00e9%20.txt"]
        # The prefix hides the emptied `docs/`, which SeaweedFS removes only after a while.
        assert "PRE moved/" in side.aws("s3", "ls", "s3://BUCKET/m")
        assert "moved/caf" in side.aws("s3", "ls", "--recursive", "--page-size=1", "s3://BUCKET")
        assert side.aws("s3", "cp", "s3://BUCKET/moved/caf\u00e9%20.txt", "-") == "first\n"
        assert "404" in side.aws("s3", "cp", "s3://BUCKET/missing", "missing", status=1)
        side.aws("s3", "mv", "s3://BUCKET/copy.txt", "local.txt")
        side.aws("s3", "rm", "--recursive", "s3://BUCKET/moved")
        assert side.keys() == []

    compare(scenario)


@pytest.mark.matrix
def test_aws_syncs_in_both_directions(compare):
    def scenario(side):
        many = {f"many/{number}": b"%d" % number for number in range(12)}
        side.write({f"out/{name}": content for name, content in (FILES | many).items()})
        side.aws("s3", "sync", "out", "s3://BUCKET/site")
        (side.home / "out/empty").unlink()
        side.write({"out/a.txt": b"longer than before"})
        side.aws("s3", "sync", "--size-only", "--delete", "out", "s3://BUCKET/site")
        side.aws("s3", "sync", "s3://BUCKET/site", "s3://BUCKET/backup")
        side.aws("s3", "sync", "s3://BUCKET/backup", "in")
        assert (side.home / "in/a.txt").read_bytes() == b"longer than before"
        assert len(side.keys()) == 2 * (len(FILES | many) - 1)

    compare(scenario)


@pytest.mark.matrix
@pytest.mark.parametrize(("mib", "parts"), [(9, 2), pytest.param(20, 3, marks=pytest.mark.long)])
def test_aws_uploads_downloads_and_copies_in_parts(compare, mib, parts):
    def scenario(side):
        side.write({"large": noise(mib * MIB)})
        side.aws("s3", "cp", "large", "s3://BUCKET/large", "--metadata=owner=ops")
        assert side.objects()["large"][2].endswith(f'-{parts}"')
        side.aws("s3", "cp", "s3://BUCKET/large", "s3://BUCKET/copy")
        side.aws("s3", "cp", "s3://BUCKET/copy", "download")
        assert digest((side.home / "download").read_bytes()) == digest(noise(mib * MIB))

    compare(scenario)


@pytest.mark.matrix
def test_aws_keeps_metadata(compare):
    def scenario(side):
        side.write({"page": b"not really compressed"})
        headers = ["--cache-control=no-store", "--content-type=text/html", "--content-encoding=br"]
        metadata = ["--metadata=owner=ops,note=two  spaces", "--content-disposition=inline"]
        side.aws("s3", "cp", "page", "s3://BUCKET/page", *headers, *metadata, "--storage-class=STANDARD_IA")
        replace = ["--metadata-directive=REPLACE", "--metadata=owner=web"]
        side.aws("s3", "cp", "s3://BUCKET/page", "s3://BUCKET/copy", *replace)
        query = "--query=[Metadata,CacheControl,ContentType,ContentLength,ETag,StorageClass]"
        for key, owner in (("page", "ops"), ("copy", "web")):
            head = side.aws("s3api", "head-object", "--bucket=BUCKET", f"--key={key}", query)
            assert {name.lower(): value for name, value in json.loads(head)[0].items()}["owner"] == owner

    compare(scenario)


@pytest.mark.matrix
def test_aws_creates_lists_and_removes_a_bucket(server, make_client):
    client = make_client()
    name = f"{client.bucket}-new"
    client.aws("s3", "mb", f"s3://{name}")
    assert name in client.aws("s3", "ls")
    client.aws("s3", "rb", f"s3://{name}")
    assert name not in [each["Name"] for each in server.client.list_buckets()["Buckets"]]


@pytest.mark.matrix
@pytest.mark.parametrize("style", ["path", "virtual"])
def test_boto3_handles_awkward_keys(compare, style):
    def scenario(side):
        results = side.boto3(
            """
            keys = json.loads(os.environ["KEYS"])
            for key in keys:
                attempt(s3.put_object, "ETag", Key=key, Body=key.encode())
            for key in keys:
                attempt(s3.get_object, "Body", Key=key)
            for key in keys:
                source = {"Bucket": bucket, "Key": key}
                attempt(s3.copy_object, Key=f"copies/{key}", CopySource=source)
                attempt(s3.delete_object, Key=key)
            print(json.dumps([each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]]))
            """,
            STYLE=style,
            KEYS=json.dumps(AWKWARD_KEYS),
        )
        assert results[len(AWKWARD_KEYS) :][: len(AWKWARD_KEYS)] == [[200, key] for key in AWKWARD_KEYS]

    compare(scenario)


@pytest.mark.matrix
@pytest.mark.parametrize("style", in_ci(["path", "virtual"], "path"))
def test_boto3_handles_empty_segments_and_invalid_json(compare, style):
    def scenario(side):
        results = side.boto3(
            """
            for key, body in (("folder/", b""), ("a//b", b"double"), ("broken.json", b"{not json")):
                attempt(s3.put_object, Key=key, Body=body, ContentType="application/json")
                attempt(s3.get_object, "Body", "ContentType", Key=key)
            attempt(s3.list_objects_v2, "CommonPrefixes", "KeyCount", Delimiter="/")
            attempt(s3.list_objects, "CommonPrefixes", Prefix="a//", Delimiter="/")
            attempt(s3.delete_object, Key="folder/")
            attempt(s3.head_bucket)
            attempt(s3.get_bucket_location, "LocationConstraint")
            """,
            STYLE=style,
        )
        assert [result[1] for result in results[1:6:2]] == ["", "double", "{not json"]

    compare(scenario)


@pytest.mark.matrix
def test_boto3_deletes_1000_keys_in_one_request(compare):
    def scenario(side):
        side.store({f"logs/{number}": b"x" for number in range(0, 1000, 10)} | {"kept": b"x"})
        [deleted] = side.boto3("""
            objects = [{"Key": f"logs/{number}"} for number in range(1000)]
            response = s3.delete_objects(Bucket=bucket, Delete={"Objects": objects})
            print(json.dumps(sorted(each["Key"] for each in response["Deleted"])))
            """)
        assert (len(deleted), side.keys()) == (1000, ["kept"])

    compare(scenario)


@pytest.mark.matrix
def test_boto3_sets_reads_and_deletes_tags(compare):
    def scenario(side):
        results = side.boto3("""
            attempt(s3.put_object, Key="a", Body=b"content", Tagging="team=ops")
            attempt(s3.get_object_tagging, "TagSet", Key="a")
            attempt(s3.put_object_tagging, Key="a", Tagging={"TagSet": [{"Key": "stage", "Value": "a b"}]})
            attempt(s3.get_object_tagging, "TagSet", Key="a")
            attempt(s3.delete_object_tagging, Key="a")
            attempt(s3.get_object_tagging, "TagSet", Key="a")
            attempt(s3.put_bucket_tagging, Tagging={"TagSet": [{"Key": "cost", "Value": "ops"}]})
            attempt(s3.get_bucket_tagging, "TagSet")
            """)
        assert results[3] == [200, [{"Key": "stage", "Value": "a b"}]]
        assert side.stored("a") == b"content"

    compare(scenario)


@pytest.mark.matrix
def test_boto3_gets_ranges_conditions_and_errors_from_the_server(compare):
    def scenario(side):
        results = side.boto3("""
            etag = attempt(s3.put_object, "ETag", Key="a", Body=b"0123456789", IfNoneMatch="*")["ETag"]
            attempt(s3.get_object, "Body", "ContentRange", Key="a", Range="bytes=2-4")
            attempt(s3.get_object, Key="a", IfNoneMatch=etag)
            attempt(s3.get_object, Key="missing")
            attempt(s3.put_object, Key="a", Body=b"again", IfNoneMatch="*")
            attempt(s3.put_object, Key="a", Body=b"matched", IfMatch=etag)
            attempt(s3.get_object, "ContentType", Key="a", ResponseContentType="text/csv")
            """)
        assert [result[0] for result in results] == [200, 206, 304, 404, 412, 200, 200]

    compare(scenario)


@pytest.mark.matrix
def test_boto3_sends_trailing_checksums(compare):
    def scenario(side):
        results = side.boto3("""
            def show(request, **_):
                print(json.dumps([request.url[:6], request.headers["X-Amz-Trailer"].decode()]))

            s3.meta.events.register("before-send.s3.PutObject", show)
            for name in ("CRC32", "SHA1", "SHA256"):
                body = b"0123456789" * 120_000
                attempt(s3.put_object, "ETag", Key=name, Body=body, ChecksumAlgorithm=name)
            """)
        names = ("crc32", "sha1", "sha256")
        assert results[::2] == [["https:", f"x-amz-checksum-{name}"] for name in names]
        assert side.stored("SHA256") == b"0123456789" * 120_000

    compare(scenario)


@pytest.mark.matrix
def test_boto3_lists_and_aborts_a_multipart_upload(compare):
    def scenario(side):
        results = side.boto3("""
            upload = {"Key": "a", "UploadId": attempt(s3.create_multipart_upload, Key="a")["UploadId"]}
            attempt(s3.upload_part, "ETag", PartNumber=1, Body=b"part", **upload)
            print(len(s3.list_parts(Bucket=bucket, **upload)["Parts"]))
            print(len(s3.list_multipart_uploads(Bucket=bucket)["Uploads"]))
            attempt(s3.abort_multipart_upload, **upload)
            attempt(s3.list_multipart_uploads, "Uploads")
            """)
        assert results[2:] == [1, 1, [204], [200, None]]

    compare(scenario)


@pytest.mark.matrix
def test_rclone_syncs_moves_and_deletes(compare):
    def scenario(side):
        side.write({f"out/{name}": content for name, content in (FILES | {"large": noise(6 * MIB)}).items()})
        # rclone stores each file's time as metadata.
        for path in (side.home / "out").rglob("*"):
            os.utime(path, (1e9, 1e9))
        side.rclone("sync", "out", "s3:BUCKET/site", "--s3-upload-cutoff=5M")
        side.rclone("check", "--download", "out", "s3:BUCKET/site")
        assert "sub/b c+d.txt" in side.rclone("lsl", "s3:BUCKET/site")
        side.rclone("moveto", "s3:BUCKET/site/a.txt", "s3:BUCKET/moved.txt")
        assert side.rclone("cat", "s3:BUCKET/moved.txt", "--offset=2", "--count=3") == "234"
        side.rclone("copy", "s3:BUCKET/site", "in", "--multi-thread-cutoff=5M")
        assert digest((side.home / "in/large").read_bytes()) == digest(noise(6 * MIB))
        side.rclone("delete", "s3:BUCKET/site")
        assert side.keys() == ["moved.txt"]

    compare(scenario)


@pytest.mark.matrix
def test_rclone_can_take_its_credential_from_the_environment(make_client):
    client = make_client()
    client.store({"a": b"content"})
    remote = {"ENV_AUTH": "true", "ACCESS_KEY_ID": "", "SECRET_ACCESS_KEY": ""}
    assert client.rclone("cat", "s3:BUCKET/a", **remote) == "content"


def test_the_command_never_has_the_credential(make_client):
    client = make_client()
    client.store({"a": b"content"})
    script = 'env; cat "$AWS_CA_BUNDLE"; "$0" --debug s3 cp s3://BUCKET/a s3://BUCKET/b 2>&1'
    output = client.run("sh", "-c", script, aws_program("aws"))
    assert "AWS_ENDPOINT_URL_S3=https://127.0.0.1:" in output and client.keys() == ["a", "b"]
    assert SECRET_KEY not in output and ACCESS_KEY_ID not in output


@pytest.mark.matrix
def test_only_a_download_of_the_content_clears_a_stale_read(make_client):
    first, second = make_client(), make_client()
    first.store({"plan": b"start", "template": b"template"})
    second.boto3('attempt(s3.get_object, Key="plan")')
    first.boto3('attempt(s3.put_object, Key="plan", Body=b"first")')
    results = second.boto3("""
        attempt(s3.get_object_tagging, Key="plan")
        attempt(s3.get_object_acl, Key="plan")
        attempt(s3.head_object, Key="plan")
        attempt(s3.list_objects_v2, Prefix="plan")
        attempt(s3.list_objects_v2, Prefix="plan/")
        attempt(s3.put_object, Key="plan", Body=b"second")
        attempt(s3.copy_object, Key="plan", CopySource=f"{bucket}/template")
        attempt(s3.delete_object, Key="plan")
        attempt(s3.delete_objects, Delete={"Objects": [{"Key": "template"}, {"Key": "plan"}]})
        """)
    assert [result[:2] for result in results] == [[200]] * 5 + [[412, "stale_version"]] * 4
    assert all(f"files/{first.bucket}/plan" in result[2] for result in results[5:])
    assert (first.stored("plan"), first.stored("template")) == (b"first", b"template")


@pytest.mark.matrix
def test_a_listing_does_not_make_the_upload_of_another_key_stale(make_client):
    first, second = make_client(), make_client()
    second.boto3('attempt(s3.list_objects_v2); attempt(s3.list_objects_v2, Prefix="site/")')
    first.boto3('attempt(s3.put_object, Key="site/first", Body=b"first")')
    assert second.boto3('attempt(s3.put_object, Key="site/second", Body=b"second")') == [[200]]


@pytest.mark.matrix
def test_rclone_prints_why_its_upload_is_stale(make_client):
    first, second = make_client(), make_client()
    first.store({"plan": b"start"})
    second.rclone("copyto", "s3:BUCKET/plan", "plan")
    first.boto3('attempt(s3.put_object, Key="plan", Body=b"first")')
    second.write({"plan": b"the second edit"})
    stderr = second.rclone("copyto", "plan", "s3:BUCKET/plan", status=1)
    assert re.search(r"stale_version.*read", client_output(stderr)), stderr
    assert first.stored("plan") == b"first"


def test_a_copy_from_outside_allow_is_rejected(make_client):
    client = make_client("public/**")
    client.store({"private/salaries": b"secret", "public/a": b"a"})
    results = client.boto3("""
        private = f"{bucket}/private/salaries"
        attempt(s3.copy_object, Key="public/b", CopySource=f"{bucket}/public/a")
        attempt(s3.copy_object, Key="public/leak", CopySource=private)
        upload = s3.create_multipart_upload(Bucket=bucket, Key="public/leak")["UploadId"]
        attempt(s3.upload_part_copy, Key="public/leak", UploadId=upload, PartNumber=1, CopySource=private)
        attempt(s3.copy_object, Key="private/b", CopySource=f"{bucket}/public/a")
        """)
    assert [result[:2] for result in results] == [[200]] + [[403, "outside_allowance"]] * 3
    assert all("private/salaries" in result[2] for result in results[1:3])
    copy = ("--bucket=BUCKET", "--key=public/leak", "--copy-source=BUCKET/private/salaries")
    stderr = client.aws("s3api", "copy-object", *copy, status=255)
    assert re.search(r"outside_allowance.*private/salaries", client_output(stderr)), stderr
    assert client.keys() == ["private/salaries", "public/a", "public/b"]


@pytest.mark.matrix
def test_a_run_limited_to_a_prefix_syncs_it_and_cannot_list_a_sibling(make_client):
    client = make_client("reports/**")
    client.store({"reports/old": b"old", "reports-private/a": b"a", "salaries/a": b"a"})
    client.write({f"out/{name}": content for name, content in (FILES | {"large": noise(9 * MIB)}).items()})
    client.aws("s3", "sync", "--delete", "out", "s3://BUCKET/reports")
    client.aws("s3", "sync", "s3://BUCKET/reports", "in")
    assert (client.home / "in/a.txt").read_bytes() == FILES["a.txt"]
    synced = [f"reports/{name}" for name in (*FILES, "large")]
    assert client.keys() == sorted([*synced, "reports-private/a", "salaries/a"])
    # Without a slash, the prefix `reports` would also match `reports-private`.
    for target in ("s3://BUCKET/salaries/", "s3://BUCKET/reports", "s3://BUCKET", "s3://"):
        stderr = client.aws("s3", "ls", "--recursive", target, status=255)
        assert "outside_allowance" in client_output(stderr), stderr
    stderr = client.aws("s3", "cp", "out/a.txt", "s3://BUCKET/salaries/a", status=1)
    assert re.search(r"outside_allowance.*salaries/a", client_output(stderr)), stderr
    assert client.stored("salaries/a") == b"a"


@pytest.mark.matrix
def test_rclone_limited_to_a_prefix_syncs_it_and_cannot_list_a_sibling(make_client):
    client = make_client("reports/**")
    client.store({"salaries/a": b"a"})
    client.write({f"out/{name}": content for name, content in FILES.items()})
    # As with an IAM policy for one prefix, rclone must be told not to create the bucket.
    client.rclone("sync", "out", "s3:BUCKET/reports", NO_CHECK_BUCKET="true")
    assert client.keys() == sorted([*(f"reports/{name}" for name in FILES), "salaries/a"])
    assert "outside_allowance" in client_output(client.rclone("ls", "s3:BUCKET/salaries/", status=1))


@pytest.mark.matrix
@pytest.mark.parametrize("options", ['actions = ["read", "put"]'])
def test_actions_narrow_the_preset(make_client):
    client = make_client()
    results = client.boto3("""
        attempt(s3.put_object, Key="a", Body=b"content")
        attempt(s3.get_object, Key="a")
        attempt(s3.delete_object, Key="a")
        attempt(s3.delete_objects, Delete={"Objects": [{"Key": "a"}]})
        attempt(s3.put_object_tagging, Key="a", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        attempt(s3.create_multipart_upload, Key="a")
        attempt(s3.delete_bucket)
        """)
    assert [result[0] for result in results] == [200] * 2 + [403] * 5
    actions = ("delete", "delete", "configure", "upload", "delete_bucket")
    for result, action in zip(results[2:], actions, strict=True):
        assert action in result[2]
    assert "`actions`" in client_output(client.aws("s3", "rm", "s3://BUCKET/a", status=1))
    assert client.stored("a") == b"content"


def test_a_multipart_upload_needs_one_approval(make_client, tenant):
    tenant.set_rules({"scope": "files/**", "approval": "per_operation"})
    client = make_client()
    client.write({"large": noise(9 * MIB)})
    command = [aws_program("aws"), "s3", "cp", "large", f"s3://{client.bucket}/large"]
    upload = client.start(command, home=client.home, env=client.env)
    wait_until("the upload waits", lambda: "is waiting for approval" in upload.stderr or not upload.running)
    [operation] = [each for each in tenant.auditor.items("/v1/operations") if each.get("approval")]
    assert (operation["resource"], operation["action"]) == (f"files/{client.bucket}/large", "put")
    assert client.keys() == []
    tenant.approve(operation)
    assert upload.wait() == 0, upload.stderr
    assert digest(client.stored("large")) == digest(noise(9 * MIB))


def test_a_key_with_a_dot_segment_is_rejected(make_client):
    client = make_client("public/**")
    client.store({"private/a": b"a"})
    results = client.boto3("""
        attempt(s3.put_object, Key="public/../private/a", Body=b"changed")
        attempt(s3.copy_object, Key="public/a", CopySource=f"{bucket}/public/../private/a")
        attempt(s3.delete_objects, Delete={"Objects": [{"Key": "public/../private/a"}]})
        """)
    assert [result[0] for result in results] == [400] * 3
    assert (client.keys(), client.stored("private/a")) == (["private/a"], b"a")


@pytest.mark.parametrize("version", in_ci(["s3", "s3v4"], "s3v4"))
def test_a_url_that_the_command_presigns_has_the_permissions_of_its_run(make_client, version):
    client = make_client("public/**")
    results = client.boto3(f"""
        import subprocess
        s3 = boto3.client("s3", config=Config(signature_version="{version}"))
        for key in ("public/a", "private/a"):
            for name, options in (("put_object", ["--upload-file", "-"]), ("get_object", [])):
                url = s3.generate_presigned_url(name, dict(Bucket=bucket, Key=key))
                curl = ["curl", "--silent", "--output", os.devnull, "--write-out", "%{{http_code}}\\\\n"]
                subprocess.run([*curl, *options, url], input=b"content")
        """)
    assert results == [200, 200, 403, 403]
    assert (client.keys(), client.stored("public/a")) == (["public/a"], b"content")
