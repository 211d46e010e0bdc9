"""The npm tarball installs into an empty project, runs the quickstart and loads in both module systems."""

import json
import re

import pytest

from docs.pages import blocks

from .commands import run
from .contents import assert_has_migrations
from .npm import ENTRY_POINTS, PEERS, create_project, install, pinned

SAME_EXPORTS = """
import assert from "node:assert/strict";
import { createRequire } from "node:module";

for (const entry of JSON.parse(process.argv[2])) {
  const [imported, required] = [await import(entry), createRequire(import.meta.url)(entry)];
  assert.notDeepEqual(Object.keys(required), [], entry);
  for (const name of Object.keys(required)) assert.equal(imported[name], required[name], name);
}
"""


@pytest.mark.long
def test_tarball(source, tmp_path, cluster_dir):
    project = tmp_path / "project"
    create_project(source, project)

    # The guide says that the quickstart is also valid JavaScript.
    (project / "quickstart.mjs").write_text(blocks("guides/typescript.md", "ts")[0])
    assert re.fullmatch(r"fence \d+\n", run("node", "quickstart.mjs", cwd=project, RINGFENCE_DIR=cluster_dir))
    (project / "job.mjs").write_text(blocks("../sdk/typescript/README.md", "js")[0])
    assert re.fullmatch(r"fence \d+\n", run("node", "job.mjs", cwd=project, RINGFENCE_DIR=cluster_dir))

    install(project, *pinned(*PEERS))
    (project / "exports.mjs").write_text(SAME_EXPORTS)
    run("node", "exports.mjs", json.dumps(ENTRY_POINTS), cwd=project)
    package = project / "node_modules/ringfence"
    assert (package / "dist/index.d.ts").exists()
    assert_has_migrations(package)
