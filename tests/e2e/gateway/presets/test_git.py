"""The `git` preset, with git against `git http-backend` and Gitea."""

import random
import re
from contextlib import closing

import pytest

from approvals.rules.tenant import Run
from harness import wait_until
from harness.api import HTTP
from harness.selection import in_ci

from ..collisions.actors import free_discards
from ..real.gitea import create_token
from ..real.support import run_client
from ..real.test_gitea import gitea  # noqa: F401
from .git_servers import ENV, GIT, HOST, OWNER, Gitea, HttpBackend, basic

only_http_backend = pytest.mark.parametrize("server", ["http_backend"], indirect=True)


@pytest.fixture(scope="module")
def http_backend(tmp_path_factory):
    with closing(HttpBackend(tmp_path_factory.mktemp("repositories"))) as server:
        yield server


@pytest.fixture(scope="module")
def gitea_server(request):
    api = request.getfixturevalue("gitea")
    return Gitea(api, create_token(api, "git", "write:repository"))


@pytest.fixture(params=in_ci(["http_backend", "gitea_server"], "http_backend"))
def server(request):
    return request.getfixturevalue(request.param)


class Side:
    """A repository on the server, and a client's home. `steps` has the outcome of each remote command."""

    def __init__(self, server, name, home):
        self.server, self.name, self.home, self.steps = server, name, home, []
        self.direct_url = f"{server.url}/{OWNER}/{name}.git"
        self.url = self.direct_url
        self.credential = ("-c", f"http.extraHeader=Authorization: {basic(server.password)}")

    def local(self, *args, directory="work"):
        finished = run_client(self.home, GIT, "-C", directory, *args, **ENV)
        assert finished.returncode == 0, (args, finished.stderr)
        return finished.stdout.strip()

    def init(self):
        self.local("init", "-b", "main", "work", directory=".")
        self.local("remote", "add", "origin", self.url)
        return self.commit("first")

    def commit(self, name, content=b"content\n"):
        (self.home / "work" / name).write_bytes(content)
        self.local("add", name)
        self.local("commit", "-m", f"Add {name}")
        return self.local("rev-parse", "HEAD")

    def refs(self):
        """Read the refs directly from the server."""
        listing = self.local(*self.credential, "ls-remote", "--refs", self.direct_url, directory=".")
        return {line.split()[1].removeprefix("refs/"): line.split()[0] for line in listing.splitlines()}

    def git(self, *args, directory="work", status=0):
        """Run a command that contacts the server, and return its output."""
        code, output = self.execute("-C", directory, *args)
        assert code == status, (args, output)
        comparable = output.replace(self.url.removesuffix(".git"), "URL").replace(self.name, "NAME")
        # Whether and in which order Gitea suggests pull requests depends on its background jobs.
        comparable = re.sub(r"(?m)^remote: *(Create a new pull.*|\S+/pulls/new/.*)?\n", "", comparable)
        self.steps.append((comparable, self.refs()))
        return output

    def clone(self, *options, into="work"):
        self.git("clone", *options, self.url, into, directory=".")
        self.local("fsck", directory=into)
        self.steps.append(self.local("for-each-ref", directory=into))

    def execute(self, *args):
        finished = run_client(self.home, GIT, *self.credential, *args, **ENV)
        return finished.returncode, finished.stdout + finished.stderr


class UnderExec(Side):
    """git under `ringfence exec`. All its commands belong to one run."""

    def __init__(self, server, name, home, launch):
        super().__init__(server, name, home)
        self.url, self.launch = f"https://{HOST}/{OWNER}/{name}.git", launch

    def start(self, *args):
        return self.launch([GIT, *args], home=self.home, env=ENV)

    def execute(self, *args):
        process = self.start(*args)
        return process.wait(300), process.stdout + process.stderr


@pytest.fixture
def options():
    """Further settings of the upstream. A test overrides them with `parametrize`."""
    return ""


@pytest.fixture
def gateway(server, make_gateway, options):
    config = f"""
        [upstreams.code]
        preset = "git"
        url = "{server.url}"
        hosts = ["{HOST}"]
        auth = {{ type = "basic", username = "{OWNER}", secret_file = "secret" }}
        {options}"""
    return make_gateway(config, {"secret": server.password})


@pytest.fixture
def repository(server, tenant):
    """The resource ID of a new repository that has the tenant's name."""
    server.create(tenant.name)
    return f"code/{OWNER}/{tenant.name}"


@pytest.fixture
def seeded(server, repository, tenant, tmp_path):
    """A direct client that has pushed one commit to `main` and `release`."""
    side = Side(server, tenant.name, tmp_path / "seeded")
    side.init()
    side.git("push", "origin", "main", "main:release")
    return side


