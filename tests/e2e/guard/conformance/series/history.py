"""The record of a series and its checker, which relies neither on versions nor on the guard's tables."""

import re
from collections import Counter
from dataclasses import dataclass, field

from ..deployment import Note

# Each text is unique, so the server's log shows what every write has really replaced.
LOG_REPLACEMENTS = """
    CREATE FUNCTION log_replacement() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        RAISE LOG 'text <%> replaces <%>', NEW.text, coalesce(OLD.text, '');
        RETURN NULL;
    END $$;
    CREATE TRIGGER log_replacement AFTER INSERT OR UPDATE ON notes
    FOR EACH ROW EXECUTE FUNCTION log_replacement()"""
TEMPORARY = {"503 busy", "503 outcome_uncertain"}
# A charge whose attempt was interrupted blocks its retries until its deadline. If a failover loses the
# claim of a running charge, that attempt cannot record its outcome, and must be retried too.
UNSETTLED = {"409 operation_in_progress", "409 outcome_unknown", "409 invalid_transition"}
FINAL = {"ok", "409 stale_fence", "412 stale_version"}


@dataclass
class History:
    """Threads only add to these collections."""

    expected: dict[str, Note] = field(default_factory=dict)
    """The note that the writer of each text had read."""
    written: list[Note] = field(default_factory=list)
    """The results of the acknowledged writes."""
    forbidden: list[str] = field(default_factory=list)
    """The texts that were sent under a lease that the service had already rejected."""
    paid: list[str] = field(default_factory=list)
    """The keys of the acknowledged charges."""
    outcomes: list[str] = field(default_factory=list)

    def violations(self, database_log: str, charges: list[str]) -> dict[str, list[str]]:
        """Return the offending texts, keys and outcomes by kind."""
        replacements = re.findall(r"LOG:  text <(\w+)> replaces <(\w*)>", database_log)
        stored = {new for new, _ in replacements}
        found = {
            "lost update": [new for new, old in replacements if old != (self.expected[new].text or "")],
            "missing write": [str(note) for note in self.written if note.text not in stored],
            "revoked holder": [text for text in self.forbidden if text in stored],
            "double charge": [key for key, count in Counter(charges).items() if count > 1],
            "missing charge": [key for key in self.paid if key not in charges],
            "wrong response": sorted(set(self.outcomes) - FINAL - TEMPORARY - UNSETTLED),
            "not exercised": sorted(FINAL - set(self.outcomes))
            + [name for name in ("written", "forbidden", "paid") if not getattr(self, name)],
        }
        return {kind: items for kind, items in found.items() if items}
