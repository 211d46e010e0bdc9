"""The calls of the guards up to 0.2.0, whose schemas have no `api/`. Only tests of an upgrade need them."""

from typing import Any

from guard.sql.support import Json, value

from . import calls

VERSION = "SELECT ringfence.version(%s)"
POSITION = "SELECT ringfence.read_position()"
DIRECT_READ = "SELECT ringfence.direct_read(%s)"
OBSERVE = "SELECT ringfence.observe(%s)"


class Write(calls.Write):
    """Supports only a write in one transaction."""

    def _admit(self) -> None:
        arguments = {"attempt": self.attempt, "spelling": self.attempt["resource"]}
        self.verdict = calls.call(self.database, "enter", **arguments)

    def finish(self, **arguments: Any) -> Json:
        response = {"status": 200, "headers": calls.HEADERS, "body": b"", "made": None, "fields": "[]"}
        write = {"attempt": self.attempt, "is_deferred": "record_deferred" in self.verdict}
        return dict(calls.call(self.database, "conclude", **write | response | arguments))

    def record_rejection(self, rejection: Json) -> None:
        value(self.database, OBSERVE, self.attempt["grant"])
