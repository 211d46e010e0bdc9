"""Git LFS in a private repository, for an agent that has no credential."""

import base64

import pytest

from gateway.confine.account import CURL
from harness.selection import first_in_ci

from ..faults.injector import Fault
from .developer import CONFINE, USE_LFS
from .forge import SITE
from .lfs_server import LfsServer

TRACE = "export GIT_TRACE=1 GIT_TRANSFER_TRACE=1 GIT_CURL_VERBOSE=1 LFS_DEBUG_HTTP=1 GIT_TRACE_REDACT=0"


def encoded_token(forge):
    return base64.b64encode(f"ringfence:{forge.gateway_token}".encode()).decode()


def serve_lfs(forge, path, credential):
    """Replace Gitea's LFS server until the test ends."""
    server = LfsServer((forge.user_token, forge.gateway_token), path, credential)
    forge.front.inject(Fault(lands=False, reply=server.respond), server.serves, times=1000)
    return server


@pytest.fixture
def content(developer):
    """The content of a committed LFS file that is not pushed yet."""
    developer.run(f"{USE_LFS}; git change model.bin")
    return (developer.directory / "model.bin").read_text()


@pytest.mark.parametrize(
    ("origin", "is_confined"),
    first_in_ci(("ssh_url", True), ("ssh_url", False), ("url", True), ("url", False)),
)
def test_an_upload_and_a_private_download_never_show_the_token(
    developer, repository, forge, content, origin, is_confined
):
    url, logins = getattr(repository, origin), forge.ssh_logins()
    developer.run(f"git remote set-url origin {url}")
    outcome = developer.passes(
        f"{TRACE}; git push; git clone {url} copy; env", CONFINE if is_confined else ""
    )
    assert forge.has_lfs_object(content) and "oid sha256:" in repository.git("show", "main:model.bin")
    assert (developer.directory / "copy/model.bin").read_text() == content
    assert forge.ssh_logins() == logins and "unchecked" not in outcome.notices, outcome.notices

    # Gitea copies the request's credential into its batch response.
    encoded = encoded_token(forge)
    assert any(encoded.encode() in reply.body for _, reply in forge.front.exchanges)
    seen = outcome.output + outcome.notices
    assert '"actions"' in seen and encoded not in seen and forge.gateway_token not in seen


@pytest.mark.matrix
def test_a_large_file_is_transferred(developer, repository):
    developer.run(f"{USE_LFS}; head -c 20000000 /dev/urandom >large.bin; git add .; git commit -qm large")
    developer.passes(f"git push; git clone {repository.url} copy; cmp large.bin copy/large.bin")


@pytest.mark.matrix
def test_only_a_run_that_may_reach_the_repository_transfers_its_files(developer, repository, forge, content):
    elsewhere, inside = (
        f"--allow 'code/{name}/refs/heads/agent/**'" for name in ("acme/other", repository.name)
    )
    developer.fails("git lfs push origin main", "", elsewhere)
    assert not forge.has_lfs_object(content)
    developer.passes("git push origin main:agent/model", inside)
    assert forge.has_lfs_object(content)

    developer.run("rm -r .git/lfs/objects")
    developer.fails("git lfs fetch", "", elsewhere)
    developer.passes("git lfs fetch; git lfs fsck", inside)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("path", "credential"),
    [
        ("/storage/{oid}?signature=a%2Fb", "token"),
        ("/storage/{oid}", "echo"),
        ("{lfs}/objects/basic/{oid}", "account"),
        ("{lfs}/objects/basic/{oid}", "echo"),
        ("{lfs}/objects/{oid}", "token"),
    ],
)
def test_a_transfer_uses_the_url_and_the_token_that_the_server_names(
    developer, forge, content, path, credential
):
    server = serve_lfs(forge, path, credential)
    script = "git lfs push origin main; rm -r .git/lfs/objects; git lfs fetch; git lfs fsck"
    developer.run(f"git config credential.helper store; {script}; git config --unset credential.helper")
    expected = server.objects, server.verified
    assert list(server.objects.values()) == [content.encode()] and server.verified

    server.objects, server.verified = {}, set()
    outcome = developer.passes(f"{TRACE}; {script}")
    assert (server.objects, server.verified) == expected
    assert "unchecked" not in outcome.notices and encoded_token(forge) not in outcome.output


@pytest.mark.matrix
def test_a_transfer_at_another_path_needs_access_to_the_repository(developer, repository, forge, content):
    server = serve_lfs(forge, "/storage/{oid}", "token")
    server.needs_verification = False
    developer.passes("git lfs push origin main", CONFINE)
    [oid] = server.objects

    download = f"{CURL} {repository.url}/info/lfs/objects/{oid}/ringfence-{len(content)}"
    assert developer.passes(download).output == content
    developer.fails(download, "403", "--allow 'code/acme/other/**'")


@pytest.mark.matrix
@pytest.mark.parametrize(
    "git",
    [
        *(f"git -c http.{SITE}{ending}.sslCAInfo=$CA" for ending in ("/", "", ":443")),
        "git -c http.sslCAInfo=$CA",
        "git -c http.sslCAPath=${CA%/*}",
        "GIT_SSL_CAINFO=$CA git",
    ],
)
def test_a_later_ca_for_the_protected_host_does_not_hide_the_proxys(developer, forge, git):
    # Git LFS chooses at random among equally specific settings.
    developer.with_env(CA=forge.ca_file).passes(f"for each in 1 2 3 4; do {git} lfs locks; done")


@pytest.mark.matrix
def test_a_request_that_passes_the_gateway_trusts_the_ca_in_gits_settings(developer, forge):
    command = f"env -u SSL_CERT_FILE ringfence exec -- curl -sS {SITE}/api/v1/version"
    assert "UnknownIssuer" in developer.attempt(command).stderr
    developer.run(f"git config http.{SITE}.sslCAInfo {forge.ca_file}; {command}")


def test_locks_are_listed_but_not_changed_with_the_gateways_credential(developer, forge):
    developer.run("git -c credential.helper=store lfs lock first")
    forge.front.reset()
    assert "first" in developer.passes("git lfs locks").output

    developer.fails("git lfs lock second || git lfs unlock first", "")
    assert not forge.front.accepted()
