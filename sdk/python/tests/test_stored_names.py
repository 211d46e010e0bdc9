"""Stored results and digests keep their meaning after a class has moved."""

from importlib import import_module
from typing import Any

import pytest

from ringfence import Scope
from ringfence._values.decoding import decode
from ringfence._values.encoding import Encoder, name_of

STORED = {
    "_attempt": "Attempt",
    "_stream": "Batch",
    "_strict.history": "History HistoryWrite",
    "_types": "Approval Operation Plan Scope",
    "agents._calls": "FailedCall Refused ToolCall UnappliedCall Unfinished",
    "guard._claim": "Claim ExternalEffect UnknownEffect",
    "guard._messages": "Request Response",
    "guard._recovery": "Reseeded",
    "guard._rejection": "Rejection",
    "guard._route": "Route",
}


@pytest.mark.parametrize(
    "stored", [f"ringfence.{module}.{name}" for module, names in STORED.items() for name in names.split()]
)
def test_a_public_class_keeps_its_stored_name(stored):
    package = import_module(stored.partition("._")[0])
    assert name_of(getattr(package, stored.rpartition(".")[2])) == stored


def test_a_tagged_value_is_written_and_read_under_that_name():
    form = Encoder().encode(Scope("a"), Any, "")
    assert form["$python"] == "ringfence._types.Scope"
    assert decode(form, Scope | int) == Scope("a")
