"""Valid requests to a git host that plain `git push` and `git fetch` do not send."""

import gzip
import hashlib
import subprocess

import pytest

from harness.gateway import Reply
from harness.selection import in_ci

from ..presets.exec_support import operations
from ..presets.git_servers import ENV, GIT, HOST, OWNER, basic
from ..real.support import program
from .git_libraries import LIBRARIES, clone_and_push
from .git_site import COMMIT, GitSite
from .injector import Fault, error, matching

RELEASE = f"/{OWNER}/app/releases/download/v1/app.tar.gz"
MAIN = f"code/{OWNER}/app/refs/heads/main"
# Stands in for gpg. The server accepts a push whatever its signature.
SIGNER = r"""#!/bin/sh
cat >/dev/null
printf '\n[GNUPG:] SIG_CREATED \n' >&2
printf -- '-----BEGIN PGP SIGNATURE-----\n\nabcd\n-----END PGP SIGNATURE-----\n'
"""


@pytest.fixture
def site(request):
    return GitSite(request)


def serve(site, method, path, reply):
    site.injector.inject(Fault(lands=False, reply=reply), matching(method, path), times=100)


def assert_no_credential(site, path):
    requests = site.injector.received(lambda request: path in request.path)
    assert requests
    for request in requests:
        sent = str(request.headers.raw)
        assert basic(site.secret) not in sent and site.secret not in sent and site.agent.token not in sent


def push_compressed(site, compress=gzip.compress):
    """Force the agent's `main` over the server's, in a request like JGit's. Return the response."""
    work = site.agent.home / "work"
    new = (work / ".git/refs/heads/main").read_text().strip()
    line = f"{site.inspect('rev-parse', 'main')} {new} refs/heads/main\0 report-status".encode()
    command = [GIT, "pack-objects", "-q", "--revs", "--stdout"]
    pack = subprocess.check_output(command, input=b"main\n", cwd=work, env=ENV)
    (work / "body").write_bytes(compress(b"%04x%b0000%b" % (len(line) + 4, line, pack)))
    headers = "-H 'Content-Encoding: gzip' -H 'Content-Type: application/x-git-receive-pack-request'"
    return site.agent.run(f"curl -sS {headers} --data-binary @work/body $URL/git-receive-pack")


@pytest.mark.matrix
@pytest.mark.parametrize("library", in_ci(LIBRARIES, "dulwich"))
def test_a_library_clones_and_pushes(site, library):
    for actor in (site.direct(), site.agent):
        site.reset()
        # JGit compresses a push only if that makes it smaller, as it does with an uncompressed pack.
        commit = (
            "git -c core.compression=0 clone -q -c core.compression=0 $URL work; cd work; git change mine"
        )
        actor.run(f"{commit}; {clone_and_push(library)}")
        assert (actor.home / "copy/second").exists() and site.history()[0] == "mine"
    assert [(each["resource"], each["state"]) for each in operations(site.tenant)] == [(MAIN, "succeeded")]
    if library == "jgit":
        assert site.injector.accepted(site.is_write)[0].headers["content-encoding"] == "gzip"


def test_a_compressed_push_is_checked_like_any_other(site):
    site.agent.run(COMMIT)
    site.rival_pushes()
    assert "ng refs/heads/main stale_version" in push_compressed(site)
    assert site.history()[0] == "theirs"
    # The commit bypasses the gateway, so only the pack shows that the next push is a fast-forward.
    site.agent.run(f"git -C work pull --rebase {site.path} main")
    assert "ok refs/heads/main" in push_compressed(site)
    assert site.history()[:2] == ["mine", "theirs"]


@pytest.mark.matrix
def test_a_push_with_broken_compression_is_not_sent(site):
    site.agent.run(COMMIT)
    for compress in (bytes, lambda body: gzip.compress(body)[:-40]):
        assert "invalid_field" in push_compressed(site, compress)
    assert site.writes_sent() == 0


