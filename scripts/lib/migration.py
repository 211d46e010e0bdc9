"""Writes the functions of the guard's newest PostgreSQL migration. `scripts/generate-migration` runs it."""

import re
import sys
from dataclasses import dataclass
from graphlib import TopologicalSorter
from pathlib import Path

GUARD = Path(__file__).resolve().parents[2] / "crates/guard"
BEGIN = "-- BEGIN GENERATED. Edit `../schema/`, and run scripts/generate-migration.\n"
END = "-- END GENERATED\n"
LAYERS = ("base", "fence", "rows", "approval", "write", "protect", "api", "upgrade")
"""The directories of the schema. Each calls only itself and earlier ones."""

# A comment, a string, a quoted name, a word, an operator, or any other character.
TOKEN = re.compile(r"""--.*|'(?:[^']|'')*'|"[^"]*"|\w+|(?:(?!--)[-+*/<>=~!@#%^&|?:])+|\S""")
STATEMENT = re.compile(
    r"^DROP FUNCTION ringfence\.(?P<dropped>\w+);"
    r"|^CREATE (?:OR REPLACE )?FUNCTION ringfence\.(?P<name>\w+)(?P<head>\(.*?)(?P<body>\$\$.*?\$\$;)"
    r"(?P<privileges>\nREVOKE [^;]*;)?",
    re.MULTILINE | re.DOTALL,
)


def tokens(source: str) -> list[str]:
    """Drop comments and white space, except inside quotes."""
    return [token for token in TOKEN.findall(source) if not token.startswith("--")]


@dataclass(frozen=True)
class Function:
    name: str
    head: str
    body: str
    privileges: str

    def equals(self, other: "Function") -> bool:
        return tokens(self.head + self.body) == tokens(other.head + other.body)

    def signature(self) -> list[str]:
        """Return the parameters and the result, which `CREATE OR REPLACE` cannot change."""
        return tokens(self.head.partition("LANGUAGE")[0])

    def prerequisites(self) -> list[str]:
        """PostgreSQL resolves the calls of an SQL function when it is created, and others when they run."""
        return re.findall(r"ringfence\.(\w+)\(", self.body) if "LANGUAGE sql" in self.head else []

    def statement(self, verb: str) -> str:
        text = f"{verb} FUNCTION ringfence.{self.name}{self.head}{self.body}{self.privileges}\n"
        return re.sub(r"(?m)^ *--.*\n", "", text)


def functions_after(script: str) -> dict[str, Function]:
    """Return the functions that a script leaves. The schema has no overloads, so a name is enough."""
    functions: dict[str, Function] = {}
    for match in STATEMENT.finditer(script):
        if match["dropped"]:
            del functions[match["dropped"]]
        else:
            name = match["name"]
            functions[name] = Function(name, match["head"], match["body"], match["privileges"] or "")
    return functions


def upgrade(released: str, schema: str) -> str:
    """Return the statements that turn the functions of the first script into those of the second."""
    old, new = functions_after(released), functions_after(schema)
    changed = {name: each for name, each in new.items() if name not in old or not each.equals(old[name])}
    dropped = [name for name in old if name not in new or new[name].signature() != old[name].signature()]

    statements = ["".join(f"DROP FUNCTION ringfence.{name};\n" for name in dropped)] if dropped else []
    order = TopologicalSorter({name: each.prerequisites() for name, each in changed.items()})
    for name in order.static_order():
        if name in changed:
            is_replaced = name in old and name not in dropped
            statements.append(changed[name].statement("CREATE OR REPLACE" if is_replaced else "CREATE"))
    return "\n".join(statements)


def schema_files() -> list[Path]:
    return [path for layer in LAYERS for path in sorted(GUARD.glob(f"schema/{layer}/*.sql"))]


def newest_migration() -> tuple[Path, str]:
    """Return the newest migration's file, and the text that it should have."""
    *released, newest = sorted(GUARD.glob("sql/*.sql"))
    before, begin, rest = newest.read_text().partition(BEGIN)
    _, end, after = rest.partition(END)
    if not (begin and end):
        sys.exit(f"{newest} has no generated part; add these lines where its functions belong:\n{BEGIN}{END}")

    schema = schema_files()
    functions = upgrade(*("".join(path.read_text() for path in paths) for paths in (released, schema)))
    return newest, f"{before}{BEGIN}\n{functions}\n{END}{after}"


if __name__ == "__main__":
    file, text = newest_migration()
    file.write_text(text)
