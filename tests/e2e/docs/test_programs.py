"""Every program in the SDK guides passes the type checkers and has a test in `guides` that runs it."""

import importlib
import importlib.util
import os

import pytest

from .guides.compilers import link_packages, type_errors
from .guides.marks import declared
from .guides.programs import examples, module_name, pages, printed, programs


def declarations(page):
    name = f"docs.guides.{module_name(page)}"
    return set(declared(importlib.import_module(name))) if importlib.util.find_spec(name) else set()


@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_every_program_is_run(page):
    assert {name for name, _ in declarations(page)} == programs(page).keys(), (
        f"tests/e2e/docs/guides/{module_name(page)}.py must declare each program with `runs`"
    )


@pytest.mark.parametrize("page", pages(), ids=lambda page: page.name)
def test_every_example_is_linked_or_printed_unchanged(page):
    """A printed program is also a file if other examples import it."""
    blocks = printed(page)
    for name, example in examples(page).items():
        if name in blocks:
            assert example.code.split("\n\n", 1)[1] == blocks[name].code.split("\n", 1)[1]
        else:
            assert f"examples/guides/{page.stem}/{name})" in page.read_text(encoding="utf-8")


def test_programs_pass_the_type_checkers(tmp_path):
    """RINGFENCE_GUIDES selects pages by name, separated by commas."""
    selected = os.environ.get("RINGFENCE_GUIDES")
    found = [
        program
        for page in pages()
        if not selected or page.name in selected.split(",")
        for name, program in programs(page).items()
        if (name, True) not in declarations(page) or (name, False) in declarations(page)
    ]
    assert found
    link_packages(tmp_path)
    errors = type_errors(found, tmp_path)
    assert not errors, errors
