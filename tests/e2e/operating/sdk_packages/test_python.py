"""The Python package installs into an empty environment and runs the documented quickstarts."""

import re
import shutil
import sys
import tomllib

import pytest

from docs.guides.programs import programs
from docs.pages import blocks
from harness import REPOSITORY

from .commands import run
from .contents import assert_has_migrations

QUICKSTARTS = ["guides/python.md", "../sdk/python/README.md"]


def build_wheel(source):
    """Build the sdist, and from that alone the wheel."""
    output = source.parent / "dist"
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", output, cwd=source / "sdk/python")
    shutil.rmtree(source)
    [wheel] = output.glob("*-py3-none-any.whl")
    return wheel


def install(directory, *requirements, interpreter=sys.executable):
    python = directory / "venv/bin/python"
    run(interpreter, "-m", "venv", "--without-pip", "venv", cwd=directory)
    run(
        sys.executable,
        "-m",
        "pip",
        "--python",
        python,
        "install",
        "--no-compile",
        *requirements,
        cwd=directory,
    )
    return python


def check(python, directory, cluster_dir, pages=QUICKSTARTS[:1]):
    for page in pages:
        output = run(python, "-c", blocks(page, "python")[0], cwd=directory, RINGFENCE_DIR=cluster_dir)
        assert re.fullmatch(r"fence \d+\n", output), page
    [package] = directory.glob("venv/lib/*/site-packages/ringfence")
    assert (package / "py.typed").exists()
    assert_has_migrations(package)


def check_migrate(python, directory, postgres):
    migrate = (
        "import sys, psycopg, ringfence.guard\n"
        "ringfence.guard.migrate(sys.argv[1])\n"
        "connection = psycopg.connect(sys.argv[1])\n"
        "print(*connection.execute('SELECT max(step) FROM ringfence.migrations').fetchone())"
    )
    newest = max(int(file.name[:4]) for file in (REPOSITORY / "crates/guard/sql").iterdir())
    assert int(run(python, "-c", migrate, postgres.create_database(), cwd=directory)) == newest


@pytest.mark.matrix
def test_source_archive_carries_the_migrations(source, tmp_path):
    # Git on Windows checks a symlink out as a text file.
    assert [path for path in (source / "sdk/python").rglob("*") if path.is_symlink()] == []
    shutil.unpack_archive(build_wheel(source), tmp_path / "wheel", "zip")
    assert_has_migrations(tmp_path / "wheel/ringfence/guard/sql")


@pytest.mark.long
def test_wheel(source, tmp_path, cluster_dir, postgres):
    python = install(tmp_path, f"{build_wheel(source)}[postgres]")
    check(python, tmp_path, cluster_dir, QUICKSTARTS)
    check_migrate(python, tmp_path, postgres)


@pytest.mark.long
@pytest.mark.parametrize("flags", [[], ["--editable"]], ids=["copied", "editable"])
def test_checkout(source, tmp_path, postgres, flags):
    python = install(tmp_path, *flags, f"{source}/sdk/python[postgres]")
    if not flags:
        shutil.rmtree(source)
    check_migrate(python, tmp_path, postgres)


@pytest.mark.long
def test_git_url(source, tmp_path, cluster_dir):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    for args in (["init"], ["add", "."], [*identity, "commit", "-m", "Test"]):
        run("git", *args, cwd=source, GIT_CONFIG_GLOBAL="/dev/null")
    python = install(tmp_path, f"git+{source.as_uri()}#subdirectory=sdk/python")
    shutil.rmtree(source)
    check(python, tmp_path, cluster_dir)


@pytest.mark.long
def test_python_3_10(source, tmp_path, cluster_dir, binaries):
    """With the newest dependencies, the modules import, and the fixtures and the client's tests pass."""
    assert shutil.which("python3.10"), "run `scripts/setup python310` and `source scripts/lib/env.sh`"
    project = tomllib.loads((source / "sdk/python/pyproject.toml").read_text())["project"]
    # These frameworks need Python 3.11.
    extras = project["optional-dependencies"].keys() - {"bin", "langgraph", "pydantic-ai", "temporal"}
    wheel = f"{build_wheel(source)}[{','.join(extras)}]"
    others = ("alembic", "httpx2", "pytest", "pytest-timeout")
    python = install(tmp_path, wheel, *others, interpreter="python3.10")
    check(python, tmp_path, cluster_dir)
    import_all = (
        # Alembic imports its plugin itself.
        "import alembic, pkgutil, ringfence\n"
        "for module in pkgutil.walk_packages(ringfence.__path__, 'ringfence.'):\n"
        "    try: __import__(module.name)\n"
        "    except ModuleNotFoundError as error:\n"
        "        if not error.name.startswith(('lang', 'pydantic_ai', 'temporalio')): raise"
    )
    run(python, "-c", import_all, cwd=tmp_path)
    guide = programs(REPOSITORY / "docs/guides/pytest.md")
    (tmp_path / "test_guide.py").write_text("".join(program.code for program in guide.values()))
    # These cases load C extensions that scripts/setup has installed for another Python.
    portable = "not (green_threads or gevent or eventlet or asyncio_runners)"
    options = ["-m", "not long", "-k", portable, "--basetemp=temp", "--tb=short"]
    for tests in ("test_guide.py", REPOSITORY / "tests/e2e/leases/python_client"):
        command = [python, "-m", "pytest", tests, *options]
        run(*command, cwd=tmp_path, RINGFENCE_BIN_DIR=str(binaries.ringfence.parent))
