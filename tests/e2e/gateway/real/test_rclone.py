"""rclone against WsgiDAV: the same commands give the same results directly and through the gateway."""

import os
import random
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from approvals.rules.tenant import Run
from harness import REPOSITORY

from .support import program, recipe, run_client
from .wsgidav import PASSWORD, USER, WsgiDav

AWKWARD_NAMES = [
    "with space.txt",
    "100%.txt",
    "a%2Fb",
    "a+b=c&d",
    "what?#",
    "semi;colon",
    "*star*",
    "{braces}[1]",
    "quote'\"",
    "tilde~~0",
    "...",
    ".hidden",
    "Case",
    "case",
    "caf\u00e9",
    # Beside the name above, it would be the same resource, and its upload a conflict.
    "decomposed/cafe\u0301",
    "日本語/📄",
    "n" * 250,
    "/".join(["deep"] * 40),
]
FILES = {"a.txt": b"0123456789", "empty": b"", "sub/b.txt": b"b\n", "sub/inner/c.txt": b"c\n"}


class Side:
    """A WebDAV server, and a client's home. `steps` has the outcome of each command."""

    def __init__(self, directory, cleanup):
        server = WsgiDav(directory)
        cleanup.callback(server.close)
        server.wait_ready()
        self.root, self.url, self.home, self.steps = server.root, server.url, directory / "home", []
        obscured = run_client(self.home, program("rclone", "webdav"), "obscure", PASSWORD).stdout.strip()
        self.remote = {"URL": self.url, "USER": USER, "PASS": obscured}

    def write(self, files, directory="local"):
        for name, content in files.items():
            path = self.home / directory / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)

    def rclone(self, *args, remote=None):
        settings = {"TYPE": "webdav", **(remote or self.remote)}
        env = {f"RCLONE_CONFIG_DAV_{name}": value for name, value in settings.items()}
        command = [program("rclone", "webdav"), f"--config={os.devnull}", "--log-format=", *args]
        return run_client(self.home, *command, **env)

    def __call__(self, *args, status=0):
        finished = self.rclone(*args)
        assert finished.returncode == status, (args, finished.stderr)
        # rclone works in parallel, so the order of its lines varies. Some of them start with the time.
        log = re.sub(r"(?m)^[\d/]+ [\d:]+ ", "", finished.stderr).replace(str(self.home), "~")
        output = sorted(finished.stdout.splitlines()), sorted(log.splitlines())
        self.steps.append((args, output, tree(self.root), tree(self.home)))
        return finished.stdout


def tree(root):
    """Return a hash of each file, and None for each directory."""
    return {
        str(path.relative_to(root)): hash(path.read_bytes()) if path.is_file() else None
        for path in root.rglob("*")
    }


def copy_and_sync(rclone):
    rclone.write(FILES)
    rclone("copy", "local", "dav:tree")
    rclone("check", "--download", "local", "dav:tree")
    rclone.write({"a.txt": b"longer than before", "new.txt": b"new"})
    (rclone.home / "local/sub/b.txt").unlink()
    rclone("check", "--combined=-", "local", "dav:tree", status=1)
    rclone("sync", "local", "dav:tree")
    # An empty or misread listing would delete local files here.
    rclone.write({"a.txt": b"old", "extra": b"extra"}, "mirror")
    rclone("sync", "dav:tree", "mirror")
    assert tree(rclone.home / "mirror") == tree(rclone.root / "tree") == tree(rclone.home / "local")
    rclone("lsf", "-R", "--format=ps", "dav:")


def move_and_delete(rclone):
    rclone.write(FILES)
    rclone("mkdir", "dav:x/y/z")
    rclone("mkdir", "dav:x/y/z")
    rclone("move", "local", "dav:tree")
    rclone("copyto", "dav:tree/a.txt", "dav:x/copy.txt")
    rclone("moveto", "dav:tree/sub/b.txt", "dav:x/copy.txt")
    rclone("copy", "dav:tree", "dav:second")
    rclone("move", "dav:tree/sub", "dav:x/moved")
    rclone("deletefile", "dav:tree/empty")
    rclone("rmdir", "dav:x/y/z")
    rclone("purge", "dav:second")
    rclone("lsf", "dav:second", status=3)
    assert rclone("cat", "--offset=3", "--count=4", "dav:tree/a.txt") == "3456"
    assert rclone("cat", "--tail=2", "dav:tree/a.txt") == "89"
    assert rclone("cat", "dav:x/moved/inner/c.txt") == "c\n"