@pytest.mark.matrix
def test_a_signed_push_has_the_resources_of_its_refs(site):
    site.inspect("config", "receive.certNonceSeed", "seed")
    site.inspect("config", "receive.advertisePushOptions", "true")
    site.inspect("config", "gpg.program", "true")
    site.files = {**site.files, "sign": SIGNER}
    site.agent.run(f"chmod +x sign; {COMMIT}; git -c gpg.program=../sign push --signed -o ci.skip")
    assert b"push-cert" in site.injector.accepted(site.is_write)[0].body and site.history()[0] == "mine"
    assert [each["resource"] for each in operations(site.tenant)] == [MAIN]


@pytest.mark.matrix
def test_a_cookie_file_does_not_stop_git(site):
    site.files = {**site.files, "cookies": f"{HOST}\tFALSE\t/\tTRUE\t0\tsession\town\n"}
    site.agent.run(f"git config --global http.cookieFile ~/cookies; {COMMIT}; git push")
    assert not any("cookie" in request.headers for request in site.injector.requests)


@pytest.mark.matrix
@pytest.mark.parametrize("has_api", [False, True], ids=["alone", "beside-the-api"])
def test_a_release_is_downloaded_without_the_gateways_credential(site, has_api):
    site.publish()
    if has_api:
        site.configure(
            site.upstream.replace("upstreams.code", "upstreams.github").replace('"git"', '"github"')
        )
    serve(site, "GET", "/latest", Reply(302, headers={"Location": RELEASE}))
    serve(
        site,
        "GET",
        RELEASE,
        lambda it: Reply(206, b"arc") if "range" in it.headers else Reply(200, b"archive"),
    )
    serve(site, "HEAD", RELEASE, Reply(200, b"archive"))
    script = f"""
        curl -fsSL -H 'X-Installer: 1' "$ORIGIN/{OWNER}/app/releases/latest?os=linux"
        curl -fsS -r 0-2 -w ' %{{http_code}} ' $ORIGIN{RELEASE}
        curl -fsSI $ORIGIN{RELEASE} | grep -ci 'content-length: 7'"""
    assert site.agent.run(script) == site.direct().run(script) == "archivearc 206 1"
    assert_no_credential(site, "/releases/")


def test_private_files_and_other_writes_of_the_host_do_not_get_the_gateways_credential(site):
    site.publish()
    status = "curl -sS -o /dev/null -w '%{http_code}'"
    assert site.direct().run(f"{status} -u $OWNER:$PASSWORD $URL/HEAD") == "200"
    site.injector.reset()
    assert site.agent.run(f"{status} $URL/HEAD") == "401"
    assert_no_credential(site, "/HEAD")
    site.injector.inject(error(401), times=3)
    for method in ("POST", "PUT", "DELETE"):
        assert site.agent.run(f"{status} -X {method} $ORIGIN{RELEASE}") == "401"
    assert_no_credential(site, RELEASE)


def commit_lfs_pointer(site, content):
    program("git-lfs", "git_clients")
    site.publish()
    oid = hashlib.sha256(content).hexdigest()
    pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {len(content)}"
    site.direct().run(f"""
        {COMMIT}; echo '{pointer}' >model; echo 'model filter=lfs -text' >.gitattributes
        git add .; git commit -m model; git push""")
    return {"oid": oid, "size": len(content)}


def serve_lfs(site, item, content):
    actions = {"download": {"href": f"{site.env['URL']}/info/lfs/objects/{item['oid']}"}}
    serve(site, "POST", "/objects/batch", Reply(200, {"objects": [{**item, "actions": actions}]}))
    serve(site, "GET", item["oid"], Reply(200, content))


@pytest.mark.matrix
def test_a_read_that_is_passed_on_uses_and_keeps_the_users_own_password(site):
    item = commit_lfs_pointer(site, b"large")
    stored = f"https://{OWNER}:own-password@{HOST}\n"
    site.files = {**site.files, ".git-credentials": stored}

    def is_anonymous(request):
        return "/lfs/" in request.path and request.headers.get("authorization") != basic("own-password")

    site.injector.inject(error(401, {}, {"WWW-Authenticate": "Basic"}), is_anonymous, times=100)
    serve_lfs(site, item, b"large")
    site.agent.run("git config --global credential.helper store; git lfs install; git clone $URL work")
    assert (site.agent.home / "work/model").read_bytes() == b"large"
    assert (site.agent.home / ".git-credentials").read_text() == stored
