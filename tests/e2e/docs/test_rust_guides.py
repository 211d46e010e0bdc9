"""The two Rust guides, which are built on examples/shop."""

import re
from contextlib import closing

import pytest

from harness import REPOSITORY, Process, reserve_port

from .guides.cluster import LocalCluster
from .pages import blocks


@pytest.mark.parametrize("page", ["guard.md", "client.md"])
def test_each_excerpt_is_part_of_the_example(page):
    source = " ".join(" ".join(file.read_text().split()) for file in REPOSITORY.glob("examples/shop/*.rs"))
    excerpts = re.findall(r"(?s)```rust,ignore\n(.*?)```", (REPOSITORY / "docs/guides" / page).read_text())
    assert excerpts
    assert [excerpt for excerpt in excerpts if " ".join(excerpt.split()) not in source] == []


def test_a_takeover_an_edit_and_an_approval(binaries, postgres, tmp_path, cleanup):
    cluster = cleanup.enter_context(closing(LocalCluster(tmp_path, binaries)))
    dsn = dict(part.split("=") for part in postgres.create_database().split())
    env = {
        "HOME": str(tmp_path),
        "RINGFENCE_DIR": str(cluster.directory),
        "DATABASE_URL": "postgres:///{dbname}?host={host}&user={user}".format(**dsn),
        "no_proxy": "*",
    }
    script = f"PATH={binaries.ringfence.parent}:{binaries.example('shop').parent}:$PATH\n"
    script += "".join(blocks("guides/client.md", "sh")[1:]) + "kill %1"
    script = script.replace("shop serve", "shop serve --listen 127.0.0.1:8080").replace(
        ":8080", f":{reserve_port()}"
    )

    shell = Process(["bash", "-euc", script], tmp_path / "shell", env)
    cleanup.callback(shell.kill)
    assert shell.wait(120) == 0, shell.stderr
    assert [shell.stdout] == blocks("guides/client.md", "text")
