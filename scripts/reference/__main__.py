"""Starts a temporary node on loopback and writes the pages."""

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from harness import REPOSITORY, Binaries, Cluster

from . import generate

with (
    TemporaryDirectory() as directory,
    closing(Cluster(Path(directory), Binaries.from_environment(), size=1)) as cluster,
):
    for path, text in generate(cluster.start()).items():
        (REPOSITORY / path).write_text(text, encoding="utf-8")
        print(path)
