"""The facts about a call that later attempts need. The cluster stores them in the text `tool.reply`."""

from dataclasses import dataclass

from .._common.failures import Failure
from .._conversation.positions import PositionPin

MAX_CHARS = 256


@dataclass(frozen=True)
class Label:
    call_id: str
    pin: tuple[str, ...] = ()
    """Digests of the versions on which the call's arguments are based."""
    failure: Failure | None = None
    part_of: str = ""
    """For a step that a tool has named, a digest of its call's step."""
    positions: PositionPin | None = None

    def __str__(self) -> str:
        failure = self.failure or Failure()
        fields = {
            "of": self.part_of,
            "failure": self.failure and failure.kind,
            "status": failure.status,
            "on": ".".join(failure.subjects),
            "read": ".".join(failure.to_read),
            # The pins come last, because a truncated one only makes a write stale. Each needs its start.
            "pin": ".".join(self.pin[:1] if self.positions else self.pin),
            "at": self.positions,
            "more": ".".join(self.pin[1:]) if self.positions else "",
        }
        return (self.call_id + "".join(f";{name}={each}" for name, each in fields.items() if each))[
            :MAX_CHARS
        ]

    @classmethod
    def parse(cls, text: str) -> "Label":
        call_id, *pairs = text.split(";")
        fields = dict(pair.partition("=")[::2] for pair in pairs)
        pin, more, subjects = (
            tuple(filter(None, fields.get(name, "").split("."))) for name in ("pin", "more", "on")
        )

        failure = None
        if kind := fields.get("failure"):
            to_read = tuple(fields["read"].split(".")) if "read" in fields else ()
            failure = Failure(kind, int(fields.get("status") or 0) or None, subjects, to_read)
        return cls(
            call_id, pin + more, failure, fields.get("of", ""), PositionPin.parse(fields.get("at", ""))
        )
