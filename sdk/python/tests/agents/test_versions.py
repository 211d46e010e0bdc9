"""A write must carry no newer version than the model has seen, or it overwrites an unseen change."""

import pytest

from ringfence.agents._common.receipts import ADVANCE, GONE, READ, REPORTED, receipt_of
from ringfence.agents._conversation.versions import MAX_PINNED_RESOURCES, Versions


def read(version, path="/a", resource="doc", kind=READ):
    return receipt_of(kind, resource, path, version)


CASES = {
    "no read": ([read("1", resource="other")], None),
    "the oldest path, by number": ([read("10"), read("9", "/b")], "9"),
    "the oldest path, in any order": ([read("3"), read("2", "/b"), read("4", "/c")], "2"),
    "an ETag": ([read('W/"a,b"', path="doc", resource="")], 'W/"a,b"'),
    "a second read": ([read("1"), read("2")], "2"),
    "another agent's later read": ([read("1"), read("2", kind=REPORTED)], "1"),
    "a later report": ([read("1", kind=REPORTED), read("2", kind=REPORTED)], "2"),
    "a read after a report": ([read("1", kind=REPORTED), read("2")], "2"),
    "a path that is gone": ([read("1"), read("2", "/b"), receipt_of(GONE, "/a")], "2"),
    "its own write": ([read("1"), read("1", "/b"), receipt_of(ADVANCE, "doc", "1", "2")], "2"),
    "a write on an unseen version": ([read("1"), receipt_of(ADVANCE, "doc", "2", "3")], "1"),
}


@pytest.mark.parametrize(("receipts", "version"), CASES.values(), ids=CASES)
def test_the_version_of_a_write(receipts, version):
    assert Versions(receipts).version_of("doc") == version


def test_a_limited_report_has_all_paths_of_the_latest_resources():
    versions = Versions([read("1"), read("1", "/b"), read("5", "/c", "other"), read("2")])
    assert versions.report(1) == [read("1", "/b", kind=REPORTED), read("2", kind=REPORTED)]


def test_a_pin_shows_which_versions_have_changed():
    versions = Versions([read("1"), read("2", "/b", "other")])
    pin = versions.pin()
    assert versions.changed_since(pin) == set()
    versions.apply([read("2")])
    assert versions.changed_since(pin) == {"doc"}


def test_a_resource_beyond_the_pin_counts_as_changed_once_any_has():
    versions = Versions(read("1", resource=str(n)) for n in range(MAX_PINNED_RESOURCES + 1))
    pin = versions.pin()
    assert versions.changed_since(pin) == set()
    versions.apply([read("2", resource="3")])
    assert versions.changed_since(pin) == {"0", "3"}
