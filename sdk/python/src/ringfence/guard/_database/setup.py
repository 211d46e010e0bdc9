"""Checks that a handler's connection is one that the guard can write through."""

import json

from ...errors import ConfigurationError
from .connection import Source, transact
from .coroutines import entered
from .database import IDENTITY, Database

_SET_FLAG = "SELECT set_config('ringfence_python.checking', 'on', true)"
_PROBE = f"""
    SELECT jsonb_build_array(current_setting('ringfence_python.checking', true),
        current_setting('transaction_isolation'), current_database(), {IDENTITY}, pg_backend_pid())::text"""
_NO_TRANSACTION = "25P01"


class DatabaseCheck:
    def __init__(self, source: Source) -> None:
        self._source = source
        self._identity: str | bytes | None = None
        self.found_pooler = False

    def identify(self) -> None:
        """Look up the guard's own database, so that a check needs no second connection from a pooler."""
        self._identity = transact(self._source, lambda db: db.value(f"SELECT {IDENTITY}"))

    def is_own(self, identity: str) -> bool:
        """Whether a result of `IDENTITY` names the guard's database. Blocks if only the server differs."""
        name, own_name = (str(each).rpartition(" ")[0] for each in (identity, self._identity))
        if name == own_name and identity != self._identity:  # The server may have restarted.
            self.identify()
        return identity == self._identity

    async def run(self, db: Database) -> None:
        db.is_pooled = self.found_pooler
        try:
            async with entered(db.atomic()):
                await db.value(_SET_FLAG)
                await db.require_patchable()
                flag, isolation, name, identity, pid = json.loads(await db.value(_PROBE))
                # A pooler makes up the process ID that it reports to its client.
                if await db.backend_pid() not in (None, pid):
                    self.found_pooler = True
        except Exception as error:
            if getattr(getattr(error, "orig", None), "sqlstate", None) != _NO_TRANSACTION:
                raise
            flag = None
        if flag != "on":
            raise ConfigurationError(
                "the handler's engine commits every statement; use READ COMMITTED, not AUTOCOMMIT"
            )
        if isolation != "read committed":
            raise ConfigurationError(f"the handler's connection uses {isolation.upper()}; use READ COMMITTED")
        if identity != self._identity:  # The server may have restarted.
            await db.blocking(self.identify)
        if isinstance(self._identity, bytes):
            raise ConfigurationError(
                "the guard's connection has the encoding SQL_ASCII, for which psycopg does not decode text; "
                "use a UTF8 database (`createdb -E UTF8 -T template0`) with its default client encoding"
            )
        if identity != self._identity:
            raise ConfigurationError(
                f"the handler's database {name!r} is not the guard's database, so it would miss revocations; "
                "pass the handler's database to `Guard`"
            )
