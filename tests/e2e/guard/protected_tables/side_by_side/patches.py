"""Edits of the guard's functions in a test's database. An edit that no longer applies fails the test."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Self

import psycopg

DEFINITIONS = """SELECT pg_get_functiondef(oid) FROM pg_proc
    WHERE pronamespace = 'ringfence'::regnamespace AND proname ~ %s"""


@dataclass(frozen=True)
class Patch:
    """`function` is a regular expression for whole names. `edit` rewrites the definition of each."""

    function: str
    edit: Callable[[str], str]

    @classmethod
    def body(cls, function: str, statements: str) -> Self:
        """Give a function another body in PL/pgSQL, whatever its signature is by now."""

        def edit(source: str) -> str:
            head = source.partition("$function$")[0].replace("LANGUAGE sql", "LANGUAGE plpgsql")
            return f"{head}$function$BEGIN {statements}; END$function$"

        return cls(function, edit)

    @classmethod
    def prelude(cls, function: str, statements: str) -> Self:
        """Make a PL/pgSQL function run these statements first."""
        return cls(function, lambda source: source.replace("\nBEGIN\n", f"\nBEGIN {statements};\n", 1))

    def apply(self, database: psycopg.Connection) -> None:
        definitions = database.execute(DEFINITIONS, [f"^({self.function})$"]).fetchall()
        assert definitions, f"the schema has no function {self.function}; update its patch"
        for (source,) in definitions:
            edited = self.edit(source)
            assert edited != source, f"the patch of {self.function} changes nothing; update it"
            database.execute(edited)


def find_condition(source: str, keyword: str, condition: str) -> tuple[int, int]:
    """Return the span of the only such condition after `keyword`. A final `...` extends it to its `THEN`."""
    start = condition.removesuffix("...")
    before, itself = (r"\s+".join(map(re.escape, text.split())) for text in (keyword, start))
    matches = list(re.finditer(rf"{before}\s+({itself})", source))
    name = source.partition("(")[0].split()[-1]
    assert len(matches) == 1, f"{name} has `{keyword} {condition}` {len(matches)} times; update its patch"

    begin, end = matches[0].span(1)
    if start == condition:
        return begin, end
    # A `THEN` in parentheses is part of the condition.
    ends = (end + each.start() for each in re.finditer(r"\s+THEN\b", source[end:]))
    return begin, next(at for at in ends if source.count("(", begin, at) == source.count(")", begin, at))