@pytest.fixture
def make_client(server, repository, gateway, tenant, launch, tmp_path):
    """Return a new run. `allow` has scopes within the repository, and is unrestricted by default."""

    def make(*allow):
        run = Run(tenant, **({"allow": [f"{repository}/{each}" for each in allow]} if allow else {}))

        def start(command, **options):
            return launch(gateway, command, token=run.api.token, **options)

        return UnderExec(server, tenant.name, tmp_path / run.id, start)

    return make


@pytest.fixture
def compare(server, tenant, tmp_path, request):
    """Run a scenario directly and under `exec`, and compare each step."""

    def run(scenario):
        direct = Side(server, f"direct-{tenant.name}", tmp_path / "direct")
        server.create(direct.name)
        scenario(direct)
        client = request.getfixturevalue("make_client")()
        scenario(client)
        assert direct.steps
        for actual, expected in zip(client.steps, direct.steps, strict=True):
            assert actual == expected

    return run


def operations(tenant):
    return tenant.auditor.items("/v1/operations")


def rejected(ref, reason):
    """Return a pattern for git's own line about a rejected ref."""
    return rf"(?m)^ ! \[remote rejected\] +(\S+ -> )?{ref} \({reason}"


def start_gated_push(client, tenant, *refspecs):
    """Return a push that waits, and its operation."""
    push = client.start("-C", "work", "push", "origin", *refspecs)
    wait_until("the push waits", lambda: "is waiting for approval: " in push.stderr or not push.running)
    assert push.running, push.stderr
    [operation] = [each for each in operations(tenant) if each.get("approval")]
    assert operation["approval"] in push.stderr
    return push, operation


def shown_approval(tenant, operation):
    return tenant.cluster.cli("approval", "show", operation["approval"], token=tenant.approver.token).stdout


@pytest.mark.matrix
def test_the_server_requires_its_credential(seeded):
    url = f"{seeded.direct_url}/info/refs?service=git-upload-pack"
    for headers in ({}, {"Authorization": basic("wrong")}):
        assert HTTP.get(url, headers=headers).status_code == 401


@pytest.mark.matrix
@pytest.mark.parametrize("version", [2, 0])
def test_clone_with_20_branches_then_fetch_and_push(compare, server, version):
    def scenario(side):
        side.local("config", "--global", "protocol.version", version, directory=".")
        side.init()
        for number in range(20):
            side.local("branch", f"topic/{number}", side.commit(f"file-{number}"))
        side.git("push", "--all", "origin")
        assert len(side.refs()) == 21
        seen = len(getattr(server, "requests", ()))
        side.clone(into="copy")
        if isinstance(server, HttpBackend):
            posts = [headers for path, headers in server.requests[seen:] if path.endswith("/git-upload-pack")]
            assert "gzip" in [headers.get("content-encoding") for headers in posts]
            assert posts[0].get("git-protocol") == ("version=2" if version else None)
        newest = side.commit("newest")
        side.git("push", "origin", "main")
        assert "Everything up-to-date" in side.git("push", "origin", "main")
        side.git("fetch", directory="copy")
        assert side.local("rev-parse", "origin/main", directory="copy") == newest

    compare(scenario)


@pytest.mark.matrix
def test_shallow_clone_can_push_and_be_deepened(compare):
    def scenario(side):
        side.init()
        side.commit("second")
        side.git("push", "origin", "main")
        (side.home / "work").rename(side.home / "original")
        side.clone("--depth=1")
        assert side.local("rev-list", "--count", "HEAD") == "1"
        # The push of a shallow clone has `shallow` lines before its refs.
        third = side.commit("third")
        side.git("push", "origin", "main")
        side.git("fetch", "--unshallow")
        assert (side.local("rev-list", "--count", "HEAD"), side.refs()) == ("3", {"heads/main": third})

    compare(scenario)


@pytest.mark.long
def test_push_and_clone_of_50_mb(compare):
    content = random.Random(0).randbytes(50_000_000)

    def scenario(side):
        side.local("config", "--global", "core.compression", 0, directory=".")
        side.init()
        side.commit("large", content)
        side.git("push", "origin", "main")
        side.clone(into="copy")
        assert hash((side.home / "copy/large").read_bytes()) == hash(content)

    compare(scenario)


