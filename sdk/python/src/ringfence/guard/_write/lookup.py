"""Lookups, with which the worker of a job learns which of its writes the database has."""

import json
from dataclasses import dataclass
from typing import Any

from .._common.messages import Response
from .._common.rejection import Json, Rejection, from_verdict
from .._database.database import Database
from .replays import PRIVATE_HEADERS

LOOKUP_HEADER = "ringfence-lookup"
GUARD_HEADER = "ringfence-guard"
OUTCOME_HEADER = "ringfence-outcome"
_MAX_KEYS = 50


@dataclass(frozen=True)
class Lookup:
    method: str
    keys: list[str]
    responses: bool

    @classmethod
    def parse(cls, header: str) -> "Lookup":
        try:
            sent = json.loads(header)
        except (ValueError, RecursionError):
            sent = None

        match sent:
            case {"method": str(method), "keys": list(keys)} if len(keys) <= _MAX_KEYS:
                responses = sent.get("responses", False)
                if isinstance(responses, bool) and all(isinstance(key, str) for key in keys):
                    # PostgreSQL rejects some characters, which no idempotency key has.
                    return cls(method, [key for key in keys if key.isprintable()], responses)
        detail = f"`Ringfence-Lookup` must be JSON with a `method` and at most {_MAX_KEYS} `keys`"
        raise Rejection("invalid_precondition", detail)

    async def run(self, db: Database, grant: Json, account: str | None, settings: Json) -> Response:
        """Return the response, which may be sent only after the commit."""
        arguments = {
            "claims": grant,
            "keys": tuple(self.keys),
            "responses": self.responses,
            "account": account,
        }
        found = await db.call("look_up", **arguments, **settings)
        if "error" in found:
            raise from_verdict(found)

        for record in found["records"].values():
            record["headers"] = record.pop("kept_headers", None) or record["headers"]
            if record["headers"]:
                record["headers"] = [pair for pair in record["headers"] if pair[0] not in PRIVATE_HEADERS]
        response = Response.json(found)
        response.headers |= {"cache-control": "no-store", OUTCOME_HEADER: "lookup"}
        response.headers[GUARD_HEADER] = await guard_id(db)
        return response


async def guard_id(db: Database) -> Any:
    """Return the value of `Ringfence-Guard`, or `None` for a role that cannot answer lookups."""
    return await db.call("describe_database", select="to_json(guard_id)::text")
