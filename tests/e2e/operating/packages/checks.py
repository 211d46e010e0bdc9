"""Checks that every way of installing ringfence must pass."""

import json
import re
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from harness import REPOSITORY, ConsoleClient, Process, wait_until

from .host import HIDE_SOURCES, IS_ROOT, Host


def check_program(host: Host, program: Path, spawn: Callable[..., Process]) -> None:
    """Run `up`, the console and `demo`. If the tests run as root: as `nobody`, and without the sources."""
    with host.isolated(HIDE_SOURCES) if IS_ROOT else nullcontext(host) as isolated:
        user = isolated.unprivileged()
        assert not (IS_ROOT and user.succeeds("test", "-e", REPOSITORY / "Cargo.toml"))
        up = spawn(*user.command(program, "up", "--port", "0"))
        wait_until("`up` starts", lambda: "\n" in up.stdout or not up.running, timeout_s=120)
        assert up.stdout.startswith("ready"), up.stderr
        cluster = json.loads((host.directory / "ringfence-data/cluster.json").read_text())
        _check_console(ConsoleClient(cluster["nodes"][0]["api"]), cluster["tokens"]["admin"])
        assert up.stop() == 0, up.stderr
        user.run(program, "demo")


def _check_console(console: ConsoleClient, token: str) -> None:
    asset = "/ui/assets/app.js"
    assert asset in console.send("GET", "/ui/sign-in").raise_for_status().text
    assert "import " in console.send("GET", asset).raise_for_status().text
    assert console.api("GET", "/v1/leases").status_code == 401
    console.sign_in(token).api("GET", "/v1/leases").raise_for_status()


def check_shared_files(host: Host, prefix: Path) -> None:
    """Check the completions, man pages and licences."""
    share = prefix / "share"
    completions = host.shell(f"""
        set +eu
        source {share}/bash-completion/completions/ringfence
        function=$(complete -p ringfence | grep -oP -- '-F \\K[^ ]+')
        COMP_WORDS=(ringfence cluster ini) COMP_CWORD=2
        $function ringfence ini cluster
        echo "${{COMPREPLY[@]}}"
    """)
    assert completions == "init\n"
    host.shell(f"test -s {share}/zsh/*/_ringfence -a -s {share}/fish/vendor_completions.d/ringfence.fish")
    for page in ("ringfence", "ringfence-serve", "ringfence-gateway", "ringfence-cluster-init"):
        assert "SYNOPSIS" in host.run("man", "--manpath", share / "man", page)
    check_licences(host, share / "doc/ringfence")


def check_licences(host: Host, directory: Path) -> None:
    for licence in ("LICENSE-APACHE", "LICENSE-MIT"):
        assert host.run("cat", directory / licence) == (REPOSITORY / licence).read_text()
    assert "Rust Standard Library" in host.run("cat", directory / "THIRD-PARTY-NOTICES-RUST.html")

    notices = host.run("cat", directory / "THIRD-PARTY-NOTICES.txt")
    components = set(re.findall(r"(?m)^(\S+) \d\S+ \(", notices))
    assert {"tokio", "openraft", "russh", "preact", "htm"} <= components
    assert not {"proptest", "windows-sys"} & components
    # These come from the C code that mimalloc and ring bundle.
    assert "Microsoft Corporation, Daan Leijen" in notices
    assert "the fiat-crypto authors" in notices
