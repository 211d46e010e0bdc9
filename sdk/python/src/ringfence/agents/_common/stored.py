"""The form in which the cluster stores the result of a call, or of one of its steps."""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from .calls import shorten

MAX_EXCERPT_BYTES = 300
MISSING = object()
# Tells the wrapper's stored results from one that a person has given to `job resolve`.
_EXCERPT = "ringfence_excerpt"


@dataclass(frozen=True)
class Stored:
    excerpt: str = ""
    value: Any = MISSING
    advances: Sequence[str] = ()
    is_looked_up: bool = False
    """Whether only a lookup has confirmed the write, so that the function may have reported a failure."""
    subjects: Sequence[str] = ()
    """Digests of what the call has written."""
    resource: str = ""
    """The resource of the last write, if its target has named it."""

    def __str__(self) -> str:
        fields = {_EXCERPT: self.excerpt, "advances": self.advances, "is_looked_up": self.is_looked_up}
        fields |= {name: each for name, each in (("on", self.subjects), ("resource", self.resource)) if each}
        if self.value is not MISSING:
            fields["value"] = self.value
        return json.dumps(fields, ensure_ascii=False, allow_nan=False)

    @classmethod
    def parse(cls, text: str) -> "Stored":
        fields = json.loads(text)
        if fields is None:
            return cls()
        if not (isinstance(fields, dict) and _EXCERPT in fields):
            return cls(shorten(text, MAX_EXCERPT_BYTES), text)
        value, advances = fields.get("value", MISSING), fields.get("advances", ())
        is_looked_up, subjects = fields.get("is_looked_up", False), fields.get("on", ())
        return cls(fields[_EXCERPT], value, advances, is_looked_up, subjects, fields.get("resource", ""))
