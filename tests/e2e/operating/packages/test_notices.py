"""Every crate gets a notice, or the packages are not built."""

import runpy

import pytest

from harness import REPOSITORY

# The name `packaging` belongs to an installed library, so the script cannot be imported.
script = runpy.run_path(str(REPOSITORY / "packaging/notices.py"))


def notices(directory, licence, *declared):
    (directory / "MIT.txt").write_text("Copyright <year> <copyright holders>")
    return script["crate_notices"](script["Crate"]("a 1", licence, [], directory, list(declared)), directory)


def test_bundled_code_adds_its_notices(tmp_path):
    (tmp_path / "c").mkdir()
    for name in ("NOTICE", "c/LICENSE", "license.rs", "licenserc.toml"):
        (tmp_path / name).write_text(name)
    assert notices(tmp_path, "MIT", "declared") == ["declared", "NOTICE", "c/LICENSE"]


def test_a_missing_text_is_replaced_by_the_standard_one(tmp_path):
    assert notices(tmp_path, "Zlib OR MIT") == ["Copyright the authors of a 1"]


@pytest.mark.parametrize("licence", ["Zlib", "Zlib AND (ISC OR MIT OR 0BSD)"])
def test_a_licence_without_any_text_is_an_error(tmp_path, licence):
    with pytest.raises(SystemExit, match="a 1 has no text"):
        notices(tmp_path, licence)