@pytest.mark.matrix
def test_several_refs_tags_forced_updates_and_deletions(compare, tenant):
    tenant.set_rules(free_discards("code"))

    def scenario(side):
        first = side.init()
        side.git("push", "origin", "main")
        second = side.commit("second")
        side.local("tag", "light")
        side.local("tag", "-m", "Release", "v1.0+build")
        branches = ["Topic", "topic", "caf\u00e9/50%", "a+b@c", "/".join(["deep"] * 20)]
        side.git("push", "--atomic", "--tags", "origin", "main", *(f"main:{name}" for name in branches))
        assert len(side.refs()) == 8
        assert "non-fast-forward" in side.git("push", "origin", f"{first}:topic", status=1)
        side.git("push", "--force-with-lease", "origin", f"{first}:topic")
        side.git("push", "origin", "--delete", "light", *branches[2:])
        side.git("push", "origin", ":Topic", "main:new")
        side.clone("--mirror", into="mirror")
        tag = side.local("rev-parse", "v1.0+build")
        expected = {"heads/main": second, "heads/new": second, "heads/topic": first, "tags/v1.0+build": tag}
        assert side.refs() == expected

    compare(scenario)


@pytest.mark.matrix
def test_a_ref_can_be_created_again_after_its_deletion(compare):
    def scenario(side):
        side.init()
        side.git("push", "origin", "main")
        # The third request is identical to the first, and is not a retry.
        for refspec in ("main:topic", ":topic", "main:topic"):
            side.git("push", "origin", refspec)
        assert "heads/topic" in side.refs()

    compare(scenario)


@pytest.mark.matrix
def test_a_missing_repository_is_reported_as_by_the_server(compare):
    def scenario(side):
        missing = side.url.replace(".git", "-missing.git")
        assert "not found" in side.git("clone", missing, directory=".", status=128)

    compare(scenario)


@pytest.mark.matrix
def test_a_push_that_a_hook_rejects_is_recorded_as_failed(compare, tenant):
    def scenario(side):
        first = side.init()
        side.git("push", "origin", "main")
        message = side.server.protect_main(side.name)
        side.commit("second")
        output = side.git("push", "origin", "main", status=1)
        assert message in output and re.search(rejected("main", ".*hook declined"), output)
        side.git("push", "origin", "main:topic")
        assert side.refs()["heads/main"] == first

    compare(scenario)
    outcomes = sorted((each["resource"].split("/")[-1], each["state"]) for each in operations(tenant))
    assert outcomes == [("main", "failed"), ("main", "succeeded"), ("topic", "succeeded")]


@pytest.mark.matrix
def test_a_run_limited_to_agent_branches_cannot_push_main(seeded, make_client):
    client, before = make_client("refs/heads/agent/**"), seeded.refs()
    client.clone()
    allowed = client.commit("allowed")
    client.git("push", "origin", "main:agent/fix")
    client.git("fetch")
    client.commit("rejected")
    for refspecs, ref in (
        (["main"], "main"),
        (["main:agent/fix", "main"], "main"),
        (["main:agent/other", ":release"], "release"),
        (["main:agent-two"], "agent-two"),
        (["main:refs/tags/agent/v1"], "agent/v1"),
    ):
        output = client.git("push", "origin", *refspecs, status=1)
        assert re.search(rejected(ref, f"outside_allowance: .*{ref}"), output), output
        assert "was rejected: outside_allowance" in output
        assert client.refs() == before | {"heads/agent/fix": allowed}
    client.git("push", "origin", ":agent/fix")
    assert client.refs() == before


@pytest.mark.matrix
@only_http_backend
def test_a_large_push_from_a_limited_run_is_accepted_or_explained(seeded, make_client):
    client = make_client("refs/heads/agent/**")
    client.clone()
    # Above 1 MiB, git first sends a request without refs, and then a chunked one.
    large = client.commit("large", random.Random(0).randbytes(3 << 20))
    output = client.git("push", "origin", "main", status=1)
    assert re.search(rejected("main", "outside_allowance"), output), output
    client.git("push", "origin", "main:agent/large")
    assert client.refs()["heads/agent/large"] == large != client.refs()["heads/main"]


def test_a_limited_run_cannot_clone_another_repository(server, make_client):
    client = make_client("refs/heads/agent/**")
    other = f"{client.name}-other"
    server.create(other)
    output = client.git("clone", client.url.replace(client.name, other), directory=".", status=128)
    assert re.search(rf"(?m)^(remote|fatal): .*outside_allowance.*{other}", output), output


@pytest.mark.matrix
@pytest.mark.parametrize("server", ["gitea_server"], indirect=True)
def test_each_spelling_of_a_repository_has_one_resource_id(seeded, make_client, repository, tenant):
    client = make_client("refs/heads/agent/**")
    client.clone()
    urls = [
        f"https://{HOST}/{OWNER}/{client.name}",
        f"http://{HOST}/{OWNER.upper()}/{client.name.upper()}.git",
    ]
    for number, url in enumerate(urls):
        client.commit(f"file-{number}")
        client.git("push", url, "main:agent/fix")
    assert [each["resource"] for each in operations(tenant)] == [f"{repository}/refs/heads/agent/fix"] * 2


