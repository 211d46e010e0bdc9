"""The imports between the SDK's folders and files point one way. See ARCHITECTURE.md."""

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

SOURCE = Path(__file__).parents[1] / "src"

# The lowest layer comes first. The parts of one layer cannot import each other.
LAYERS = [
    "errors fingerprint names",
    "_common",
    "_values",
    "_transport",
    "_keys",
    "_lease",
    "_request",
    "_job",
    "_once",
    ".",
    "guard._common",
    "guard._database",
    "guard._route",
    "guard._cluster",
    "guard._write",
    "guard._protection",
    "guard._guard",
    "guard._web",
    "guard._asgi guard._django guard._flask guard._protocols guard._sqlalchemy",
    "guard._fastapi",
    "agents._common",
    "agents._conversation",
    "agents._history",
    "agents._checks",
    "agents._execution",
    "agents._frameworks",
    "guard agents celery temporal",
]
RANKS = {part: rank for rank, layer in enumerate(LAYERS) for part in layer.split()}


def part_of(name: str) -> str:
    """Return the most specific part that contains a module or a member of one."""
    path = name.split(".")[1:]
    prefixes = (".".join(path[:length]) for length in range(len(path), 0, -1))
    return next((prefix for prefix in prefixes if prefix in RANKS), ".")


def imports(node: ast.AST, package: str) -> Iterator[str]:
    # A part can still name the type of a step or an attempt that it is given.
    if isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
        return
    if isinstance(node, ast.ImportFrom):
        module = resolve_name("." * node.level + (node.module or ""), package)
        yield from (f"{module}.{alias.name}" for alias in node.names)
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    for child in ast.iter_child_nodes(node):
        yield from imports(child, package)


def upward_imports(module: str, text: str) -> list[str]:
    own = part_of(module)
    names = imports(ast.parse(text), module.rpartition(".")[0])
    parts = {name: part_of(name) for name in names if name.startswith("ringfence.")}
    return [f"{module}: {name}" for name, part in parts.items() if part != own and RANKS[part] >= RANKS[own]]


def name_of(path: Path) -> str:
    return ".".join(path.relative_to(SOURCE).with_suffix("").parts)


def test_no_module_imports_from_a_higher_layer():
    files = sorted(SOURCE.rglob("*.py"))
    assert files
    assert [found for file in files for found in upward_imports(name_of(file), file.read_text())] == []


def test_no_files_import_each_other():
    files = {name_of(file): file for file in SOURCE.rglob("*.py")}
    graph = TopologicalSorter[str]()
    for module, file in files.items():
        names = imports(ast.parse(file.read_text()), module.rpartition(".")[0])
        graph.add(module, *(name if name in files else name.rpartition(".")[0] for name in names))
    graph.prepare()  # This raises an error that lists the files of a cycle.


def test_every_folder_has_a_layer():
    folders = {name_of(file.parent) for file in SOURCE.glob("ringfence/*/**/__init__.py")}
    assert {folder.removeprefix("ringfence.") for folder in folders} <= RANKS.keys()


def test_only_a_type_may_come_from_a_higher_layer():
    line = "from .._job.step import Step"
    assert upward_imports("ringfence._lease.run", f"def late():\n    {line}")
    assert not upward_imports("ringfence._lease.run", f"if TYPE_CHECKING:\n    {line}")
    assert not upward_imports("ringfence._once.claim", line)