def awkward_names(rclone):
    rclone.write({name: name.encode() for name in AWKWARD_NAMES})
    exact = "--no-unicode-normalization"
    rclone("copy", exact, "local", "dav:one")
    # WsgiDAV itself cuts a `Destination` at these characters, even if they are escaped.
    cut = "*[;?]*"
    rclone("copy", exact, "--exclude", cut, "dav:one", "dav:two")
    rclone("mkdir", "dav:three")
    rclone("move", exact, "dav:two", "dav:three")
    rclone("sync", exact, "dav:three", "back")
    rclone("copy", exact, "--include", cut, "dav:one", "back")
    rclone("lsf", "-R", "dav:three")
    rclone("purge", "dav:one")
    assert tree(rclone.home / "back") == tree(rclone.home / "local")


def large_file(rclone):
    rclone.write({"large": random.Random(0).randbytes(40 << 20)})
    rclone("copy", "local", "dav:")
    rclone("copy", "--multi-thread-cutoff=8M", "--multi-thread-chunk-size=8M", "dav:", "ranges")
    rclone("copy", "dav:", "whole")
    assert tree(rclone.home / "ranges") == tree(rclone.home / "whole") == tree(rclone.home / "local")
    for directory in (rclone.root, *(rclone.home / name for name in ("local", "ranges", "whole"))):
        (directory / "large").unlink()


@pytest.fixture
def proxied(tmp_path, cleanup):
    return Side(tmp_path / "proxied", cleanup)


@pytest.fixture
def new_remote(proxied, make_gateway, tenant):
    """Return the settings with which a new run reaches `proxied` through the gateway."""
    gateway = make_gateway(recipe("webdav", proxied.url), {"webdav.password": PASSWORD})
    return lambda: {"URL": gateway.upstream_url("dav"), "BEARER_TOKEN": Run(tenant).api.token}


def test_recipe_has_at_most_40_lines():
    assert len((REPOSITORY / "examples/gateway/webdav.toml").read_text().splitlines()) <= 40


@pytest.mark.matrix
@pytest.mark.parametrize(
    "script",
    [
        copy_and_sync,
        pytest.param(move_and_delete, marks=pytest.mark.matrix),
        pytest.param(awkward_names, marks=pytest.mark.matrix),
        pytest.param(large_file, marks=pytest.mark.long),
    ],
)
def test_output_and_files_are_the_same_through_the_gateway(script, proxied, new_remote, tmp_path, cleanup):
    direct = Side(tmp_path / "direct", cleanup)
    proxied.remote = new_remote()
    script(direct)
    script(proxied)
    for actual, expected in zip(proxied.steps, direct.steps, strict=True):
        assert actual == expected


@pytest.mark.matrix
def test_upload_after_a_stale_download_is_rejected(proxied, new_remote):
    first, second, stored = new_remote(), new_remote(), proxied.root / "notes"
    stored.write_text("start\n")

    def download(remote, copy, line):
        text = proxied.rclone("cat", "dav:notes", remote=remote).stdout
        (proxied.home / copy).write_text(text + line)

    def upload(remote, copy):
        return proxied.rclone("copyto", copy, "dav:notes", remote=remote)

    download(first, "first", "first\n")
    download(second, "second", "second\n")
    assert upload(second, "second").returncode == 0
    rejected = upload(first, "first")
    assert rejected.returncode != 0 and "412" in rejected.stderr, rejected.stderr
    # rclone deletes the target of a failed upload, so that must have been rejected too.
    assert stored.read_text() == "start\nsecond\n"

    download(first, "first", "first\n")
    assert upload(first, "first").returncode == 0
    assert stored.read_text() == "start\nsecond\nfirst\n"


@pytest.mark.matrix
def test_one_of_two_concurrent_edits_is_stored(proxied, new_remote):
    remotes, stored = {name: new_remote() for name in ("first", "second")}, proxied.root / "notes"
    stored.write_text("start\n")
    for name, remote in remotes.items():
        (proxied.home / name).write_text(proxied.rclone("cat", "dav:notes", remote=remote).stdout + name)

    def upload(name):
        return proxied.rclone("copyto", name, "dav:notes", remote=remotes[name])

    with ThreadPoolExecutor() as pool:
        uploads = dict(zip(remotes, pool.map(upload, remotes), strict=True))
    [winner] = (name for name, each in uploads.items() if each.returncode == 0)
    assert ["412" in each.stderr for each in uploads.values()] == [name != winner for name in uploads]
    assert stored.read_text() == f"start\n{winner}"