@pytest.mark.matrix
def test_a_push_to_a_gated_branch_waits_for_approval(seeded, make_client, repository, tenant):
    tenant.set_rules({"scope": f"{repository}/refs/heads/main", "approval": "per_operation"})
    client, old = make_client(), seeded.refs()["heads/main"]
    client.clone()
    new = client.commit("second")
    client.git("push", "origin", "main:topic")
    push, operation = start_gated_push(client, tenant, "main")
    assert (operation["resource"], operation["action"]) == (f"{repository}/refs/heads/main", "push")
    shown = shown_approval(tenant, operation)
    assert re.search(rf"refs/heads/main.*{old[:7]}.*{new[:7]}", shown), shown
    assert "delet" not in shown.lower()
    assert client.refs()["heads/main"] == old
    tenant.approve(operation)
    assert push.wait() == 0, push.stderr
    assert (client.refs()["heads/main"], tenant.state(operation)) == (new, "succeeded")


@pytest.mark.matrix
def test_a_deletion_is_marked_and_its_denial_is_printed(seeded, make_client, repository, tenant):
    tenant.set_rules({"scope": f"{repository}/refs/heads/release", "approval": "per_operation"})
    client, before = make_client(), seeded.refs()
    client.clone()
    client.commit("second")
    # git sends `main` first, so the gated ref is not the first of the request.
    push, operation = start_gated_push(client, tenant, "main", ":release")
    shown = shown_approval(tenant, operation)
    assert "refs/heads/main" in shown
    assert re.search(r"(?i)refs/heads/release[^,;\n]*delet|delet[^,;\n]*refs/heads/release", shown), shown
    tenant.approver.call("POST", f"/v1/approvals/{operation['approval']}/deny", {"reason": "still in use"})
    assert push.wait() == 1
    assert re.search(rejected("release", "approval_denied: .*still in use"), push.stderr), push.stderr
    assert client.refs() == before


@only_http_backend
def test_an_approved_push_does_not_overwrite_a_later_one(seeded, make_client, repository, tenant):
    tenant.set_rules({"scope": f"{repository}/**", "approval": "per_operation"})
    client = make_client()
    client.clone()
    client.commit("waiting")
    push, operation = start_gated_push(client, tenant, "+main")
    later = seeded.commit("later")
    seeded.git("push", "origin", "main")
    tenant.approve(operation)
    assert push.wait() == 1
    assert (client.refs()["heads/main"], tenant.state(operation)) == (later, "failed")


@pytest.mark.matrix
@only_http_backend
def test_a_push_waits_for_a_lease_on_any_of_its_refs(seeded, make_client, repository, tenant):
    client, before, holder = make_client(), seeded.refs(), Run(tenant).api
    client.clone()
    new = client.commit("second")
    release = f"{repository}/refs/heads/release"
    lease = holder.acquire(release)
    push = client.start("-C", "work", "push", "origin", "main", "main:release")
    wait_until(
        "the push waits", lambda: tenant.orchestrator.call("GET", f"/v1/resources/{release}")["waiting"]
    )
    assert client.refs() == before
    holder.call("DELETE", f"/v1/leases/{lease['id']}")
    assert push.wait() == 0, push.stderr
    assert client.refs() == {"heads/main": new, "heads/release": new}


@pytest.mark.matrix
@only_http_backend
@pytest.mark.parametrize("options", ['actions = ["read"]'])
def test_actions_make_the_preset_read_only(seeded, make_client):
    client, before = make_client(), seeded.refs()
    client.clone()
    client.commit("second")
    code, output = client.execute("-C", "work", "push", "origin", "main")
    assert code != 0 and re.search(r"(?m)^(remote:|fatal:| ! ).*`actions`", output), output
    assert client.refs() == before


def test_the_command_never_has_the_credential(seeded, make_client, server):
    client = make_client()
    trace = ENV | {"GIT_TRACE_CURL": "1", "GIT_TRACE_REDACT": "0"}
    script = (
        'env; "$0" clone "$1" work 2>&1 && "$0" -C work push origin main:topic 2>&1 && cat work/.git/config'
    )
    process = client.launch(["sh", "-c", script, GIT, client.url], home=client.home, env=trace)
    assert process.wait() == 0, process.stdout
    output = process.stdout + process.stderr
    assert "Recv header" in output and "heads/topic" in client.refs()
    assert server.password not in output and basic(server.password).split()[1] not in output
