"""The npm tarball installs into an empty project and runs the documented quickstart."""

import re
import shutil

from docs.pages import blocks
from harness import REPOSITORY

from .commands import run
from .contents import assert_has_migrations

INSTALL = ["npm", "install", "--prefer-offline", "--no-audit", "--no-fund"]
BUILD_TOOLS = REPOSITORY / "sdk/typescript/node_modules"


def test_tarball(source, tmp_path, cluster_dir):
    (source / "sdk/typescript/node_modules").symlink_to(BUILD_TOOLS)
    run("npm", "pack", "--pack-destination", tmp_path, cwd=source / "sdk/typescript")
    shutil.rmtree(source)
    [tarball] = tmp_path.glob("*.tgz")
    (tmp_path / "package.json").write_text('{"type": "module"}')
    run(*INSTALL, tarball, cwd=tmp_path)

    (tmp_path / "quickstart.js").write_text(blocks("guides/typescript.md", "js")[0])
    assert re.fullmatch(r"fence \d+\n", run("node", "quickstart.js", cwd=tmp_path, RINGFENCE_DIR=cluster_dir))

    run(*INSTALL, "express", "pg", cwd=tmp_path)
    (tmp_path / "guard.js").write_text('import "ringfence/guard"; import "ringfence/express";')
    run("node", "guard.js", cwd=tmp_path)
    package = tmp_path / "node_modules/ringfence"
    assert (package / "dist/index.d.ts").exists()
    assert_has_migrations(package)
